//! What reaches the disk without an fsync, and what stays in the page cache.

use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;
use std::process::{Command, Output};
use std::time::Duration;
use std::{fs, thread};

use hedgerow_testkit::has_programs;

use crate::harness::{Fixture, Served, eventually, map, open};

/// The kernel alone would write each change after 30 s, which is longer than `eventually` waits.
#[test]
fn changes_without_an_fsync_survive_a_power_cut() {
    let Some(OnDisk(served)) = &on_own_disk(&["e2fsck", "debugfs"]) else { return };
    assert_changes_survive(served);
}

#[test]
fn changes_without_an_fsync_survive_a_power_cut_if_the_kernel_opens_files_alone() {
    let Some(OnDisk(served)) = &on_own_disk(&["e2fsck", "debugfs"]) else { return };
    if served.leave_opens_to_kernel() {
        assert_changes_survive(served);
    }
}

#[test]
fn an_open_file_is_not_synced_if_the_kernel_opens_files_alone() {
    let Some(OnDisk(served)) = &on_own_disk(&[]) else { return };
    if !served.leave_opens_to_kernel() {
        return;
    }
    fs::write(served.path("log"), "first").unwrap();
    thread::sleep(Duration::from_secs(1));

    let (log, before) = (open(served.path("log")).unwrap(), flushes(served));
    for line in 1..=10 {
        log.write_all_at(b"a line", line * 10).unwrap();
        drop(fs::File::open(served.path("log")).unwrap());
        thread::sleep(Duration::from_millis(250));
    }
    // On a slow computer, the syncs of the creation may still come.
    assert!(flushes(served) - before < 8);
}

fn assert_changes_survive(served: &Served) {
    let survives = |query: &str, expected: &str| {
        let script =
            format!("cp image cut; e2fsck -y -E journal_only cut; debugfs -R '{query}' cut");
        let found = || shell(&served.fixture, &script).stdout;
        eventually(|| String::from_utf8_lossy(&found()).contains(expected));
    };
    fs::write(served.path("new"), "x".repeat(1 << 20) + "appended").unwrap();
    survives("cat state/new", "appended");
    fs::rename(served.path("new"), served.path("file")).unwrap();
    survives("cat state/file", "appended");
    open(served.path("file")).unwrap().write_all_at(b"overwritten", 0).unwrap();
    survives("cat state/file", "overwritten");
    map(&open(served.path("file")).unwrap())[..6].copy_from_slice(b"mapped");
    survives("cat state/file", "mapped");
    rustix::fs::chmod(served.path("file"), 0o751.into()).unwrap();
    survives("stat state/file", "Mode:  0751");
    (0..200).for_each(|number| fs::write(served.path(&number.to_string()), "one of many").unwrap());
    survives("cat state/199", "one of many");
    served.assert_replays();
    let abort = hedgerow_files::open_abort(served.connection).unwrap();
    fs::write(served.path("last"), "before the end").unwrap();
    rustix::io::write(abort, b"1").unwrap();
    survives("cat state/last", "before the end");
}

#[test]
fn a_byte_that_was_appended_or_read_is_cached_once() {
    let Some(OnDisk(served)) = &on_own_disk(&["fincore"]) else { return };
    let (path, backing, content) = (served.path("film"), served.backing(), vec![7; 5 << 20]);
    let below = backing.proc_path().join("film");
    let is_cached_once = || cached_bytes(&path) + cached_bytes(&below) <= content.len() * 6 / 5;
    fs::write(&path, &content).unwrap();
    eventually(is_cached_once);
    backing.file("film").unwrap().sync_all().unwrap();
    assert!(fs::read(&path).unwrap() == content);
    eventually(is_cached_once);
}

#[test]
fn only_the_fsync_of_a_changed_file_flushes_the_disk() {
    let Some(OnDisk(served)) = &on_own_disk_with(&[], NO_WRITEBACK_MS) else { return };
    let flushes_for_fsync = |name: &str| {
        let before = flushes(served);
        fs::File::open(served.path(name)).unwrap().sync_all().unwrap();
        flushes(served) - before
    };

    // An earlier process may have left such files unsynced. Many of them share one `syncfs`.
    let below = served.backing();
    (0..200).for_each(|name| fs::write(below.proc_path().join(name.to_string()), "old").unwrap());
    assert!((0..32).all(|name| flushes_for_fsync(&name.to_string()) > 0));
    let first_without_flush = (32..190).find(|name| {
        thread::sleep(Duration::from_millis(100));
        flushes_for_fsync(&name.to_string()) == 0
    });
    assert!((first_without_flush.unwrap()..200).all(|it| flushes_for_fsync(&it.to_string()) == 0));

    let changes: [(&str, Change); 9] = [
        ("1", |path| open(path).unwrap().write_all_at(b"new", 0).unwrap()),
        ("2", |path| map(&open(path).unwrap())[0] = b'!'),
        ("3", |path| open(path).unwrap().set_len(1).unwrap()),
        ("4", |path| rustix::fs::chmod(path, 0o600.into()).unwrap()),
        ("5", |path| fs::hard_link(path, path.with_file_name("link")).unwrap()),
        ("moved", |path| fs::rename(path.with_file_name("6"), path).unwrap()),
        ("empty", |path| drop(open(path).unwrap())),
        ("folder", |path| fs::create_dir(path).unwrap()),
        ("", |path| fs::remove_file(path.join("7")).unwrap()),
    ];
    for (name, change) in changes {
        change(&served.path(name));
        assert!(flushes_for_fsync(name) > 0, "{name}");
        assert_eq!(flushes_for_fsync(name), 0, "{name}");
    }

    // One file was synced alone, and the other one with all others.
    for name in ["1", "199"] {
        // The clock of the file system must have advanced.
        thread::sleep(Duration::from_millis(20));
        fs::write(below.proc_path().join(name), "edited below the mount").unwrap();
        assert!(flushes_for_fsync(name) > 0, "{name}");
    }
}

/// How often the disk below the state folder has flushed its cache.
fn flushes(served: &Served) -> u64 {
    let device = served.fixture.folder.path().join("disk").metadata().unwrap().dev();
    let (major, minor) = (rustix::fs::major(device), rustix::fs::minor(device));
    let counts = fs::read_to_string(format!("/sys/dev/block/{major}:{minor}/stat")).unwrap();
    counts.split_whitespace().nth(15).unwrap().parse().unwrap()
}

fn cached_bytes(path: &Path) -> usize {
    let mut fincore = Command::new("fincore");
    fincore.args(["-bno", "RES", "/dev/stdin"]).stdin(fs::File::open(path).unwrap());
    String::from_utf8(fincore.output().unwrap().stdout).unwrap().trim().parse().unwrap()
}

/// Serves a folder of an ext4 in the file `image`.
fn on_own_disk(programs: &[&str]) -> Option<OnDisk> {
    on_own_disk_with(programs, 200)
}

fn on_own_disk_with(programs: &[&str], every_ms: u32) -> Option<OnDisk> {
    let mut fixture =
        Fixture::new().filter(|_| has_programs(&["mkfs.ext4"]) && has_programs(programs))?;
    let script = "mkfs.ext4 -q image 16M && mkdir disk && mount -o loop,commit=600 image disk && mkdir disk/state";
    assert!(shell(&fixture, script).status.success());
    fixture.settings.state.set_file_name("disk/state");
    (fixture.settings.every_ms, fixture.settings.waits) = (every_ms, false);
    Some(OnDisk(fixture.serve()))
}

type Change = fn(&Path);

struct OnDisk(Served);

impl Drop for OnDisk {
    fn drop(&mut self) {
        shell(&self.0.fixture, "umount --lazy disk");
    }
}

fn shell(fixture: &Fixture, script: &str) -> Output {
    Command::new("sh").args(["-c", script]).current_dir(&fixture.folder).output().unwrap()
}

const NO_WRITEBACK_MS: u32 = 3_600_000;
