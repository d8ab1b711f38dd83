//! A mesh grows from one board to two boards and a witness.

use std::fs;
use std::os::unix::fs::chown;
use std::os::unix::process::CommandExt as _;
use std::process::Command;

use hedgerow_testkit::{Board, SmallDisk, finish, form_mesh, until};
use rustix::process::geteuid;

use crate::harness::program::{HEDGEROW, file};

const NOBODY: u32 = 65_534;
const VAULT: &str = r#"
name = "vault"
command = ["sh", "-c", "echo $PASSWORD > state/got; exec sleep 1000"]
state = "state"
secrets = { PASSWORD = "tulip-and-aster" }
"#;
const LAMP: &str = r#"
name = "lamp"
command = ["sleep", "1000"]
env = { TOKEN = "tulip-and-aster" }
everywhere = true
"#;

#[test]
fn a_witness_without_root_gets_nothing_and_lets_the_second_board_take_over() {
    let (mut first, mut second) = (Board::new(HEDGEROW), Board::new(HEDGEROW));
    first.init_or_join(None);
    first.up_as(up(&first, "first"));
    first.json(&["run", &file(&first, VAULT)]);
    for command in ["ps", "status"] {
        let text = first.text(&[command]).prose();
        assert_eq!(text.matches("A second one").count(), 1, "{text}");
        assert!(!text.contains("unprotected") && !text.contains("standby"), "{text}");
    }
    second.init_or_join(Some(&first));
    second.up_as(up(&second, "second"));
    until("a witness is suggested", || has_notice(&first, "two-boards"));

    let mut witness = join_witness(&first);
    let survives = |it: &&Board| it.status().unwrap()["survives"] == true;
    until("any member may die", || [&first, &second, &witness].iter().all(survives));
    assert!(has_notice(&first, "witness") && !has_notice(&first, "two-boards"));
    let nodes = first.nodes();
    assert!(nodes.as_array().unwrap().iter().all(|it| it["witness"] == (it["name"] == "nas")));

    let moved = first.try_json(&["failover", "vault", "--to", "nas"]);
    assert!(moved.err.contains("is a witness"), "{}", moved.err);
    let entered = first.client().try_json(&["--via", "nas", "ps"]);
    assert!(entered.err.contains("serves no clients"), "{}", entered.err);
    first.json(&["run", &file(&first, LAMP)]);
    until("the lamp is on both boards", || second.instance("lamp")["state"] == "running");

    first.json(&["run", &file(&first, &LAMP.replace("lamp", "bell").replace("everywhere", "#"))]);
    until("the witness knows the order", || witness.instance("bell")["ready"] == true);

    let ticket = first.ticket();
    first.kill();
    until("the second board runs the service, and is master", || {
        let vault = second.instance("vault");
        vault["state"] == "running"
            && vault["active"] == "second"
            && second.status().unwrap()["master"]["name"] == "second"
    });
    until("the dead board is no standby", || {
        second.text(&["status"]).prose().contains("without a standby: bell, vault")
    });
    assert!(!survives(&&second) && witness.instance("lamp").is_null());
    first.try_json(&["join", "--witness", &ticket]).failure(7, "witness");

    witness.kill();
    let holds = |text| {
        Command::new("grep").args(["-rqF", text]).arg(&witness.home).status().unwrap().success()
    };
    assert!(holds("vault") && !holds("tulip") && !holds("lamp"));
    assert!(!witness.home.join("services").exists());
    let mut copies = fs::read_dir(witness.home.join("copies")).unwrap();
    assert!(copies.all(|it| it.unwrap().file_name() == ".lock"));
}

#[test]
fn without_witness_and_key_the_second_board_continues_by_the_command_that_status_proposes() {
    let mut boards = form_mesh(HEDGEROW, 2, |board, index| {
        board.up_as(up(board, &format!("pi-{index}")));
    });
    let mut witness = join_witness(&boards[0]);
    boards[0].json(&["run", &file(&boards[0], VAULT)]);
    until("any member may die", || {
        boards[1].status().unwrap()["survives"] == true
            && boards[1].instance("vault")["ready"] == true
    });
    witness.kill();
    boards[0].kill();

    let survivor = &boards[1];
    until("the proposed command is accepted", || {
        let status = survivor.status().unwrap().to_string();
        let proposed = status.split('`').find(|it| it.contains(" recover --dead "));
        proposed.is_some_and(|line| {
            let words = Vec::from_iter(line.split(' ').skip_while(|word| *word != "recover"));
            survivor.try_json(&words).code == Some(0)
        })
    });
    until("the service runs there", || {
        let vault = survivor.instance("vault");
        vault["state"] == "running" && vault["active"] == "pi-1"
    });
    assert!(survivor.try_json(&["stop", "vault"]).err.contains("operator.key"));
}

#[test]
fn status_asks_for_a_copy_of_the_keys_until_one_is_on_another_disk() {
    let board = Board::founder(HEDGEROW);
    until("that is no problem", || board.text(&["status", "--check"]).code == Some(0));
    let passphrase = file(&board, "a long passphrase");
    let save = |dir: std::path::PathBuf| {
        board.json(&["backup", dir.to_str().unwrap(), "--keys", "--passphrase-file", &passphrase])
    };
    save(board.home.with_file_name("backups"));
    until("it still asks", || board.text(&["status"]).prose().contains("backup DIR --keys"));
    let Some(disk) = SmallDisk::ext4(16) else { return };
    save(disk.mount.join("backups"));
    assert!(!has_notice(&board, "keys-in-one-place"));
}

pub(crate) fn join_witness(first: &Board) -> Board {
    let mut witness = Board::new(HEDGEROW);
    // The built program may be in a folder that only its owner can enter.
    witness.program = witness.home.with_file_name("hedgerow");
    fs::hard_link(HEDGEROW, &witness.program)
        .or_else(|_| fs::copy(HEDGEROW, &witness.program).map(drop))
        .unwrap();
    let folder = witness.home.parent().unwrap().to_owned();
    let without_root = |mut command: Command| {
        if geteuid().is_root() {
            chown(&folder, Some(NOBODY), Some(NOBODY)).unwrap();
            command.uid(NOBODY).gid(NOBODY).current_dir(&folder);
        }
        command
    };
    let join = |ticket: &str| {
        finish(without_root(witness.command(&["join", "--witness", "-", "-o", "json"])), ticket)
    };
    join(&first.operator_ticket()).failure(5, "witness");
    join(&first.ticket()).json();
    witness.up_as(without_root(up(&witness, "nas")));
    witness
}

pub(crate) fn up(board: &Board, name: &str) -> Command {
    let mut command = board.up_command(name);
    command.args(["--preset", "sd"]);
    command
}

fn has_notice(board: &Board, code: &str) -> bool {
    board.status().unwrap()["notices"].as_array().into_iter().flatten().any(|it| it["code"] == code)
}
