//! A board with a read-only root and its data folder on a tmpfs.

use std::fs;
use std::process::{Command, Stdio};

use hedgerow_testkit::{Board, SmallDisk, TempDir, finish, skip, temp_dir, until};
use serde_json::Value;

use crate::harness::program::{HEDGEROW, file};

/// Runs a command with a fresh tmpfs on `$0`, on `/run` and on `/dev/shm`. The root and the folder `$1` are read-only.
const BOOT: &str = r#"for it in "$0" /run /dev/shm; do mount -t tmpfs -o mode=700 none "$it" || exit; done
mount --bind -o ro "$1" "$1" && mount -o remount,bind,ro / && shift && exec "$@""#;
const SERVICE: &str = "name = 'job'\ncommand = ['sleep', '600']\nplace.labels.ram = 'yes'";

fn up(board: &Board, name: &str) -> Command {
    let mut up = board.up_command(name);
    up.args(["--preset", "sd"]);
    up
}

/// Starts the board `pi`. The board's tmpfs is lost when its process ends, as in a power cut.
fn boot(image: &TempDir) -> Board {
    let (mut board, mut command) = (Board::new(HEDGEROW), Command::new("unshare"));
    fs::create_dir(&board.home).unwrap();
    let up = up(&board, "pi");
    command.args(["--mount", "--pid", "--kill-child", "--mount-proc", "sh", "-c", BOOT]);
    command.args([&board.home, image.path()]).arg(up.get_program()).args(up.get_args());
    command.args(["--label", "ram=yes", "--ticket-file"]).arg(image.path().join("ticket"));
    board.daemon = Some(
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(log(image)).spawn().unwrap(),
    );
    board
}

fn log(image: &TempDir) -> fs::File {
    fs::File::options().create(true).append(true).open(image.path().join("log")).unwrap()
}

fn cut_power(board: &mut Board) {
    board.crash();
}

/// The ids and the states of the members with the name `pi`.
fn pi_members(board: &Board) -> Vec<(Value, Value)> {
    let nodes = board.nodes();
    let named = nodes.as_array().unwrap().iter().filter(|it| it["name"] == "pi");
    named.map(|it| (it["node"].clone(), it["state"].clone())).collect()
}

/// Waits until `pi` is up with an id that is not in `known`, and adds the id to `known`.
fn until_joined(board: &Board, known: &mut Vec<Value>) {
    let new =
        || pi_members(board).into_iter().find(|(id, state)| state == "up" && !known.contains(id));
    until("it joins with a new key", || new().is_some());
    let (id, _) = new().unwrap();
    known.push(id);
}

fn is_only(board: &Board, id: &Value) -> bool {
    pi_members(board) == [(id.clone(), "up".into())]
}

fn voters(board: &Board) -> usize {
    board.status().unwrap()["master"]["voters"].as_array().map_or(0, Vec::len)
}

fn can_boot() -> bool {
    let is_root = rustix::process::geteuid().is_root();
    if !is_root {
        skip("a read-only root needs root");
    }
    is_root && SmallDisk::tmpfs(64).is_some()
}

#[test]
fn it_joins_after_each_reboot_gets_its_service_back_and_leaves_no_dead_member() {
    if !can_boot() {
        return;
    }
    let (mut founder, image, mut known) = (Board::new(HEDGEROW), temp_dir(), Vec::new());
    founder.json(&["init", "home"]);
    founder.up_as(up(&founder, "founder"));
    // With a third board that has a disk, all three would vote.
    let _second = Board::joined(&founder, "second");
    let ticket = founder.json(&["ticket", "new", "--expires", "never"]);
    fs::write(image.path().join("ticket"), ticket["ticket"].as_str().unwrap()).unwrap();
    let mut pi = boot(&image);
    until_joined(&founder, &mut known);
    founder.json(&["run", &file(&founder, SERVICE)]);
    let epoch = founder.ps()[0]["epoch"].clone();
    for _ in 0..2 {
        cut_power(&mut pi);
        pi = boot(&image);
        until_joined(&founder, &mut known);
    }
    until("only the third life is left, and runs the service", || {
        let job = &founder.ps()[0];
        is_only(&founder, &known[2]) && job["state"] == "running" && job["epoch"] != epoch
    });
    assert_eq!(voters(&founder), 1);
    let log = fs::read_to_string(image.path().join("log")).unwrap();
    assert!(!log.contains("ticket file") && !log.contains("ERROR"), "{log}");
}

/// Checks that a copy of the board's folder does not start on a tmpfs. An overlay in memory makes such a copy at each boot.
fn assert_copy_refused(board: &Board, disk: &SmallDisk) {
    let copy = disk.board(HEDGEROW);
    fs::create_dir(&copy.home).unwrap();
    for name in ["identity.key", "journal"] {
        fs::copy(board.home.join(name), copy.home.join(name)).unwrap();
    }
    let outcome = finish(up(&copy, "frozen"), "");
    assert!(outcome.code != Some(0) && outcome.err.contains("would forget"), "{outcome:?}");
    fs::remove_dir_all(&copy.home).unwrap();
}

#[test]
fn a_standby_or_a_voter_does_not_start_from_a_folder_that_a_reboot_sets_back() {
    let Some(disk) = SmallDisk::tmpfs(4 << 10) else { return };
    let founder = Board::founder(HEDGEROW);
    let standby = Board::joined(&founder, "standby");
    founder
        .json(&["run", &file(&founder, "name = 'job'\ncommand = ['sleep', '600']\nstate = 's'")]);
    until("it stands by", || founder.ps()[0]["ready"] == true);
    assert_copy_refused(&standby, &disk);
    founder.json(&["rm", "job"]);

    let mut voter = Board::invited_by(&founder);
    voter.up("voter");
    until("three vote", || voters(&voter) == 3);
    assert_copy_refused(&voter, &disk);
}
