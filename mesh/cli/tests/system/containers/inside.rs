//! `exec` and `cp` in containers.

use std::fs::{self, File};
use std::io::{BufRead, BufReader, Write};
use std::os::unix::fs::MetadataExt;
use std::process::{Child, Command, Stdio};

use hedgerow_testkit::{Board, Outcome, finish, skip, until};

use super::shells::Shells;
use crate::harness::program::FailsWith as _;

/// Prints the user, folder, privileges, control groups and namespaces of a process.
const FACTS: &str = "id; pwd; echo $WORD; grep -E '^(Cap|Seccomp:|NoNew|Umask)' /proc/self/status; \
                     cat /proc/self/cgroup; ls -l /proc/self/ns | grep -o '[a-z_]*:.[0-9]*]'";

fn exec(board: &Board, args: &[&str]) -> Outcome {
    board.text(&[&["-o", "json", "exec"], args].concat())
}

/// Starts a shell command with `exec`, and waits for its first line of output.
fn session(board: &Board, target: &str, line: &str) -> Child {
    let mut command = board.command(&["exec", "-i", target, "sh", "-c", line]);
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().unwrap();
    BufReader::new(child.stdout.as_mut().unwrap()).lines().next().unwrap().unwrap();
    child
}

#[test]
fn programs_run_in_a_container_and_files_are_copied() {
    let Some(shells) = Shells::new(1, "") else { return };
    let app = "user: '70:71', working_dir: /www, environment: {WORD: moo}, cap_drop: [MKNOD]";
    let containers = [("app", "'plain:/data:ro'", app), ("db", "'named:/data'", "")];
    shells.try_run("shop", &containers, &[]).json();
    a_program_is_like_the_first_one_of_its_container(&shells);
    a_program_ends_with_its_command(&shells);
    files_are_copied_in_both_directions(&shells);
    a_broken_copy_leaves_nothing(&shells);

    let board = &shells.boards[0];
    let waits = session(board, "shop/db", "echo; sleep 100");
    shells.stop("shop");
    assert_eq!(waits.wait_with_output().unwrap().status.code(), Some(137));
    exec(board, &["shop/db", "true"]).failure(1, "stopped");
    let local = shells.path("local/tree/file");
    let local = local.to_str().unwrap();
    assert_eq!(board.text(&["cp", local, "shop/db:/data/later"]).code, Some(0));
    let volume = shells.folder_of("shop").join("volumes/named");
    assert_eq!(fs::read(volume.join("later")).unwrap(), fs::read(local).unwrap());
    board.try_json(&["cp", local, "shop/app:/data"]).failure(1, "read-only");
    board.try_json(&["cp", local, "shop/db:/data/../beside"]).failure(1, "not-running");
    board.try_json(&["cp", "shop/db:/www", local]).fails_with(1, "not-running", "/data");
    shells.try_run("shop", &containers, &[]).json();
    assert_eq!(shells.inside("db", "ls /data/later"), "/data/later\n");
}

fn a_program_is_like_the_first_one_of_its_container(shells: &Shells) {
    let board = &shells.boards[0];
    for name in ["app", "db"] {
        let outcome = exec(board, &[&format!("shop/{name}"), "sh", "-c", FACTS]);
        assert_eq!(outcome.out, shells.inside(name, FACTS), "{outcome:?}");
    }
    let line = "id -u; pwd; echo $WORD $HOME; echo oh > /dev/stderr; cat; exit 42";
    let args =
        ["-i", "-u", "root", "-w", "/tmp", "-e", "WORD=hunter2", "shop/app", "sh", "-c", line];
    let Outcome { code, out, err } =
        finish(board.command(&[&["exec"], &args[..]].concat()), "input");
    assert_eq!((code, &*out, &*err), (Some(42), "0\n/tmp\nhunter2 /root\ninput", "oh\n"));
    assert!(board.log().contains("WORD") && !board.log().contains("hunter2"), "{}", board.log());
    let rights = exec(board, &["-u", "70", "shop/db", "grep", "CapEff", "/proc/self/status"]);
    assert_eq!(rights.out, "CapEff:\t0000000000000000\n");

    assert_eq!(exec(board, &["shop/db", "no-such-program"]).code, Some(127));
    assert_eq!(exec(board, &["shop/db", "/etc/passwd"]).code, Some(126));
    assert_eq!(exec(board, &["shop/db", "sh", "-c", "kill -9 $$"]).code, Some(137));
    assert!(exec(board, &["shop", "true"]).failure(4, "ambiguous").contains("shop/app, shop/db"));
    exec(board, &["shop/web", "true"]).failure(4, "not-found");
}

fn a_program_ends_with_its_command(shells: &Shells) {
    let board = &shells.boards[0];
    assert_eq!(exec(board, &["-d", "shop/db", "sleep", "101"]).code, Some(0));
    let mut command = session(board, "shop/db", "busybox setsid sleep 102 & echo; wait");
    let sleeps = |time| shells.inside("db", "busybox ps").contains(&format!("sleep {time}"));
    until("it runs", || sleeps(102));
    command.kill().unwrap();
    command.wait().unwrap();
    until("it ends with the command", || !sleeps(102));
    assert!(sleeps(101));
}

fn files_are_copied_in_both_directions(shells: &Shells) {
    let (board, local) = (&shells.boards[0], shells.folder("local"));
    let cp = |args: &[&str]| {
        let mut command = board.command(&[&["-o", "json", "cp"], args].concat());
        command.current_dir(&local);
        finish(command, "")
    };
    let works = |args: &[&str]| assert_eq!((cp(args).err, args), (String::new(), args));
    let bytes: Vec<u8> = (0..600_000_u32).flat_map(u32::to_le_bytes).collect();
    fs::write(shells.folder("local/tree").join("file"), &bytes).unwrap();
    std::os::unix::fs::chown(local.join("tree/file"), Some(12), Some(13)).unwrap();
    works(&["tree", "shop/db:/data"]);
    works(&["-a", "tree/.", "shop/db:tmp"]);
    let owners = shells.inside("db", "busybox stat -c %u:%g /data/tree/file /tmp/file");
    assert_eq!(owners, "0:0\n12:13\n");
    works(&["-a", "shop/db:/tmp/file", "back"]);
    assert!(fs::read(local.join("back")).unwrap() == bytes);
    assert_eq!(fs::metadata(local.join("back")).unwrap().uid(), 12);

    let mut out =
        board.command(&["cp", "shop/app:/www", "-"]).stdout(Stdio::piped()).spawn().unwrap();
    let into =
        board.command(&["cp", "-", "shop/db:/data"]).stdin(out.stdout.take().unwrap()).status();
    assert!(into.unwrap().success() && out.wait().is_ok());
    assert_eq!(shells.inside("db", "cat /data/www/index.html"), "from the image\n");

    shells.inside("db", &format!("busybox ln -s {} /data/out", local.display()));
    shells.inside("db", "busybox ln -s ../../../../../../www/index.html /data/page");
    cp(&["shop/db:/data/out/back", "leak"]).failure(4, "not-found");
    cp(&["back", "shop/db:/data/out/planted"]).failure(4, "not-found");
    works(&["-L", "shop/db:/data/page", "."]);
    assert_eq!(fs::read_to_string(local.join("page")).unwrap(), "from the image\n");
    cp(&["back", "shop/app:/data"]).failure(1, "read-only");
    cp(&["none", "shop/db:/data"]).failure(4, "not-found");
    cp(&["back", "other"]).failure(2, "usage");
}

fn a_broken_copy_leaves_nothing(shells: &Shells) {
    let mut archive = tar::Builder::new(Vec::new());
    archive.append_file("half", &mut File::open(shells.path("local/back")).unwrap()).unwrap();
    let mut command = shells.boards[0].command(&["cp", "-", "shop/db:/www"]);
    let mut command = command.stdin(Stdio::piped()).spawn().unwrap();
    command.stdin.as_mut().unwrap().write_all(&archive.get_ref()[..100_000]).unwrap();
    let names = || shells.inside("db", "ls -A /www");
    until("the copy has begun", || names() != "index.html\n");
    assert!(!names().contains("half"));
    command.kill().unwrap();
    command.wait().unwrap();
    until("the part is removed", || names() == "index.html\n");
}

#[test]
fn memory_is_copied_during_a_session() {
    if Command::new("criu").arg("--version").output().is_err() {
        return skip("criu is not installed");
    }
    let Some(shells) = Shells::new(2, "") else { return };
    shells.try_run("shop", &[("app", "'named:/data'", "")], &["--keep", "memory"]).json();
    let board = &shells.boards[0];
    shells.inside("app", "word=kept");
    let mut reads = session(board, "shop", "echo; read word; echo $word");
    let mut terminal = board.command(&["exec", "-t", "shop", "sh", "-c", "echo; sleep 100"]);
    let mut terminal = terminal.stdout(Stdio::piped()).spawn().unwrap();
    BufReader::new(terminal.stdout.as_mut().unwrap()).lines().next().unwrap().unwrap();
    board.json(&["checkpoint", "shop"]);
    until("the checkpoint is made", || {
        board.states("shop").to_string().contains(r#""pinned":true"#)
    });
    reads.stdin.take().unwrap().write_all(b"goes on\n").unwrap();
    assert_eq!(reads.wait_with_output().unwrap().stdout, b"goes on\n");

    shells.fail_over("shop");
    assert_eq!(terminal.wait().unwrap().code(), Some(137));
    assert_eq!(shells.inside("app", "echo $word"), "kept\n");
}
