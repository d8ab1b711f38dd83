//! Replays of logs that are hostile, damaged or long, and by a user without privileges.

use std::fs;
use std::os::unix::fs::{FileExt, MetadataExt, chown, symlink};
use std::time::Instant;

use hedgerow_replication::log::{Change, LogError, NewEntry, Replayed, Stamp, Writer, replay};
use hedgerow_replication::restore::RestoreOptions;
use rustix::process::{Uid, geteuid};

use super::{full_capture, start, write};
use crate::common::{MemoryDir, ckpt};

const OPTIONS: RestoreOptions = RestoreOptions { ignore_owners: true };

fn run(scratch: &MemoryDir, changes: &[Change<'_>]) -> Result<Replayed, LogError> {
    let mut writer = Writer::new(&scratch.join("log")).unwrap();
    writer.cut(ckpt(1));
    changes.iter().for_each(|change| writer.append(change));
    writer.flush().unwrap();
    fs::create_dir_all(scratch.join("root")).unwrap();
    replay(&scratch.join("log"), ckpt(1), &scratch.join("root"), OPTIONS)
}

fn stamp(mode: u32) -> Stamp {
    Stamp { mode, uid: 1, gid: 1, mtime_ns: 9 }
}

fn create<'a>(path: &'a str, entry: NewEntry<'a>, mode: u32) -> Change<'a> {
    Change::Create { path: path.as_bytes(), inode: 7, entry, stamp: stamp(mode) }
}

#[test]
fn without_a_segment_nothing_happens() {
    let scratch = MemoryDir::new();
    let done = replay(&scratch.join("log"), ckpt(1), &scratch.join("root"), OPTIONS).unwrap();
    assert_eq!((done.changes, done.end), (0, start(1)));
    assert!(!scratch.join("log").exists());
}

#[test]
fn no_link_is_followed() {
    let scratch = MemoryDir::new();
    for folder in ["out", "root"] {
        fs::create_dir(scratch.join(folder)).unwrap();
        fs::write(scratch.join(folder).join("file"), "mine").unwrap();
    }
    symlink("../out", scratch.join("root/up")).unwrap();
    symlink("../out/file", scratch.join("root/link")).unwrap();
    let before = full_capture(&scratch.join("out")).hash();
    for change in [
        write("up/file", 0, b"x"),
        write("link", 0, b"x"),
        create("up/new", NewEntry::File, 0o600),
        create("up/new", NewEntry::Whiteout, 0o600),
        create("link", NewEntry::File, 0o600),
        Change::Link { from: b"up/file", to: b"twin" },
        Change::Rename { from: b"file", to: b"up/file", exchange: false },
        Change::Rename { from: b"up/file", to: b"file", exchange: true },
        Change::Remove { path: b"up/file" },
        Change::Stamp { path: b"up/file", stamp: stamp(0o777) },
        Change::Xattr { path: b"up/file", name: b"user.a", value: Some(b"x") },
        Change::Xattr { path: b"link", name: b"user.a", value: Some(b"x") },
    ] {
        assert!(matches!(run(&scratch, &[change]), Err(LogError::Replay { .. })), "{change:?}");
    }
    run(&scratch, &[Change::Stamp { path: b"link", stamp: stamp(0o777) }]).unwrap();
    assert_eq!(full_capture(&scratch.join("out")).hash(), before);
}

#[test]
fn a_corrupt_record_ends_the_replay_and_is_reported() {
    let scratch = MemoryDir::new();
    let changes = [create("db", NewEntry::File, 0o600), write("db", 0, b"a"), write("db", 1, b"b")];
    let intact = run(&scratch, &changes[..1]).unwrap().end;
    fs::remove_file(scratch.join("root/db")).unwrap();
    run(&scratch, &changes).unwrap();
    fs::remove_file(scratch.join("root/db")).unwrap();
    let segment = fs::File::options().write(true).open(scratch.join("log/1.1")).unwrap();
    segment.write_all_at(b"?", intact.offset + 6).unwrap();
    let done = replay(&scratch.join("log"), ckpt(1), &scratch.join("root"), OPTIONS).unwrap();
    assert_eq!((done.changes, done.end), (1, intact));
    assert!(done.dropped_bytes > 0 && done.is_end_damaged);
    assert_eq!(fs::read(scratch.join("root/db")).unwrap(), b"");
}

#[test]
fn a_record_that_a_power_cut_has_torn_is_no_damage() {
    // The lengths of the first write put the length of the second one at each place of a sector.
    for first in 400..520 {
        let (scratch, bytes) = (MemoryDir::new(), [7; 1500]);
        let changes = [write("db", 0, &bytes[..first]), write("db", 0, &bytes)];
        let run = |changes| {
            fs::create_dir_all(scratch.join("root")).unwrap();
            fs::write(scratch.join("root/db"), "").unwrap();
            run(&scratch, changes).unwrap().end.offset as usize
        };
        let (start, end) = (run(&changes[..1]), run(&changes));
        let whole = fs::read(scratch.join("log/1.1")).unwrap();
        let is_damaged = |segment: &[u8]| {
            fs::write(scratch.join("log/1.1"), segment).unwrap();
            let done = replay(&scratch.join("log"), ckpt(1), &scratch.join("root"), OPTIONS);
            done.unwrap().is_end_damaged
        };

        for sector in (start / 512 * 512..end).step_by(512) {
            let mut torn = whole.clone();
            torn[sector.max(start)..end.min(sector + 512)].fill(0);
            assert!(!is_damaged(&torn), "sector {sector} of the record at {start}");
            assert!(!is_damaged(&whole[..sector.max(start + 1)]), "the file ends at {sector}");
        }

        let mut flipped = whole.clone();
        flipped[end - 100] ^= 1;
        flipped.resize(end + 4096, 0);
        assert!(is_damaged(&flipped), "the record at {start}");
    }
}

#[test]
fn a_user_without_privileges_changes_what_is_read_only() {
    let scratch = MemoryDir::new();
    let changes = [
        Change::Stamp { path: b"", stamp: stamp(0o400) },
        create("d", NewEntry::Folder, 0o000),
        create("d/e", NewEntry::Folder, 0o500),
        create("d/e/db", NewEntry::File, 0o4555),
        write("d/e/db", 0, b"row"),
        Change::Link { from: b"d/e/db", to: b"d/twin" },
        Change::Rename { from: b"d/e", to: b"e", exchange: false },
        Change::Remove { path: b"d/twin" },
        Change::Stamp { path: b"", stamp: stamp(0o500) },
    ];
    let replay_as_a_user = || {
        if geteuid().is_root() {
            chown(scratch.join(""), Some(65_534), None).unwrap();
            rustix::thread::set_thread_uid(Uid::from_raw(65_534)).unwrap();
        }
        run(&scratch, &changes).unwrap();
    };
    std::thread::scope(|scope| scope.spawn(replay_as_a_user).join().unwrap());
    let meta = |path| fs::metadata(scratch.join("root").join(path)).unwrap();
    assert_eq!(
        ["", "d", "e", "e/db"].map(|it| meta(it).mode() & 0o7777),
        [0o500, 0, 0o500, 0o4555]
    );
    assert_eq!((meta("e/db").mtime_nsec(), meta("e/db").nlink()), (5, 1));
    assert_eq!(fs::read(scratch.join("root/e/db")).unwrap(), b"row");
}

#[test]
fn many_small_writes_reach_more_files_than_stay_open() {
    let scratch = MemoryDir::new();
    let names: Vec<String> = (0..200).map(|number| number.to_string()).collect();
    let mut changes: Vec<_> = names.iter().map(|it| create(it, NewEntry::File, 0o600)).collect();
    changes.extend((0..100_000).map(|at| write(&names[at / 50 % 200], at as u64 / 100, &[1; 150])));
    let began = Instant::now();
    assert_eq!(run(&scratch, &changes).unwrap().changes, 100_200);
    println!("100,000 writes, logged and replayed: {:?}", began.elapsed());
    for name in names {
        assert_eq!(fs::metadata(scratch.join("root").join(name)).unwrap().mtime_nsec(), 5);
    }
}
