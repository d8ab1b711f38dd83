//! A kept state of the backing folder stays readable, whatever the service does.

use std::ffi::CStr;
use std::io::ErrorKind;
use std::os::unix::fs::{DirEntryExt, FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, thread};

use hedgerow_replication::CkptId;
use hedgerow_replication::restore::RestoreOptions;
use hedgerow_replication::vfs::OsVfs;
use hedgerow_volume::fs::OsFs;
use hedgerow_volume::guard::trial;
use hedgerow_volume::scan::Scan;
use hedgerow_volume::state::View;
use hedgerow_volume::volume::{Slot, Volume};
use rustix::fs::{AtFlags, CWD, FallocateFlags};
use rustix::mount::{MountFlags, UnmountFlags};

use crate::harness::{Fixture, Served, assert_blocked, eventually, map, open};

#[test]
fn a_kept_state_survives_each_change_and_gives_way_on_a_full_disk() {
    let Some((served, mut volume, top)) = on_small_disk(c"size=32m") else { return };
    let (control, file) = (&served.control, |name| open(served.path(name)).unwrap());
    let guard = top.join(hedgerow_volume::guard::FOLDER);
    let capture = |volume: &mut Volume, seq| capture(&served, &guard, volume, seq);
    let names =
        ["written", "mapped", "cut", "hole", "removed", "replaced", "moved", "linked", "shared"];
    names.iter().for_each(|name| fs::write(served.path(name), name.repeat(9999)).unwrap());
    let outside = top.join("outside");
    rustix::fs::linkat(served.backing(), "shared", CWD, &outside, AtFlags::empty()).unwrap();
    capture(&mut volume, 2);
    assert!(control.is_guarding().unwrap());

    file("written").write_all_at(b"!", 7).unwrap();
    map(&file("mapped"))[7] = b'!';
    fs::write(served.path("cut"), "!").unwrap();
    let hole = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
    rustix::fs::fallocate(file("hole"), hole, 0, 8192).unwrap();
    let removed = ["removed", "replaced", "linked"].map(file);
    fs::rename(served.path("moved"), served.path("replaced")).unwrap();
    fs::hard_link(served.path("linked"), served.path("link")).unwrap();
    ["removed", "linked", "link"].iter().for_each(|it| fs::remove_file(served.path(it)).unwrap());
    fs::remove_file(served.path("shared")).unwrap();
    fs::write(outside, "!").unwrap();
    for file in removed {
        file.write_all_at(b"!", 7).unwrap();
        assert_eq!(file.metadata().unwrap().nlink(), 0);
    }
    assert_eq!(capture(&mut volume, 3), []);
    let state = &volume.kept()[&id(2)];
    for name in names {
        let number = state.resolve(name.as_bytes()).unwrap().unwrap();
        let chunks = (0..6).flat_map(|index| volume.read(state, Slot::new(number, index)).unwrap());
        assert!(chunks.eq(name.repeat(9999).into_bytes()), "{name}");
    }

    fs::write(top.join("filler"), vec![1; 32 << 20]).unwrap_err();
    volume.drop_states(&[id(2)]).unwrap();
    file("replaced").write_all_at(b"!", 7).unwrap();
    assert_eq!(volume.hot_list(&guard).unwrap(), None);
    assert_eq!(capture(&mut volume, 4), [id(3)]);
    rustix::mount::unmount(&top, UnmountFlags::DETACH).unwrap();
}

#[test]
fn a_state_that_is_cut_during_a_long_truncation_keeps_the_whole_file() {
    let Some((served, mut volume, top)) = on_small_disk(c"size=64m") else { return };
    let (file, guard) =
        (open(served.path("log")).unwrap(), top.join(hedgerow_volume::guard::FOLDER));
    let bytes: Vec<u8> = (0..1_000_000_u32).flat_map(u32::to_le_bytes).collect();
    file.write_all_at(&bytes[..3_000_000], 0).unwrap();
    capture(&served, &guard, &mut volume, 2);
    file.write_all_at(&bytes[3_000_000..], 3_000_000).unwrap();

    // The first slice waits for the hold, and so comes after the cut.
    served.control.hold().unwrap();
    let truncation = [thread::spawn(move || file.set_len(0).unwrap())];
    assert_blocked(&truncation);
    volume.track(&Scan::default(), Some(&guard)).unwrap();
    served.cut(id(3));
    volume.settle(&[], Some(id(3))).unwrap();
    eventually(|| truncation[0].is_finished());

    assert_eq!(capture(&served, &guard, &mut volume, 4), []);
    let state = &volume.kept()[&id(3)];
    let number = state.resolve(b"log").unwrap().unwrap();
    let read = |index| volume.read(state, Slot::new(number, index)).unwrap();
    assert!((0..bytes.len().div_ceil(16 << 10) as u64).flat_map(read).eq(bytes));
    rustix::mount::unmount(&top, UnmountFlags::DETACH).unwrap();
}

#[test]
fn emptying_a_large_file_copies_nothing_and_keeps_its_handles() {
    let Some((served, mut volume, top)) = on_small_disk(c"size=64m") else { return };
    let (path, guard) = (served.path("log"), top.join(hedgerow_volume::guard::FOLDER));
    let (writer, reader) = (open(&path).unwrap(), fs::File::open(&path).unwrap());
    std::os::unix::fs::chown(&path, Some(472), Some(473)).unwrap();
    let identity =
        || fs::metadata(&path).map(|it| (it.ino(), it.mode(), it.uid(), it.gid(), it.nlink()));
    let free_mib =
        |path: &Path| rustix::fs::statvfs(path).map(|it| (it.f_bavail * it.f_frsize) >> 20);
    let before = identity().unwrap();

    for seq in [2, 4] {
        let old = distinct_bytes(seq as u8, 10);
        writer.write_all_at(&old, 0).unwrap();
        assert_eq!(capture(&served, &guard, &mut volume, seq), []);
        let free = free_mib(&top).unwrap();

        fs::write(&path, "new").unwrap();
        writer.write_all_at(b"er", 3).unwrap();
        assert!(free_mib(&top).unwrap() + 2 > free, "the old bytes were copied");
        assert_eq!(identity().unwrap(), before);
        assert_eq!(reader.metadata().unwrap().len(), 5);
        assert_eq!(fs::read(&path).unwrap(), b"newer");
        let listed = fs::read_dir(served.path("")).unwrap().map(|entry| entry.unwrap().ino());
        assert_eq!(Vec::from_iter(listed), [before.0]);

        assert_eq!(capture(&served, &guard, &mut volume, seq + 1), []);
        for (seq, bytes) in [(seq, &old[..]), (seq + 1, b"newer")] {
            assert_kept(&volume, seq, b"log", bytes);
        }
    }
    rustix::mount::unmount(&top, UnmountFlags::DETACH).unwrap();
}

#[test]
fn a_trial_is_refused_each_change_that_would_cost_the_old_data() {
    let changes: [fn(&Path) -> std::io::Result<()>; 3] = [
        |path| open(path)?.write_all_at(&distinct_bytes(2, 24), 0),
        |path| open(path)?.set_len(1),
        |path| fs::remove_file(path).and_then(|()| fs::write(path, distinct_bytes(2, 44))),
    ];
    for change in changes {
        let prepare =
            |guard: &Path| fs::create_dir_all(guard).and_then(|()| trial::begin(guard)).unwrap();
        let Some((served, mut volume, top)) = on_prepared_disk(c"size=64m", prepare) else {
            return;
        };
        let (guard, old) = (top.join(hedgerow_volume::guard::FOLDER), distinct_bytes(1, 24));
        fs::write(served.path("db"), &old).unwrap();
        capture(&served, &guard, &mut volume, 2);

        assert_eq!(change(&served.path("db")).unwrap_err().kind(), ErrorKind::StorageFull);
        assert!(trial::is_out_of_space(&guard));

        // Another program takes the reserve for a while.
        fs::write(top.join("filler"), vec![1; 64 << 20]).unwrap_err();
        let _ = volume.ingest(&guard);
        fs::remove_file(top.join("filler")).unwrap();

        assert_eq!(capture(&served, &guard, &mut volume, 3), []);
        assert_kept(&volume, 2, b"db", &old);

        trial::end(&guard).unwrap();
        fs::write(served.path("db"), "the present data comes first again").unwrap();
        rustix::mount::unmount(&top, UnmountFlags::DETACH).unwrap();
    }
}

/// Asserts that the file `name` has these bytes in the kept state `seq`.
#[track_caller]
fn assert_kept(volume: &Volume, seq: u64, name: &[u8], bytes: &[u8]) {
    let state = &volume.kept()[&id(seq)];
    let number = state.resolve(name).unwrap().unwrap();
    for (index, chunk) in (0..).zip(bytes.chunks(16 << 10)) {
        assert!(volume.read(state, Slot::new(number, index)).unwrap() == chunk);
    }
}

/// Content in which no two chunks are equal.
fn distinct_bytes(seed: u8, mib: usize) -> Vec<u8> {
    let mut bytes = vec![seed; mib << 20];
    for (index, page) in (0_u32..).zip(bytes.chunks_mut(4096)) {
        page[..4].copy_from_slice(&index.to_le_bytes());
    }
    bytes
}

/// A server and its volume on a new disk in memory. Also returns the top folder of that disk.
fn on_small_disk(options: &CStr) -> Option<(Served, Volume, PathBuf)> {
    let (served, volume, top) = on_prepared_disk(options, |_| {})?;
    assert!(served.control.can_guard().unwrap() && !served.control.is_guarding().unwrap());
    Some((served, volume, top))
}

/// `prepare` gets the path of the guard before the server starts.
fn on_prepared_disk(options: &CStr, prepare: fn(&Path)) -> Option<(Served, Volume, PathBuf)> {
    let mut fixture = Fixture::new()?;
    let top = fixture.folder.path().canonicalize().unwrap();
    rustix::mount::mount("tmpfs", &top, "tmpfs", MountFlags::empty(), options).unwrap();
    // No standby follows, so a large write must not wait for one.
    fixture.settings.waits = false;
    fixture.settings.log = top.join(".log/segments");
    ["state", ".log"].iter().for_each(|name| fs::create_dir(top.join(name)).unwrap());
    prepare(&top.join(hedgerow_volume::guard::FOLDER));
    let served = fixture.serve();
    fs::create_dir_all(top.join(hedgerow_volume::guard::FOLDER)).unwrap();
    let disk = OsFs::beneath(served.backing(), &top, RestoreOptions::default()).unwrap();
    let index = OsVfs::new(top.join("index")).unwrap();
    Some((served, Volume::open(Arc::new(index), Arc::new(disk)).unwrap(), top))
}

fn id(seq: u64) -> CkptId {
    CkptId { epoch: 1, seq }
}

/// Returns the states that are lost.
fn capture(served: &Served, guard: &Path, volume: &mut Volume, seq: u64) -> Vec<CkptId> {
    served.control.flush().unwrap();
    served.control.hold().unwrap();
    volume.track(&Scan::default(), Some(guard)).unwrap();
    served.cut(id(seq));
    volume.settle(&[], Some(id(seq))).unwrap()
}
