//! A disk that is full or read-only: the error says what to do, and nothing is lost.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::Command;
use std::time::Instant;

use hedgerow_testkit::{Board, SmallDisk, finish, until};
use serde_json::Value;

use crate::harness::boards::{founder_and_guest, until_connected};
use crate::harness::program::HEDGEROW;

/// Enough for a board and some tickets.
const KIB: u32 = 512;

fn assert_full(message: &str) {
    assert!(message.contains("No space left") && message.contains("free some space"), "{message}");
}

fn until_reported_sick(observer: &Board) {
    until("a sick board is reported", || {
        let status = observer.status().unwrap();
        status["problems"].as_array().unwrap().iter().any(|it| it["code"] == "board-sick")
    });
}

fn id_of(ticket: &Value) -> String {
    ticket["id"].as_str().unwrap().to_owned()
}

#[test]
fn a_full_disk_at_the_start_is_reported_and_harmless() {
    let Some(disk) = SmallDisk::tmpfs(KIB) else { return };
    let mut board = disk.board(HEDGEROW);
    disk.fill();
    assert_full(&board.try_json(&["init", "home"]).failure(7, "data-folder"));
    disk.free();
    board.json(&["init", "home"]);
    // The first start must write, too.
    disk.fill();
    assert_full(&finish(board.up_command("founder"), "").failure(7, "journal"));
    disk.free();
    board.up("founder");
}

#[test]
fn a_board_with_a_full_disk_keeps_its_journal_and_starts_again() {
    let Some(disk) = SmallDisk::tmpfs(KIB) else { return };
    let mut founder = disk.board(HEDGEROW);
    founder.json(&["init", "home"]);
    founder.up("founder");
    let guest = Board::joined(&founder, "guest");
    let new = || founder.try_json(&["ticket", "new"]);
    let mut tickets: Vec<String> = (0..30).map(|_| id_of(&new().json())).collect();
    let before = founder.status().unwrap();

    disk.fill();
    // The last allocated block may have space for some more records.
    let failed = std::iter::repeat_with(new).find(|outcome| match outcome.code {
        Some(0) => {
            tickets.push(id_of(&outcome.json()));
            false
        }
        _ => true,
    });
    assert_full(&failed.unwrap().failure(7, "data-folder"));
    until_reported_sick(&guest);
    // These records need more than one block.
    let done = tickets.len() - 1;
    for ticket in &tickets[..done] {
        founder.json(&["ticket", "revoke", ticket]);
    }
    founder.kill();
    founder.up("founder");
    disk.free();
    let after = founder.status().unwrap();
    assert_eq!(after["node"], before["node"], "the same board");
    assert!(after["incarnation"].as_u64() > before["incarnation"].as_u64(), "{after}");
    until_connected(&founder, &guest);
    let listed = founder.json(&["ticket", "ls"]);
    let listed = listed.as_array().unwrap();
    let is = |state: &str| -> BTreeSet<String> {
        listed.iter().filter(|ticket| ticket["state"] == state).map(id_of).collect()
    };
    let kept: BTreeSet<String> = tickets[..done].iter().cloned().collect();
    assert!(is("revoked").is_superset(&kept), "every confirmed revocation is kept");
    // The first two tickets are those of the founder and the guest.
    assert_eq!(listed.len(), 2 + tickets.len(), "every printed ticket is listed");
    founder.json(&["ticket", "revoke", tickets.last().unwrap()]);
}

#[test]
fn a_board_whose_disk_turns_read_only_says_so_and_stays_a_member() {
    let Some(disk) = SmallDisk::ext4(16) else { return };
    let founder = Board::founder(HEDGEROW);
    let mut sick = disk.board(HEDGEROW);
    sick.init_or_join(Some(&founder));
    sick.up("sick");
    until("it has joined, and knows the master", || {
        sick.status().is_some_and(|it| it["view"] == "whole" && it["master"].is_object())
    });
    // ext4 reacts as after an error of the card.
    let aborted = Command::new("mount").args(["-o", "remount,abort"]).arg(&disk.mount).status();
    assert!(aborted.unwrap().success());
    // Each member writes a revocation to its journal.
    founder.json(&["ticket", "revoke", &id_of(&founder.json(&["ticket", "new"]))]);
    until("its journal fails", || sick.log().contains("cannot write the journal"));
    until_reported_sick(&founder);
    until_reported_sick(&sick);
}

#[test]
fn a_read_only_folder_is_reported_with_what_to_do() {
    let Some(mut disk) = SmallDisk::tmpfs(KIB) else { return };
    let mut board = disk.board(HEDGEROW);
    board.json(&["init", "home"]);
    disk.read_only(true);
    let message = finish(board.up_command("founder"), "").failure(7, "data-folder");
    assert!(message.contains("writable folder with --home"), "{message}");
    let message = Board::at(HEDGEROW, board.home.join("below"))
        .try_json(&["init", "x"])
        .failure(7, "data-folder");
    assert!(message.contains("writable folder with --home"), "{message}");
    disk.read_only(false);
    board.up("founder");
}

#[test]
fn a_disk_that_is_nearly_full_shows_in_ps_status_and_why() {
    let Some(disk) = SmallDisk::tmpfs(256 << 10) else { return };
    let mut board = disk.board(HEDGEROW);
    board.json(&["init", "home"]);
    board.up("founder");
    let warns = |args: &[&str]| board.text(args).out.contains("only 0 MiB are free");
    assert!(!warns(&["ps"]));
    disk.fill();
    for args in [&["ps"][..], &["status"], &["why", "founder"]] {
        assert!(warns(args), "{args:?}");
    }
    disk.free();
    assert!(!warns(&["status"]));
}

#[test]
fn all_boards_tell_that_the_state_of_a_service_cannot_be_copied() {
    let (founder, guest) = founder_and_guest();
    founder.until_master();
    let file = founder.home.join("a.toml");
    let text = "name = \"a\"\ncommand = [\"sh\", \"-c\", \"while date >>state/x; do sleep 0.1; done\"]\n\
                state = \"state\"\nreplicate.engine = \"folder\"\n";
    fs::write(&file, text).unwrap();
    founder.json(&["run", file.to_str().unwrap()]);
    until("it has a copy", || founder.ps()[0]["ready"] == true);
    let runs_here = founder.ps()[0]["active"] == "founder";
    let active = if runs_here { &founder } else { &guest };
    let (store, away) = (active.home.join("copies"), active.home.join("away"));
    fs::rename(&store, &away).unwrap();
    fs::write(&store, "no folder").unwrap();
    let warnings = |board: &Board| {
        let why = board.ps()[0]["why"].as_str().unwrap().to_owned();
        why.matches("cannot copy its data").count()
    };
    until("both tell it, once", || warnings(&founder) == 1 && warnings(&guest) == 1);
    assert!(founder.text(&["status"]).prose().contains("cannot copy its data"));
    assert!([&founder, &guest].iter().all(|board| board.ps()[0]["ready"] == false));
    let refused = founder.try_json(&["failover", "a"]).failure(1, "not-carried-out");
    assert!(refused.contains("its data cannot be copied"), "{refused}");
    fs::remove_file(&store).unwrap();
    fs::rename(&away, &store).unwrap();
    until("both see that it is over", || warnings(&founder) + warnings(&guest) == 0);
}

#[test]
fn a_service_whose_disk_is_missing_continues_on_the_standby() {
    let (founder, guest) = founder_and_guest();
    founder.until_master();
    let file = founder.home.join("a.toml");
    let text = "name = \"a\"\ncommand = [\"sh\", \"-c\", \"ls state; exec sleep 1000\"]\nstate = \"state\"\n";
    fs::write(&file, text).unwrap();
    let run = || founder.try_json(&["run", file.to_str().unwrap()]);
    let row = || founder.ps()[0].clone();
    run().json();
    until("it has a copy", || row()["ready"] == true);
    let (active, other) = match row()["active"] == "founder" {
        true => (&founder, &guest),
        false => (&guest, &founder),
    };
    let stop = || {
        founder.json(&["stop", "a"]);
        until("it is stopped", || row()["state"] == "stopped");
    };
    // The state moves to another disk.
    stop();
    let state = active.home.join("services/a/state");
    let name = format!("hedgerow-disk-{}", std::process::id());
    let (usb, away) = (Path::new("/dev/shm").join(&name), Path::new("/dev/shm").join(name + "~"));
    fs::remove_dir(&state).unwrap();
    fs::create_dir(&usb).unwrap();
    fs::write(usb.join("photo"), "photo").unwrap();
    symlink(&usb, &state).unwrap();
    let begun = Instant::now();
    run().json();
    let epoch = row()["epoch"].clone();
    until("the copy is newer than the start", || {
        let age = active.ps()[0]["copy_age_ms"].as_u64();
        age.is_some_and(|age| u128::from(age) < begun.elapsed().as_millis())
    });

    stop();
    fs::rename(&usb, &away).unwrap();
    // This command may fail, because the board first waits for the disk.
    let _ = run();
    until("the standby runs it", || row()["state"] == "running" && row()["epoch"] != epoch);
    until("it has the file", || other.text(&["logs", "a"]).out.contains("photo"));
    assert!(active.text(&["ps"]).prose().contains("its disk is not mounted"));
    fs::remove_dir_all(away).unwrap();
}

#[test]
fn an_idle_board_notices_that_its_xfs_has_shut_down() {
    let Some(disk) = SmallDisk::xfs(320) else { return };
    let founder = Board::founder(HEDGEROW);
    let mut guest = disk.board(HEDGEROW);
    guest.init_or_join(Some(&founder));
    guest.up("guest");
    until_connected(&founder, &guest);

    let mut shutdown = Command::new("xfs_io");
    shutdown.args(["-x", "-c", "shutdown"]).arg(&disk.mount);
    finish(shutdown, "").success();
    until_reported_sick(&founder);
}
