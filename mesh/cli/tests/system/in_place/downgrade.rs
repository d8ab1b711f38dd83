//! A return to release 0.4.0 keeps the older states and the received log.

use std::os::unix::fs::chown;

use super::*;
use crate::harness::program::FailsWith as _;
use crate::update::RELEASE_0_4;

#[test]
fn release_0_4_reads_older_states_and_the_log_after_downgrade() {
    returns_to_0_4(DEFAULT, |board| {
        let journal = Home::at(&board.home).journal();
        chown(&journal, Some(1000), None).unwrap();
        board.try_json(&["downgrade"]).fails_with(7, "data-folder", "user 1000");
        chown(&journal, Some(0), None).unwrap();
        assert_eq!(board.json(&["downgrade"])["done"], "prepared");
    });
}

/// The shell that starts an agent has the process id 1. It announces itself as the launcher of 0.4.0 does.
#[test]
fn below_a_launcher_of_0_4_that_release_can_return_at_any_time() {
    returns_to_0_4(&[("HEDGEROW_LAUNCHER_PID", "1")], |_| ());
}

fn returns_to_0_4(environment: &'static [(&'static str, &'static str)], prepare: impl Fn(&Board)) {
    let Some(released) = released(RELEASE_0_4) else { return };
    let Some(mut cluster) = with_notes(environment) else { return };
    let (active, standby) = protected(&cluster);
    until_in_place(&cluster.boards[standby], "notes");
    write(&cluster, active, "seq 500000 > data; echo old > word; sync data word");
    let (at, old) = (checkpoint(&cluster.boards[0]), content(&live_folder(&cluster, active)));
    write(&cluster, active, "seq 7 500000 | dd of=data conv=notrunc,fsync");
    cluster.boards[0].sync_standby("notes");
    // Only the log of the standby has this write.
    write(&cluster, active, "echo new > word; sync word");
    let new = content(&live_folder(&cluster, active));
    cluster.boards[standby].try_json(&["downgrade"]).fails_with(7, "locked", "stop it first");

    for number in [standby, active] {
        cluster.cut_power(number);
    }
    for number in [standby, active] {
        prepare(&cluster.boards[number]);
        cluster.boards[number].program.clone_from(&released);
    }
    assert!(exported(&cluster.boards[active], &["--at", &at]) == old);

    cluster.up(standby);
    until_runs_on(&cluster, standby);
    assert!(content(&live_folder(&cluster, standby)) == new);
}

#[test]
fn downgrade_is_refused_while_a_service_still_runs() {
    if let Err(why) = hedgerow_files::check() {
        return hedgerow_testkit::skip(&why);
    }
    let mut board = Board::founder(HEDGEROW);
    board.json(&["run", &file(&board, &NOTES.replace("place.", "# "))]);
    board.kill();
    board.try_json(&["downgrade"]).fails_with(7, "locked", "notes still runs");
}

#[test]
fn downgrade_is_refused_while_a_queue_has_a_backlog() {
    let mut board = Board::founder(HEDGEROW);
    board.kill();
    let outbox = board.home.join("hosted/.queues/readings");
    fs::create_dir_all(&outbox).unwrap();

    fs::write(outbox.join("1"), "a message\n").unwrap();
    board.try_json(&["downgrade"]).fails_with(1, "failed", "readings has unsent");
    fs::write(outbox.join("1"), "").unwrap();
    assert_eq!(board.json(&["downgrade"])["done"], "prepared");
}
