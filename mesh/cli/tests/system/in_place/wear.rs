//! What spares the disks: the log in memory, delayed syncs, and rare states.

use std::time::Instant;

use hedgerow_testkit::until_some;

use super::damage::find_in_log;
use super::*;

/// Overwrites one file with 12 MB in all, more slowly than the standby takes them.
const OVERWRITES: &str = "for n in $(seq 60); do \
                          dd if=/dev/urandom of=data bs=200k count=1 conv=notrunc,fsync; sleep 0.03; done";

#[test]
fn the_active_keeps_no_log_on_its_disk_and_still_exports_its_last_writes() {
    let Some(mut cluster) = with_notes(DEFAULT) else { return };
    let (active, standby) = protected(&cluster);
    write(&cluster, active, SMALL_FILES);
    checkpoint(&cluster.boards[0]);
    write(&cluster, active, OVERWRITES);
    write(&cluster, active, "mv word moved; echo new > word; sync word .");
    let wanted = content(&live_folder(&cluster, active));

    let segments = cluster.boards[active].home.join("copies/notes.0/.log/segments");
    let files = fs::read_dir(segments).unwrap().map(|entry| entry.unwrap().metadata().unwrap());
    let (logged, stored) =
        files.fold((0, 0), |sum, file| (sum.0 + file.len(), sum.1 + file.blocks() * 512));
    assert!(logged > 12_000_000 && stored < logged / 20, "{stored} of {logged} bytes");

    // That board has no key of an operator, so it reads its own disk.
    assert!(exported(&cluster.boards[active], &[]) == wanted);
    cluster.cut_power(active);
    assert!(exported(&cluster.boards[active], &[]) == wanted);

    until_runs_on(&cluster, standby);
    assert!(content(&live_folder(&cluster, standby)) == wanted);
}

#[test]
fn writes_without_an_fsync_reach_the_standby_at_once_but_its_disk_only_with_an_fsync() {
    let Some(mut cluster) = with_notes(DEFAULT) else { return };
    let (active, standby) = protected(&cluster);
    checkpoint(&cluster.boards[0]);
    let log = cluster.boards[standby].home.join("copies/notes.0/.log");
    let confirmed = || fs::read(log.join("confirmed")).unwrap();
    // So many changes fill the buffer of the log, which is otherwise flushed after a part of `every`.
    let write_unsynced = |word: &str| {
        let script = format!("echo {word} >> word; head -c 300k /dev/urandom > {word}.data");
        write(&cluster, active, &script);
        until("the standby has the write", || {
            find_in_log(&cluster, standby, word.as_bytes()).is_some()
        });
    };

    write(&cluster, active, "touch word; sync word");
    let before = confirmed();
    write_unsynced("first");
    assert_eq!(confirmed(), before);
    write(&cluster, active, "sync word");
    until("the standby has synced", || confirmed() != before);

    write_unsynced("second");
    cluster.cut_power(active);
    until_runs_on(&cluster, standby);
    assert_eq!(fs::read(live_folder(&cluster, standby).join("word")).unwrap(), b"first\nsecond\n");
}

#[test]
fn a_large_removal_gets_a_state_without_a_command() {
    let Some(cluster) = with_notes(DEFAULT) else { return };
    let (active, standby) = protected(&cluster);
    write(&cluster, active, "yes | head -c 60M > data; sync data");
    checkpoint(&cluster.boards[0]);
    let copy = cluster.boards[standby].home.join(PRIVATE).join("data");
    assert!(copy.exists());

    write(&cluster, active, "rm data; sync .");
    until("the standby has removed the file", || !copy.exists());
}

#[test]
fn damage_in_records_that_the_active_has_freed_is_repaired_by_a_state() {
    let Some(mut cluster) = with_notes(DEFAULT) else { return };
    let (active, standby) = protected(&cluster);
    checkpoint(&cluster.boards[0]);
    write(&cluster, active, "echo acknowledged > word; sync word .");
    write(&cluster, active, OVERWRITES);

    let (segment, offset) = find_in_log(&cluster, standby, b"acknowledged").unwrap();
    flip_bit(&segment, offset);
    let copy = cluster.boards[standby].home.join(PRIVATE).join("word");
    until_within("the standby has a newer state", 3 * TIMEOUT, || copy.exists());

    cluster.cut_power(active);
    until_runs_on(&cluster, standby);
    assert_eq!(fs::read(live_folder(&cluster, standby).join("word")).unwrap(), b"acknowledged\n");
}

#[test]
fn the_copy_on_a_standby_that_is_away_is_as_new_as_its_log() {
    let Some(mut cluster) = with_notes(DEFAULT) else { return };
    let (active, standby) = protected(&cluster);
    checkpoint(&cluster.boards[0]);
    write(&cluster, active, "sleep 10; echo new > word; sync word");

    let (left, id) = (Instant::now(), cluster.boards[standby].id());
    cluster.cut_power(standby);
    let board = &cluster.boards[active];
    until("the standby is down", || board.peer_state(&id).is_some_and(|it| it == "down"));
    let age_ms = until_some("the log has lost its target", || {
        board.instance("notes")["copy_age_ms"].as_u64().filter(|ms| *ms > 0)
    });
    assert!(u128::from(age_ms) < left.elapsed().as_millis() + 8_000, "{age_ms} ms");
}
