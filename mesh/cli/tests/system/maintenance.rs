//! The maintenance commands on three boards: restoring older data, draining a board, and recovering from a lost quorum.

use std::fs;
use std::process::Command;

use hedgerow_testkit::{Board, board_number, form_mesh, until, until_formed};
use rustix::process::{Pid, Resource, Rlimit, prlimit};
use serde_json::Value;

use crate::harness::boards::shut_down;
use crate::harness::program::HEDGEROW;
use crate::health::service;

/// A service that appends the numbers from 1 to a file at every start, so the file shows each start.
const COUNTS: &str = r#"
name = "counts"
command = ["/bin/sh", "-c", "i=0; while :; do i=$((i+1)); echo $i >> state/log; sleep 0.05; done"]
state = "state"
port = [{ name = "none" }]
replicate = { every = "60s" }
"#;

fn start(board: &mut Board, name: &str) {
    let up = board.up_command(name);
    // In one test, a file that grows beyond the limit must give an error, not kill the process.
    let mut command = Command::new("sh");
    command.args(["-c", "trap '' XFSZ; exec \"$@\"", "sh"]).arg(up.get_program());
    command.args(up.get_args()).args(["--preset", "sd"]);
    board.up_as(command);
}

fn boards(names: &[&str]) -> Vec<Board> {
    let boards = form_mesh(HEDGEROW, 1 + names.len(), |board, index| {
        start(board, if index == 0 { "pi-0" } else { names[index - 1] });
    });
    until_formed(&boards);
    boards
}

fn voter_count(board: &Board) -> usize {
    let status = board.status().unwrap_or_default();
    status["master"]["voters"].as_array().map_or(0, Vec::len)
}

/// Waits until the service runs in an epoch after `past`, and has a ready standby. Returns the active board.
fn wait_until_protected(boards: &[Board], past: u64) -> &Board {
    until("it runs, and is protected", || {
        let it = service(&boards[0]);
        it["epoch"].as_u64() > Some(past) && it["state"] == "running" && it["ready"] == true
    });
    &boards[board_number(&service(&boards[0])["active"])]
}

fn lines(board: &Board) -> Vec<u64> {
    let log = board.home.join("services/counts/state/log");
    let text = fs::read_to_string(log).unwrap_or_default();
    text.lines().filter_map(|line| line.parse().ok()).collect()
}

/// The stored state that the command `checkpoint` has pinned.
fn manual_checkpoint(board: &Board) -> Option<Value> {
    let states = board.states("counts")["states"].clone();
    states.as_array()?.iter().find(|state| state["pinned"] == true).cloned()
}

#[test]
fn an_older_state_is_restored_a_board_is_drained_and_a_lost_majority_is_replaced() {
    let mut boards = boards(&["pi-1", "pi-2"]);
    boards[0].run("counts.toml", COUNTS);

    let active = wait_until_protected(&boards, 0);
    let before = service(&boards[0])["epoch"].as_u64().unwrap();
    until("it has counted", || lines(active).len() > 5);
    boards[0].json(&["checkpoint", "counts"]);
    until("the state made by hand is there", || manual_checkpoint(&boards[0]).is_some());
    let first = manual_checkpoint(&boards[0]).unwrap()["state"].as_str().unwrap().to_owned();
    // More lines than at the checkpoint, however long the checkpoint took.
    let made = lines(active).len();
    until("it has counted on", || lines(active).len() > made + 20);
    let counted = lines(active).len();
    let nowhere =
        boards[0].try_json(&["restore", "counts", "--at", "1.1"]).failure(4, "no-such-state");
    assert!(nowhere.contains("has no snapshot 1.1 of `counts`"), "{nowhere}");
    boards[0].json(&["restore", "counts", "--at", &first]);
    let active = wait_until_protected(&boards, before);
    until("it was started again", || lines(active).iter().filter(|line| **line == 1).count() == 2);
    let kept = active.json(&["why", "counts"])["findings"].to_string();
    assert!(kept.contains("(kept)"), "a state that was made by hand is kept: {kept}");
    let again = lines(active).iter().rposition(|line| *line == 1).unwrap();
    assert!(
        again < counted,
        "the service started from {again} lines, and {counted} had been written"
    );

    let (drained, epoch) = (service(&boards[0]), service(&boards[0])["epoch"].as_u64().unwrap());
    let drained = drained["active"].as_str().unwrap();
    boards[0].json(&["drain", drained]);
    wait_until_protected(&boards, epoch);
    assert_ne!(service(&boards[0])["active"], drained);
    boards[0].json(&["undrain", drained]);
    assert!(lines(wait_until_protected(&boards, epoch)).len() > again, "a move loses nothing");

    until_formed(&boards);
    boards[0].try_json(&["recover", "--dead", "pi-1"]).failure(2, "not-forced");
    boards[0].try_json(&["recover", "--dead", "pi-1", "--force"]).failure(1, "not-recovered");
    for gone in &mut boards[1..] {
        gone.crash();
    }
    let recover = ["recover", "--dead", "pi-1", "--dead", "pi-2", "--force"];
    until("the lease of the last master is over", || boards[0].try_json(&recover).code == Some(0));
    until("it decides alone", || {
        voter_count(&boards[0]) == 1 && boards[0].status().unwrap()["master"]["reigns"] == true
    });
    for (at, name) in [(1, "pi-1"), (2, "pi-2")] {
        start(&mut boards[at], name);
    }
    until("three boards are voters again", || voter_count(&boards[0]) == 3);
    wait_until_protected(&boards, epoch);
}

#[test]
fn a_service_goes_back_to_a_time_and_its_states_get_into_archives() {
    let mut boards = boards(&["pi-1", "pi-2"]);
    let kept = "\nkeep_states = { hourly = 24, daily = 7 }\n";
    boards[0].run("counts.toml", &(COUNTS.replace("60s", "200ms") + kept));
    let active = wait_until_protected(&boards, 0);
    until("it has counted", || lines(active).len() > 5);
    boards[0].json(&["checkpoint", "counts"]);
    until("the state made by hand is there", || manual_checkpoint(&boards[0]).is_some());
    let state = manual_checkpoint(&boards[0]).unwrap();
    let (name, at) = (state["state"].as_str().unwrap(), state["at"].as_i64().unwrap());

    // Any board can list which board has which states. Without an operator's key, only a board with a copy can export a
    // state.
    let archive = boards[0].home.join("counts.tar");
    let file = archive.to_str().unwrap();
    let unpacked = || {
        let out = Command::new("tar").args(["-xOf", file, "log"]).output().unwrap();
        assert!(out.status.success(), "{out:?}");
        String::from_utf8(out.stdout).unwrap().lines().count()
    };
    let roles = boards[2].json(&["states", "counts"])["states"].as_array().unwrap().clone();
    for role in ["active", "standby"] {
        assert!(roles.iter().any(|state| state["role"] == role), "{roles:?}");
    }
    let made = lines(active).len();
    until("it has counted on", || lines(active).len() > made + 60);
    assert_eq!(active.json(&["export", "counts", "--at", name, file])["state"], name);
    let then = unpacked();
    assert!(then <= made, "{then} {made}");
    let exported = |board: &Board| {
        board.json(&["export", "counts", file]);
        unpacked()
    };
    until("a newer state is captured", || exported(active) > made);
    let without = boards
        .iter()
        .find(|board| roles.iter().all(|state| state["board"] != board.status().unwrap()["name"]));
    if let Some(without) = without.filter(|board| board.home != boards[0].home) {
        let message = without.try_json(&["export", "counts", file]).failure(4, "no-such-state");
        assert!(message.contains("run this command on one of them"), "{message}");
    }

    let epoch = service(&boards[0])["epoch"].as_u64().unwrap();
    let time = jiff::Timestamp::from_second(at).unwrap().to_string();
    let restored = boards[0].json(&["restore", "counts", "--at", &time]);
    assert!(restored["at"].as_i64() <= Some(at), "{restored}");
    let old = boards[0].try_json(&["restore", "counts", "--at", "2000-01-01 00:00"]);
    assert!(old.failure(4, "no-such-state").contains("the oldest one is of"));
    let active = wait_until_protected(&boards, epoch);
    until("it was started again", || lines(active).iter().filter(|line| **line == 1).count() == 2);
    let again = lines(active).iter().rposition(|line| *line == 1).unwrap();
    assert!(again <= made + 60, "it went back to {again} lines");
    until("the new start is captured", || exported(active) > again);

    // `export` also works while the board's agent is stopped.
    let at = boards.iter().position(|board| board.home == active.home).unwrap();
    shut_down(&mut boards[at]);
    assert!(exported(&boards[at]) > again);
}

#[test]
fn a_standby_with_a_full_disk_is_replaced_and_a_removed_service_leaves_no_trace() {
    let boards = boards(&["pi-1", "pi-2"]);
    let file = boards[0].home.join("counts.toml");
    fs::write(&file, COUNTS.replace("60s", "200ms")).unwrap();
    boards[0].json(&["run", file.to_str().unwrap()]);
    let active = wait_until_protected(&boards, 0);
    let standby = || service(&boards[0])["standby"].as_str().unwrap().to_owned();
    let full = standby();

    let at: usize = full.strip_prefix("pi-").unwrap().parse().unwrap();
    let pid = Pid::from_child(boards[at].daemon.as_ref().unwrap());
    let bytes = Some(256 * 1024);
    prlimit(Some(pid), Resource::Fsize, Rlimit { current: bytes, maximum: bytes }).unwrap();
    let random: Vec<u8> = (0_u32..1 << 17).flat_map(|n| n.wrapping_pow(7).to_le_bytes()).collect();
    fs::write(active.home.join("services/counts/state/noise"), random).unwrap();
    until("another board stands by", || {
        let it = service(&boards[0]);
        it["standby"] != full.as_str() && it["ready"] == true && it["fill"].is_null()
    });
    let past = active.events();
    assert!(past.contains(&format!("{full} cannot store it")), "{past}");

    boards[0].json(&["rm", "counts"]);
    assert_eq!(
        boards[0].ps().as_array().map(Vec::len),
        Some(0),
        "`rm` waits until the service is gone"
    );
    boards[0].json(&["run", file.to_str().unwrap()]);
    let again = wait_until_protected(&boards, 0);
    let state = again.home.join("services/counts/state");
    assert_eq!(fs::read_dir(state).unwrap().count(), 1, "only the new log is there");

    boards[0].json(&["run", file.to_str().unwrap()]);
    let so_far = lines(again).len();
    until("it has counted on", || lines(again).len() > so_far + 10);
    let starts = |board: &Board| lines(board).iter().filter(|line| **line == 1).count();
    assert_eq!(starts(again), 1, "the same order again changes nothing");

    let leaver = service(&boards[0])["active"].clone();
    again.json(&["leave"]);
    let stays = boards.iter().find(|board| board.home != again.home).unwrap();
    until("another board runs it", || {
        let it = service(stays);
        it["state"] == "running" && it["active"] != leaver
    });
    let at = board_number(&service(stays)["active"]);
    let (left, kept) = (lines(again), lines(&boards[at]));
    assert!(kept.starts_with(&left), "the service moved with its last line: {left:?} {kept:?}");
}
