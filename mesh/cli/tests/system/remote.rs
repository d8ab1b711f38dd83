//! Remote commands: `exec`, `logs` and `status` of another board.

use std::fs::{self, File};
use std::io::{BufRead, BufReader, Read, Write};
use std::os::unix::net::UnixStream;
use std::process::{Child, Stdio};

use hedgerow::net::remote::{Channel, Frame};
use hedgerow::net::{Home, KeyFile};
use hedgerow::proto::id::NodeId;
use hedgerow::proto::remote::{Request, SignedRequest, Task};
use hedgerow::proto::signed::Signed;
use hedgerow::proto::wire::codec;
use hedgerow_lab::{Lab, Link, Nat};
use hedgerow_testkit::{Board, Outcome, finish, is_alive, until};

use crate::harness::boards::{founder_and_guest, shut_down};

fn exec(from: &Board, args: &[&str]) -> Outcome {
    from.text(&[&["-o", "json", "exec"], args].concat())
}

/// Starts a command on the guest that reads nothing of its endless input. Returns the local `exec` process, and the id
/// of a process that the remote command has started.
fn sleeper(from: &Board) -> (Child, u32) {
    let mut command =
        from.command(&["exec", "-i", "guest", "sh", "-c", "sleep 100 & echo $!; wait"]);
    command.stdin(File::open("/dev/zero").unwrap()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().unwrap();
    let id = BufReader::new(child.stdout.as_mut().unwrap())
        .lines()
        .next()
        .unwrap()
        .unwrap()
        .parse()
        .unwrap();
    assert!(is_alive(id));
    (child, id)
}

#[test]
fn a_program_runs_on_another_board_with_input_output_and_exit_code() {
    let (founder, guest) = founder_and_guest();
    let script = r#"echo "$HEDGEROW_HOME" "$@"; echo oh >&2; cat; exit 42"#;
    for (name, board) in [("guest", &guest), ("founder", &founder)] {
        let Outcome { code, out, err } =
            exec(&founder, &[name, "sh", "-c", script, "sh", "$(id)\n", "-v"]);
        assert_eq!(
            (code, out, &*err),
            (Some(42), format!("{} $(id)\n -v\n", board.home.display()), "oh\n")
        );
    }
    assert_eq!(exec(&founder, &["guest", "--", "sh", "-c", "kill -9 $$"]).code, Some(137));
    assert_eq!(finish(founder.command(&["exec", "-i", "guest", "sh"]), "echo hi").out, "hi\n");

    let (file, bytes) = (
        founder.home.join("large"),
        (0..300_000_u32).flat_map(u32::to_le_bytes).collect::<Vec<_>>(),
    );
    fs::write(&file, &bytes).unwrap();
    let echoed =
        founder.command(&["exec", "-i", "guest", "cat"]).stdin(File::open(file).unwrap()).output();
    assert!(echoed.unwrap().stdout == bytes);

    exec(&founder, &["guest", "no-such-program"]).failure(1, "cannot-start");
    exec(&founder, &["guest", "echo", &"x".repeat(20_000)]).failure(2, "too-long");
    exec(&founder, &["nobody", "true"]).failure(4, "not-found");
    exec(&guest, &["founder", "true"]).failure(7, "no-operator");

    let operator = Home::at(&founder.home).key(KeyFile::Operator).unwrap().public().to_string();
    let log = guest.log();
    assert!(log.lines().any(|line| line.contains(&operator) && line.contains(r"$(id)\n")), "{log}");
    assert!(log.contains("exit=42") && !guest.text(&["events"]).out.contains("$(id)"), "{log}");
}

#[test]
fn a_program_ends_with_its_command_and_with_its_operator() {
    let (founder, guest) = founder_and_guest();
    let (mut command, id) = sleeper(&founder);
    command.kill().unwrap();
    command.wait().unwrap();
    until("the program ends with the command", || !is_alive(id));

    let (command, id) = sleeper(&founder);
    let key = Home::at(&founder.home).key(KeyFile::Operator).unwrap().public().to_string();
    founder.json(&["ticket", "revoke", "--operator", &key]);
    until("the program ends with the operator", || !is_alive(id));
    assert!(
        String::from_utf8(command.wait_with_output().unwrap().stderr).unwrap().contains("revoked")
    );
    founder.try_json(&["status", "guest"]).failure(1, "refused");
    assert!(guest.log().contains("refused a remote command from founder"));
}

#[test]
fn the_operator_reads_status_and_logs_of_a_board_unless_that_board_forbids_it() {
    let (founder, mut guest) = founder_and_guest();
    let restart = |guest: &mut Board, access: &str| {
        shut_down(guest);
        fs::write(
            guest.home.join("hedgerow.toml"),
            format!("remote = '{access}'\nlabels.site = 'barn'"),
        )
        .unwrap();
        guest.up("guest");
        until("`exec` is refused", || {
            exec(&founder, &["guest", "true"]).err.contains("remote-off")
        });
    };
    restart(&mut guest, "read");
    assert_eq!(founder.json(&["status", "guest"])["node"], guest.id());
    let file = founder.home.join("talks.toml");
    let service = "name = 'talks'\ncommand = ['sh', '-c', 'echo moo; exec sleep 100']\nplace.labels.site = 'barn'";
    fs::write(&file, service).unwrap();
    until("it runs", || founder.try_json(&["run", file.to_str().unwrap()]).code == Some(0));
    until("its output comes", || founder.text(&["logs", "talks"]).out.ends_with("moo\n"));
    assert_eq!(founder.text(&["logs", "talks", "--board", "founder"]).out, "");
    guest.try_json(&["logs", "talks", "--board", "founder"]).failure(4, "elsewhere");

    restart(&mut guest, "off");
    founder.try_json(&["status", "guest"]).failure(1, "remote-off");
    assert!(founder.try_json(&["logs", "talks"]).failure(4, "elsewhere").contains("guest"));
}

#[test]
fn an_operator_behind_one_nat_manages_a_board_behind_another() -> anyhow::Result<()> {
    let Some(lab) = Lab::or_skip() else { return Ok(()) };
    let host = |nat, name| lab.site(nat, Link::WAN)?.host(name);
    let hub = hedgerow_lab::Board::found(
        env!("CARGO_BIN_EXE_hedgerow").as_ref(),
        host(Nat::Public, "hub")?,
        &[],
    )?;
    let laptop = hub.invite(host(Nat::Symmetric, "laptop")?, &[])?;
    let barn = hub.invite(host(Nat::Tcp443, "barn")?, &[])?;
    for file in ["operator.key", "operator.credential"] {
        fs::rename(hub.home().join(file), laptop.home().join(file))?;
    }
    until("the barn answers", || {
        laptop.json(&["status", "barn"]).is_ok_and(|it| it["name"] == "barn")
    });
    let outcome =
        finish(laptop.command(&["exec", "barn", "sh", "-c", "seq 100000; ip address"]), "");
    assert!(outcome.out.contains(&barn.host.address().to_string()), "{}", outcome.err);
    until("the order counts", || laptop.json(&["drain", "barn"]).is_ok());
    // The order may come before or after the barn has become a voter.
    let drained = ["hosts and decides nothing", "hosts nothing any more"];
    until("the barn says that it is drained", || {
        laptop
            .json(&["status", "barn"])
            .is_ok_and(|it| drained.iter().any(|words| it["nodes"].to_string().contains(words)))
    });
    Ok(())
}

/// Opens a remote command, and returns the channel with the target's challenge.
async fn open(from: &Board, target: NodeId) -> (Channel, [u8; 32]) {
    let mut socket = UnixStream::connect(from.home.join("api.sock")).unwrap();
    write!(socket, "POST /v1/remote/{target} HTTP/1.1\r\nupgrade: hedgerow\r\n\r\n").unwrap();
    let (mut head, mut byte) = (Vec::new(), [0]);
    while !head.ends_with(b"\r\n\r\n") {
        socket.read_exact(&mut byte).unwrap();
        head.extend(byte);
    }
    socket.set_nonblocking(true).unwrap();
    let channel = Channel::new(tokio::net::UnixStream::from_std(socket).unwrap());
    let Ok(Frame::Challenge(challenge)) = channel.receive().await else { panic!("{head:?}") };
    (channel, challenge)
}

#[tokio::test]
async fn a_replayed_command_is_refused() {
    let (founder, guest) = founder_and_guest();
    let target = NodeId::parse(guest.id().as_str().unwrap()).unwrap();
    let key = Home::at(&founder.home).key(KeyFile::Operator).unwrap();
    let (first, challenge) = open(&founder, target).await;
    let recorded = Frame::Request(Box::new(SignedRequest {
        operator: key.public(),
        credential: codec::decode(&fs::read(founder.home.join("operator.credential")).unwrap())
            .unwrap(),
        request: Signed::seal(&Request { target, challenge, task: Task::Status }, &key).unwrap(),
    }));
    first.send(recorded.clone()).await.unwrap();
    assert!(matches!(first.receive().await, Ok(Frame::Output(_))));
    let (second, _) = open(&founder, target).await;
    second.send(recorded).await.unwrap();
    assert!(
        matches!(second.receive().await, Ok(Frame::Failed { code, .. }) if &*code == "refused")
    );
}
