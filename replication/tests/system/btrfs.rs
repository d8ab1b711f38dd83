//! Snapshots on a real btrfs, in a file below the folder for temporary files.
//!
//! This needs root, loop devices and `mkfs.btrfs` (package btrfs-progs); elsewhere the tests say that they were
//! skipped.

use std::collections::BTreeMap;
use std::fs::{self, File, OpenOptions};
use std::os::unix::fs::{FileExt, MetadataExt, PermissionsExt, symlink};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use hedgerow_replication::SealedManifest;
use hedgerow_replication::btrfs::{
    BtrfsError, Changes, IMAGE_BYTES_MIN, Image, Snapshots, Support, changes, subvolume, support,
};
use hedgerow_replication::chunk::MemChunks;
use hedgerow_replication::restore::RestoreOptions;
use hedgerow_testkit::random_bytes;
use rustix::fs::{CWD, FallocateFlags, RenameFlags, fallocate, ioctl_ficlone, renameat_with};

use crate::common::{CHUNK, capture_options, ckpt, path};
use crate::disk::{Disk, open};

/// The kernel frees a loop device a moment after the last unmount.
fn is_free_soon(file: &Path) -> bool {
    (0..1_000).any(|_| {
        std::thread::sleep(Duration::from_millis(10));
        loops_of(file) == 0
    })
}

fn loops_of(file: &Path) -> usize {
    let file = fs::canonicalize(file).unwrap();
    let backing =
        |device: fs::DirEntry| fs::read_to_string(device.path().join("loop/backing_file"));
    let devices =
        fs::read_dir("/sys/block").unwrap().filter_map(|device| backing(device.unwrap()).ok());
    devices.filter(|backing| Path::new(backing.trim_end()) == file).count()
}

#[test]
fn an_image_is_found_again_and_leaves_nothing() {
    let Some(disk) = Disk::new() else { return };
    let (file, folder) = (disk.base.join("image"), disk.base.join("disk"));
    fs::write(disk.at("kept"), b"yes").unwrap();

    // A second `open` reuses the mounted image, as another process would.
    let again = open(&disk.base).unwrap();
    assert_eq!(loops_of(&file), 1);
    assert_eq!(fs::read(again.folder().join("kept")).unwrap(), b"yes");

    // An image that is not mounted is mounted again.
    Image::close(&file, &folder).unwrap();
    assert!(is_free_soon(&file));
    assert!(!folder.join("kept").exists());
    open(&disk.base).unwrap();
    assert_eq!(fs::read(folder.join("kept")).unwrap(), b"yes");

    // While a file is open, nothing is removed.
    let used = File::open(folder.join("kept")).unwrap();
    assert!(matches!(Image::remove(&file, &folder), Err(BtrfsError::InUse { .. })));
    drop(used);
    Image::remove(&file, &folder).unwrap();
    assert!(!file.exists() && !folder.exists());
    Image::remove(&file, &folder).unwrap();
}

#[test]
fn an_image_whose_file_was_deleted_by_hand_goes_too() {
    let Some(disk) = Disk::new() else { return };
    let (file, folder) = (disk.base.join("image"), disk.base.join("disk"));
    fs::write(folder.join("old"), b"yes").unwrap();
    fs::remove_file(&file).unwrap();
    open(&disk.base).unwrap();
    assert!(!folder.join("old").exists());
    fs::remove_file(&file).unwrap();
    Image::remove(&file, &folder).unwrap();
    assert!(!folder.exists());
}

#[test]
fn an_image_that_was_half_made_is_made_again() {
    let Some(disk) = Disk::new() else { return };
    let (file, folder) = (disk.base.join("image"), disk.base.join("disk"));
    Image::remove(&file, &folder).unwrap();
    fs::write(disk.base.join("image.new-1"), b"half").unwrap();
    open(&disk.base).unwrap();
    assert!(!disk.base.join("image.new-1").exists());
}

#[test]
fn an_image_grows_while_it_is_used() {
    let Some(disk) = Disk::new() else { return };
    let before = disk.image.capacity().unwrap();
    assert_eq!(before.total, IMAGE_BYTES_MIN);
    disk.image.ensure_free_space(0).unwrap();
    assert_eq!(disk.image.capacity().unwrap().total, before.total, "it has room");

    let busy = File::create(disk.at("busy")).unwrap();
    busy.write_all_at(&random_bytes(1, 50 << 20), 0).unwrap();
    busy.sync_all().unwrap();
    disk.image.ensure_free_space(0).unwrap();
    let after = disk.image.capacity().unwrap();
    assert_eq!(after.total, 256 << 20);
    disk.image.ensure_free_space(230 << 20).unwrap();
    let after = disk.image.capacity().unwrap();
    assert_eq!(after.total, 486 << 20);
    busy.write_all_at(&random_bytes(2, 50 << 20), 50 << 20).unwrap();
    busy.sync_all().unwrap();

    // Simulate a process that was killed after the file had grown.
    let file = OpenOptions::new().write(true).open(disk.base.join("image")).unwrap();
    fallocate(&file, FallocateFlags::empty(), 0, 500 << 20).unwrap();
    assert_eq!(open(&disk.base).unwrap().capacity().unwrap().total, 500 << 20);
}

#[test]
fn an_image_follows_the_free_space_of_its_disk() {
    // `Disk` only provides the mount namespace here. The disk of this test is an ext4 of 2 GiB.
    let Some(own) = Disk::new() else { return };
    let (file, disk) = (own.base.join("ext4"), own.base.join("outer"));
    File::create(&file).unwrap().set_len(2 << 30).unwrap();
    fs::create_dir(&disk).unwrap();
    let script = r#"PATH=$PATH:/usr/sbin; mkfs.ext4 -q -m 0 "$0" && mount -o loop "$0" "$1""#;
    assert!(
        Command::new("sh").args(["-c", script]).args([&file, &disk]).status().unwrap().success()
    );
    fs::remove_file(&file).unwrap();
    let free = || rustix::fs::statvfs(&disk).map(|it| it.f_bavail * it.f_frsize).unwrap();
    let allocate = |path: &Path, bytes| {
        fallocate(File::create(path).unwrap(), FallocateFlags::empty(), 0, bytes).unwrap();
    };

    let initial = free();
    let image = open(&disk).unwrap();
    image.follow_disk().unwrap();
    assert!((initial * 9 / 10..initial).contains(&image.capacity().unwrap().free));
    assert!(free() > initial * 8 / 10, "the image has taken little");
    allocate(&image.folder().join("video"), 1 << 30);
    image.follow_disk().unwrap();
    assert!(free() < initial - (1 << 30), "the promise is reserved on the disk");

    // Another program fills the disk. The service gets the usual error, and keeps what it wrote.
    allocate(&disk.join("other"), free() - (1 << 20));
    image.follow_disk().unwrap();
    let (log, block) =
        (File::create(image.folder().join("log")).unwrap(), random_bytes(1, 1 << 20));
    let failed = (0..1024).find_map(|at| Some((at, log.write_all_at(&block, at << 20).err()?)));
    let (written, error) = failed.unwrap();
    assert_eq!(error.kind(), std::io::ErrorKind::StorageFull);
    log.sync_all().unwrap();
    drop(log);
    Image::close(&disk.join("image"), image.folder()).unwrap();
    assert!(image.follow_disk().is_err(), "it is not mounted");
    let image = open(&disk).unwrap();
    let log = fs::read(image.folder().join("log")).unwrap();
    assert_eq!(log.chunks(1 << 20).take_while(|it| *it == block).count() as u64, written);
    assert!(image.capacity().unwrap().free < 16 << 20);

    fs::remove_file(disk.join("other")).unwrap();
    image.follow_disk().unwrap();
    assert!(image.capacity().unwrap().free > 128 << 20);
    Image::remove(&disk.join("image"), image.folder()).unwrap();
    rustix::mount::unmount(&disk, rustix::mount::UnmountFlags::DETACH).unwrap();
    fs::remove_dir(&disk).unwrap();
}

#[test]
fn a_full_disk_refuses_an_image() {
    let Some(disk) = Disk::new() else { return };
    let error = disk.image.grow(1 << 50).unwrap_err();
    assert!(matches!(error, BtrfsError::DiskFull { .. }), "{error}");
    assert_eq!(disk.image.capacity().unwrap().total, IMAGE_BYTES_MIN);
}

#[test]
fn a_snapshot_stays_what_it_was() {
    let Some(disk) = Disk::new() else { return };
    let (live, old, copy) = (disk.at("live"), disk.at("1"), disk.at("copy"));
    assert_eq!(support(disk.image.folder()).unwrap(), Support::Native);
    subvolume::create(&live).unwrap();
    fs::write(live.join("orders"), b"one").unwrap();
    subvolume::snapshot(&live, &old).unwrap();
    fs::write(live.join("orders"), b"two").unwrap();
    subvolume::writable(&old, &copy).unwrap();
    assert_eq!(fs::read(old.join("orders")).unwrap(), b"one");
    assert!(fs::write(old.join("orders"), b"three").is_err());
    fs::write(copy.join("orders"), b"four").unwrap();

    fs::create_dir(disk.at("folder")).unwrap();
    assert_eq!(
        subvolume::list(disk.image.folder()).unwrap(),
        [old.clone(), copy.clone(), live.clone()]
    );
    assert!(subvolume::delete(&disk.at("folder")).is_err());
    for path in [&live, &old, &copy, &copy] {
        subvolume::delete(path).unwrap();
    }
    assert!(subvolume::list(disk.image.folder()).unwrap().is_empty());
}

#[test]
fn it_is_known_whether_anything_was_written() {
    let Some(disk) = Disk::new() else { return };
    let live = disk.at("live");
    subvolume::create(&live).unwrap();
    let changed_in = || {
        subvolume::sync(&live).unwrap();
        subvolume::changed_in(&live).unwrap()
    };
    fs::write(live.join("orders"), b"one").unwrap();
    let first = changed_in();
    subvolume::snapshot(&live, &disk.at("1")).unwrap();
    fs::read(live.join("orders")).unwrap();
    fs::write(disk.at("elsewhere"), b"new").unwrap();
    subvolume::delete(&disk.at("1")).unwrap();
    assert_eq!(changed_in(), first);
    fs::write(live.join("orders"), b"two").unwrap();
    assert!(changed_in() > first);
}

#[test]
fn changes_are_named_exactly() {
    let Some(disk) = Disk::new() else { return };
    let (live, old, new) = (disk.at("live"), disk.at("1"), disk.at("2"));
    subvolume::create(&live).unwrap();
    fs::create_dir_all(live.join("a/b")).unwrap();
    for name in ["a/b/kept", "a/b/big", "dead", "moved", "mode"] {
        fs::write(live.join(name), random_bytes(1, 1 << 20)).unwrap();
    }
    subvolume::snapshot(&live, &old).unwrap();
    let big = OpenOptions::new().write(true).open(live.join("a/b/big")).unwrap();
    big.write_all_at(b"new", 300_000).unwrap();
    fs::remove_file(live.join("dead")).unwrap();
    fs::rename(live.join("moved"), live.join("a/there")).unwrap();
    fs::rename(live.join("a/b"), live.join("c")).unwrap();
    fs::set_permissions(live.join("mode"), fs::Permissions::from_mode(0o600)).unwrap();
    subvolume::snapshot(&live, &new).unwrap();

    let found = changes(&old, &new).unwrap();
    let was = |name: &str| Some(path(name));
    let entries = [
        ("a", was("a")),
        ("a/there", was("moved")),
        ("c", was("a/b")),
        ("c/big", was("a/b/big")),
        ("mode", was("mode")),
    ];
    assert_eq!(found.entries, entries.map(|(name, was)| (path(name), was)).into());
    assert_eq!(found.gone, ["a/b", "a/b/big", "dead", "moved"].map(path).into());
    let block = 299_008..303_104;
    let written = (big.metadata().unwrap().ino(), vec![block]);
    assert_eq!(found.written, [written].into());

    subvolume::snapshot(&live, &disk.at("3")).unwrap();
    assert!(changes(&new, &disk.at("3")).unwrap().is_empty());
    assert!(changes(&old, &live).is_err(), "a folder that changes cannot be compared");
}

#[test]
fn only_what_was_written_is_read_and_copied() {
    let Some(disk) = Disk::new() else { return };
    let [active, standby] = snapshots_in(disk.image.folder());
    active.begin_empty().unwrap();
    let big = File::create(active.live().join("big")).unwrap();
    big.write_all_at(&random_bytes(1, 10 << 20), 0).unwrap();
    let mut chunks = MemChunks::default();
    let mut capture = |seq, before: Option<&SealedManifest>| {
        let options = capture_options(seq);
        active.take(options.ckpt).unwrap();
        let (state, report) = active.read(&options, before, &mut chunks).unwrap();
        standby.put(before, &state, &chunks, RestoreOptions::default()).unwrap();
        (state, report.read_bytes)
    };
    let (first, all) = capture(1, None);
    assert_eq!(all, 10 << 20);
    big.write_all_at(b"new", 5 << 20).unwrap();
    let (_, read) = capture(2, Some(&first));
    assert_eq!(read, CHUNK as u64);
    let copied = changes(&disk.at("b/1.1"), &disk.at("b/1.2")).unwrap().written;
    let copied: Vec<_> = copied.into_values().flatten().collect();
    let chunk = 5 << 20..(5 << 20) + CHUNK as u64;
    assert_eq!(copied, [chunk]);

    standby.begin_from(ckpt(2)).unwrap();
    assert_eq!(fs::read(standby.live().join("big")).unwrap()[5 << 20..][..3], *b"new");
    standby.keep(&[ckpt(2)]).unwrap();
    assert_eq!(standby.states().unwrap(), [ckpt(2)]);
}

/// The environment variable that makes this test binary simulate a board in the given folder.
const BOARD: &str = "HEDGEROW_TEST_BOARD";

/// The child process: a simulated board that repeats all snapshot operations until it is killed.
#[test]
fn board() {
    let Some(base) = std::env::var_os(BOARD) else { return };
    let base = Path::new(&base);
    let (mut chunks, mut last) = (MemChunks::default(), None::<SealedManifest>);
    let [active, standby] = snapshots_in(open(base).unwrap().folder());
    let newest = active.states().unwrap().last().map_or(0, |state| state.seq);
    for seq in newest + 1..u64::MAX {
        if seq % 11 == 0 {
            Image::remove(&base.join("image"), &base.join("disk")).unwrap();
            last = None;
        } else if seq % 5 == 0 {
            Image::close(&base.join("image"), &base.join("disk")).unwrap();
        }
        snapshots_in(open(base).unwrap().folder());
        active.begin_empty().unwrap();
        for name in ["one", "two"] {
            fs::write(active.live().join(name), seq.to_string()).unwrap();
        }
        active.take(ckpt(seq)).unwrap();
        let state = active.read(&capture_options(seq), last.as_ref(), &mut chunks).unwrap().0;
        standby.put(last.as_ref(), &state, &chunks, RestoreOptions::default()).unwrap();
        active.begin_from(ckpt(seq)).unwrap();
        let kept = [ckpt(seq), ckpt(seq - 1)];
        for snapshots in [&active, &standby] {
            snapshots.keep(&kept).unwrap();
        }
        last = Some(state);
    }
}

fn snapshots_in(disk: &Path) -> [Snapshots; 2] {
    ["a", "b"].map(|board| {
        fs::create_dir_all(disk.join(board)).unwrap();
        Snapshots::open(&disk.join(board)).unwrap()
    })
}

#[test]
fn a_board_that_is_killed_leaves_only_whole_states() {
    let Some(disk) = Disk::new() else { return };
    let mut found = 0;
    for round in 0..60 {
        let mut board = Command::new(std::env::current_exe().unwrap())
            .args(["--exact", "btrfs::board", "--nocapture"])
            .env(BOARD, &disk.base)
            .stdout(Stdio::null())
            .spawn()
            .unwrap();
        std::thread::sleep(Duration::from_millis(50 + round * 37 % 200));
        assert!(board.try_wait().unwrap().is_none(), "round {round}: it ended by itself");
        board.kill().unwrap();
        board.wait().unwrap();

        let image = open(&disk.base).unwrap();
        assert_eq!(loops_of(&disk.base.join("image")), 1, "round {round}");
        for (board, snapshots) in ["a", "b"].iter().zip(snapshots_in(image.folder())) {
            let states = snapshots.states().unwrap();
            let folder = image.folder().join(board);
            let live = usize::from(snapshots.live().is_dir());
            assert_eq!(fs::read_dir(&folder).unwrap().count(), states.len() + live);
            for state in &states {
                let read = |name| fs::read_to_string(folder.join(state.to_string()).join(name));
                assert_eq!(read("one").unwrap(), state.seq.to_string(), "round {round}");
                assert_eq!(read("two").unwrap(), state.seq.to_string(), "round {round}");
            }
            assert!(*board == "b" || states.is_empty() || live == 1, "round {round}");
            found += states.len();
        }
    }
    assert!(found > 60, "the boards had no time to do anything");
}

/// Makes random file calls. Everything that `changes` does not list must be equal in both snapshots.
#[test]
fn nothing_changes_without_being_named() {
    let Some(disk) = Disk::new() else { return };
    let live = disk.at("live");
    subvolume::create(&live).unwrap();
    let mut old = disk.at("0");
    subvolume::snapshot(&live, &old).unwrap();
    for round in 1..=60_u64 {
        for call in random_bytes(round, 4 * 25).chunks(4) {
            // Many random calls fail, for example because the file does not exist.
            _ = random_call(&live, call);
        }
        let new = disk.at(&round.to_string());
        subvolume::snapshot(&live, &new).unwrap();
        let found = changes(&old, &new).unwrap();
        compare(&old, &new, &found, round);
        subvolume::delete(&old).unwrap();
        old = new;
    }
}

fn random_call(live: &Path, random: &[u8]) -> std::io::Result<()> {
    let names =
        ["a", "b", "c", "d", "a/x", "a/y", "b/x", "b/a", "a/x/z", "b/x/z", "c/q", "a/x/z/w"];
    let pick = |byte: u8| live.join(names[usize::from(byte) % names.len()]);
    let (one, two, at) = (pick(random[1]), pick(random[2]), u64::from(random[3]) * 3000);
    let write = || OpenOptions::new().write(true).create(true).truncate(false).open(&one);
    match random[0] % 14 {
        0 | 1 => fs::create_dir(&one),
        2 | 3 => write()?.write_all_at(&random_bytes(at, 5000), at),
        4 => write()?.write_all_at(&random_bytes(at, 10), at),
        5 => write()?.set_len(at),
        6 => {
            let flags = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
            Ok(fallocate(write()?, flags, at, 20_000)?)
        }
        7 | 8 => fs::rename(&one, &two),
        9 => Ok(renameat_with(CWD, &one, CWD, &two, RenameFlags::EXCHANGE)?),
        10 => fs::hard_link(&one, &two),
        11 => fs::remove_file(&one).or_else(|_| fs::remove_dir(&one)),
        12 => Ok(ioctl_ficlone(write()?, File::open(&two)?)?),
        _ if at % 2 == 0 => symlink("a", &one),
        _ => {
            fs::set_permissions(&one, fs::Permissions::from_mode(0o700 + u32::from(random[3] % 8)))
        }
    }
}

/// Everything in a snapshot, by name.
fn tree(root: &Path) -> BTreeMap<String, fs::Metadata> {
    let (mut found, mut folders) = (BTreeMap::new(), vec![root.to_owned()]);
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(folder).unwrap() {
            let full_path = entry.unwrap().path();
            let meta = fs::symlink_metadata(&full_path).unwrap();
            let name = full_path.strip_prefix(root).unwrap().to_str().unwrap().to_owned();
            if meta.is_dir() {
                folders.push(full_path);
            }
            found.insert(name, meta);
        }
    }
    found
}

fn compare(old: &Path, new: &Path, found: &Changes, round: u64) {
    let (before, after) = (tree(old), tree(new));
    let ancestors = |name: &str| {
        let ends = name.match_indices('/').map(|(at, _)| at).chain([name.len()]);
        ends.map(|end| path(&name[..end])).collect::<Vec<_>>()
    };
    for name in before.keys().filter(|name| !after.contains_key(*name)) {
        let moved = |name| found.entries.get(name).is_some_and(|was| was.as_ref() != Some(name));
        let reported = ancestors(name).iter().any(|name| found.gone.contains(name) || moved(name));
        assert!(reported, "round {round}: {name} is gone, {found:?}");
    }
    assert!(found.gone.iter().all(|name| !after.contains_key(&name.to_string())), "{found:?}");
    let by_number: BTreeMap<u64, &String> =
        before.iter().map(|(name, meta)| (meta.ino(), name)).collect();
    for (name, meta) in &after {
        let same = before.get(name).is_some_and(|old| {
            let all =
                |meta: &fs::Metadata| (meta.ino(), meta.mode(), meta.size(), meta.mtime_nsec());
            all(old) == all(meta)
        });
        // Changes of a file with several names are listed under one of them.
        let reported = ancestors(name).iter().any(|name| found.entries.contains_key(name));
        assert!(
            same || reported || meta.nlink() > 1,
            "round {round}: {name} has changed, {found:?}"
        );
        if !meta.is_file() {
            continue;
        }
        let written = found.written.get(&meta.ino()).map_or(&[][..], Vec::as_slice);
        let content = fs::read(new.join(name)).unwrap();
        let former = match by_number.get(&meta.ino()) {
            Some(former) if before[*former].is_file() => fs::read(old.join(former)).unwrap(),
            _ => {
                let entire_file = 0..u64::MAX;
                assert_eq!(written, [entire_file], "round {round}: {name} is new");
                continue;
            }
        };
        let len = content.len().max(former.len());
        let [mut content, mut former] = [content, former];
        for content in [&mut content, &mut former] {
            content.resize(len, 0);
            for range in written {
                let [start, end] =
                    [range.start, range.end].map(|at| len.min(usize::try_from(at).unwrap()));
                content[start..end].fill(0);
            }
        }
        assert!(content == former, "round {round}: {name} has changed outside of {written:?}");
    }
}
