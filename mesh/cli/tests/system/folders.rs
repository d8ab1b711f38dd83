//! Data folders with long paths or on a disk without sockets, and boards without a tmpfs.

use std::fs;
use std::process::Command;

use hedgerow_testkit::{Board, Outcome, TempDir, skip, temp_dir, until};
use seccompiler::{BpfProgram, SeccompAction, SeccompFilter};

use crate::harness::program::HEDGEROW;

/// A service name of the maximum length.
const NAME: &str = "a-service-whose-name-is-as-long-as-a-name-in-the-mesh-ever-gets";
const COMMAND: &str = r#"
command = ["/bin/sh", "-c", "test -S $HEDGEROW_CONTROL && test -f $HEDGEROW_LEASE_FILE && echo good; exec sleep 1000"]
"#;

fn long(dir: &TempDir) -> Board {
    Board::at(HEDGEROW, dir.path().join("x".repeat(100)).join("y".repeat(100)))
}

fn run(board: &Board, name: &str) -> Outcome {
    board.try_run("service.toml", &format!("name = \"{name}\"{COMMAND}"))
}

#[test]
fn a_service_runs_in_a_data_folder_with_a_long_path() {
    let dir = temp_dir();
    let mut board = long(&dir);
    board.json(&["init", "home"]);
    board.up("founder");
    run(&board, NAME).json();
    until("it has its sockets", || board.text(&["logs", NAME]).out.ends_with("good\n"));
}

/// A wrapper command under which `/run` and `/dev/shm` are on a disk instead of a tmpfs.
fn without_tmpfs() -> Command {
    let hide = "for it in /run /dev/shm; do mount --rbind /tmp $it || exit; done; exec \"$@\"";
    let mut command = Command::new("unshare");
    command.args(["--user", "--map-root-user", "--mount", "sh", "-c", hide, "sh"]);
    command
}

/// Starts a board without a tmpfs.
fn up(board: &mut Board) {
    let (mut command, up) = (without_tmpfs(), board.up_command("founder"));
    command.arg(up.get_program()).args(up.get_args());
    board.up_as(command);
}

#[test]
fn without_a_tmpfs_the_sockets_are_in_the_data_folder_and_the_agent_says_so() {
    let kind = without_tmpfs().args(["stat", "-f", "-c", "%T", "/dev/shm"]).output();
    if !kind.is_ok_and(|it| it.status.success() && !it.stdout.starts_with(b"tmpfs")) {
        skip("`unshare` cannot hide the tmpfs, or `/tmp` is one, too");
        return;
    }
    let mut board = Board::initialized(HEDGEROW);
    up(&mut board);
    assert!(board.log().contains("there is no tmpfs"), "{}", board.log());
    let dir = temp_dir();
    let mut deep = long(&dir);
    deep.json(&["init", "home"]);
    up(&mut deep);
    let message = run(&deep, NAME).err;
    let why = deep.ps()[0]["why"].to_string();
    assert!(why.contains("choose a shorter data folder"), "{why} {message}");
    run(&board, "short").json();
    until("it has its sockets", || board.text(&["logs", "short"]).out.ends_with("good\n"));
}

/// On exFAT, `bind` cannot create a Unix socket. A seccomp filter simulates that.
#[test]
fn a_disk_without_sockets_is_refused_before_a_key_is_there() {
    let ticket = Board::founder(HEDGEROW).ticket();
    let filter = SeccompFilter::new(
        [(libc::SYS_bind, Vec::new())].into(),
        SeccompAction::Allow,
        SeccompAction::Errno(libc::EPERM as u32),
        std::env::consts::ARCH.try_into().unwrap(),
    );
    let filter: BpfProgram = filter.unwrap().try_into().unwrap();
    // The filter applies to this thread and to the processes that the thread starts.
    seccompiler::apply_filter(&filter).unwrap();
    let board = Board::new(HEDGEROW);
    for args in [["init", "home"], ["join", &ticket]] {
        let why = board.try_json(&args).failure(7, "data-folder");
        assert!(why.contains("without sockets") && why.contains("--home"), "{why}");
        assert_eq!(fs::read_dir(&board.home).unwrap().count(), 1, "only the lock is there");
    }
}
