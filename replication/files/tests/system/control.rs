//! Tests of the control socket: fsyncs, progress reports, paused changes (holds) and memory mappings.

use std::fs::{self, File};
use std::io::{ErrorKind, Write};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::thread;
use std::time::{Duration, Instant};

use hedgerow_files::wire::Control;
use hedgerow_replication::CkptId;
use hedgerow_replication::log::Position;

use crate::harness::{FIRST, Fixture, Served, assert_blocked, eventually, map, open};

const SECOND: CkptId = CkptId { epoch: 1, seq: 2 };

#[test]
fn each_kind_of_fsync_waits_for_its_own_answer() {
    let Some(served) = Served::new() else { return };
    let follower = served.follow();
    let calls: [fn(&std::path::Path); 5] = [
        |path| {
            let journal = path.with_file_name("base.db-journal");
            fs::write(&journal, "").and_then(|()| fs::remove_file(journal)).unwrap();
        },
        |path| open(path).unwrap().sync_all().unwrap(),
        |path| open(path).unwrap().sync_data().unwrap(),
        |path| File::open(path.parent().unwrap()).unwrap().sync_all().unwrap(),
        |path| {
            let flags = rustix::fs::OFlags::SYNC.bits().cast_signed();
            let file = File::options().write(true).custom_flags(flags).open(path);
            file.unwrap().write_all(b"x").unwrap();
        },
    ];
    for (ticket, call) in (1..).zip(calls) {
        let path = served.path("file");
        fs::write(&path, ticket.to_string()).unwrap();
        let waiting = [thread::spawn(move || call(&path))];
        let reported = follower.until(|progress| progress.ticket == ticket);
        assert_eq!(reported.end, served.control.flush().unwrap().end, "a change was not flushed");
        follower.answer(ticket - 1);
        assert_blocked(&waiting);
        // This acknowledgement must not cover the next fsync.
        follower.answer(u64::MAX);
        eventually(|| waiting[0].is_finished());
    }
}

#[test]
fn a_fast_writer_waits_for_the_standby_but_a_short_write_and_a_capture_do_not() {
    let Some(served) = Served::new() else { return };
    let (follower, path) = (served.follow(), served.path("video"));
    let upload = [thread::spawn(move || open(path).unwrap().write_all(&vec![7; 20 << 20]))];
    follower.until(|progress| progress.ticket == 2);
    assert_blocked(&upload);
    assert_eq!(served.backing().read("video", 20 << 20).unwrap().len() >> 20, 8);
    fs::write(served.path("log"), "a line").unwrap();
    assert_eq!(served.control.flush().unwrap().ticket, 2);
    eventually(|| {
        follower.answer(u64::MAX);
        upload[0].is_finished()
    });
    served.assert_replays();
}

#[test]
fn many_short_writes_wait_for_the_standby_too() {
    let Some(served) = Served::new() else { return };
    let (follower, mut file) = (served.follow(), open(served.path("log")).unwrap());
    let writer = [thread::spawn(move || (0..9000).try_for_each(|_| file.write_all(&[7; 1000])))];
    follower.until(|progress| progress.ticket == 2);
    assert_blocked(&writer);
    assert_eq!(served.backing().status("log").unwrap().len / 100_000, 83);
    follower.answer(1);
    eventually(|| writer[0].is_finished());
}

#[test]
fn hundreds_of_fsyncs_wait_without_a_follower_and_other_calls_continue() {
    let Some(served) = Served::new() else { return };
    let files = (0..200).map(|number| open(served.path(&number.to_string())).unwrap());
    let waiting: Vec<_> = files.map(|file| thread::spawn(move || file.sync_data())).collect();
    eventually(|| served.control.hold().unwrap().ticket == 200);
    served.control.release().unwrap();
    fs::write(served.path("other"), "x").unwrap();
    assert_blocked(&waiting);
    let old = served.follow();
    assert_eq!(old.next().unwrap().ticket, 200);
    old.answer(50);
    eventually(|| waiting.iter().filter(|thread| thread.is_finished()).count() == 50);
    let new = served.follow();
    assert_eq!(new.next().unwrap().answered, 50);
    while old.next().is_ok() {}
    new.answer(200);
    waiting.into_iter().for_each(|thread| thread.join().unwrap().unwrap());
}

#[test]
fn a_follower_that_does_not_read_delays_nothing_and_gets_the_newest_progress() {
    let Some(mut fixture) = Fixture::new() else { return };
    (fixture.settings.waits, fixture.settings.every_ms) = (false, 600_000);
    let served = fixture.serve();
    let (follower, file) = (served.follow(), open(served.path("file")).unwrap());
    (0..1500).for_each(|_| file.sync_data().unwrap());
    follower.until(|progress| progress.ticket == 1500);
}

#[test]
fn the_follower_is_notified_of_unsynced_changes_and_of_a_broken_log() {
    let Some(served) = Served::new() else { return };
    let follower = served.follow();
    assert_eq!(follower.next().unwrap().end, Some(Position::of(FIRST)));
    std::os::unix::fs::symlink("target", served.path("link")).unwrap();
    follower.until(|progress| progress.end > Some(Position::of(FIRST)));
    // A copy has two separate links here, so no record can change both.
    fs::hard_link(served.path("link"), served.path("same")).unwrap();
    std::os::unix::fs::lchown(served.path("link"), Some(1), None).unwrap();
    let broken = follower.until(|progress| progress.end.is_none());
    fs::write(served.path("file"), "x").unwrap();
    follower.until(|progress| progress.changes > broken.changes);
    served.cut(SECOND);
    follower.until(|progress| progress.end == Some(Position::of(SECOND)));
}

#[test]
fn a_hold_stops_changes_but_neither_reads_nor_answers() {
    let Some(fixture) = Fixture::new() else { return };
    fs::write(fixture.settings.state.join("old"), "old").unwrap();
    let served = fixture.serve();
    let files: Vec<_> = (0..30).map(|n| open(served.path(&n.to_string())).unwrap()).collect();
    assert!(served.control.cut(SECOND).is_err(), "a cut needs a hold");
    let held = served.control.hold().unwrap();
    let write = |file: File| thread::spawn(move || file.write_all_at(b"new", 0));
    let waiting: Vec<_> = files.into_iter().map(write).collect();
    assert_blocked(&waiting);
    assert_eq!(fs::read(served.path("old")).unwrap(), b"old");
    let (follower, old) = (served.follow(), File::open(served.path("old")).unwrap());
    let sync = thread::spawn(move || old.sync_all());
    follower.answer(follower.until(|progress| progress.ticket == 1).ticket);
    sync.join().unwrap().unwrap();
    let cut = served.control.cut(SECOND).unwrap();
    assert_eq!((cut.end, cut.changes), (Some(Position::of(SECOND)), held.changes));
    assert_eq!(served.backing().read("0", 9).unwrap(), b"");
    served.control.release().unwrap();
    waiting.into_iter().for_each(|thread| thread.join().unwrap().unwrap());
    served.assert_replays();
}

#[test]
fn a_hold_ends_with_its_connection() {
    let Some(served) = Served::new() else { return };
    let other = Control::connect(&served.fixture.settings.socket).unwrap();
    other.hold().unwrap();
    assert_eq!(served.control.cut(SECOND).unwrap_err().kind(), ErrorKind::Other);
    served.control.release().unwrap();
    let path = served.path("folder");
    let waiting = [thread::spawn(move || fs::create_dir(path).unwrap())];
    assert_blocked(&waiting);
    drop(other);
    eventually(|| waiting[0].is_finished());
}

#[test]
fn the_pages_of_a_mapping_are_written_back_periodically() {
    let Some(served) = Served::new() else { return };
    let file = open(served.path("file")).unwrap();
    file.set_len(8192).unwrap();
    let mut pages = map(&file);
    drop(file);
    for value in 1..=2 {
        pages[5000] = value;
        eventually(|| served.backing().read("file", 8192).unwrap()[5000] == value);
    }
    served.assert_replays();
}

#[test]
fn a_flush_waits_for_the_pages_but_not_for_an_fsync() {
    let Some(mut fixture) = Fixture::new() else { return };
    fixture.settings.every_ms = 600_000;
    let served = fixture.serve();
    let (file, backing) = (open(served.path("file")).unwrap(), served.backing());
    file.set_len(1 << 20).unwrap();
    let mut pages = map(&file);
    for value in 1..=5 {
        pages.fill(value);
        let began = Instant::now();
        served.control.flush().unwrap();
        // After one second, a flush stops waiting for the pages.
        let in_time = began.elapsed() < Duration::from_secs(1);
        served.control.hold().unwrap();
        let found = backing.read("file", 1 << 20).unwrap();
        // Release before the assertion. During the hold, a panic would block in `munmap`, and so block the other tests.
        served.control.release().unwrap();
        assert!(!in_time || found == pages[..]);
    }
    let follower = served.follow();
    let sync = thread::spawn(move || file.sync_all());
    follower.until(|progress| progress.ticket == 1);
    served.control.flush().unwrap();
    served.cut(SECOND);
    follower.answer(1);
    sync.join().unwrap().unwrap();
    served.assert_replays();
}

#[test]
fn an_upload_that_waits_for_the_standby_blocks_no_flush() {
    let Some(mut fixture) = Fixture::new() else { return };
    fixture.settings.every_ms = 600_000;
    let served = fixture.serve();
    let (file, backing) = (open(served.path("file")).unwrap(), served.backing());
    file.set_len(4096).unwrap();
    let mut pages = map(&file);

    let follower = served.follow();
    let mut upload = File::create(served.path("upload")).unwrap();
    // The end of each write makes the cached status of the file stale.
    let upload =
        thread::spawn(move || (0..80).try_for_each(|_| upload.write_all(&vec![7; 256 << 10])));
    follower.until(|progress| progress.ticket == 2);

    // After each flush, the server wants to drop the appended pages from the cache.
    for value in 1..=2 {
        pages.fill(value);
        eventually(|| {
            served.control.flush().unwrap();
            backing.read("file", 4096).unwrap() == pages[..]
        });
    }
    eventually(|| {
        follower.answer(u64::MAX);
        upload.is_finished()
    });
    upload.join().unwrap().unwrap();
}
