//! A kept state of the backing folder stays readable, whatever the service does.

use std::os::unix::fs::{FileExt, MetadataExt};
use std::sync::Arc;
use std::{fs, thread};

use hedgerow_replication::CkptId;
use hedgerow_replication::restore::RestoreOptions;
use hedgerow_replication::vfs::OsVfs;
use hedgerow_volume::fs::OsFs;
use hedgerow_volume::scan::Scan;
use hedgerow_volume::state::View;
use hedgerow_volume::volume::{Slot, Volume};
use rustix::fs::{AtFlags, CWD, FallocateFlags};
use rustix::mount::{MountFlags, UnmountFlags};

use crate::harness::{Fixture, assert_blocked, eventually, map, open};

#[test]
fn a_kept_state_survives_each_change_and_gives_way_on_a_full_disk() {
    let Some(mut fixture) = Fixture::new() else { return };
    let top = fixture.folder.path().canonicalize().unwrap();
    rustix::mount::mount("tmpfs", &top, "tmpfs", MountFlags::empty(), c"size=64m").unwrap();
    fixture.settings.log = top.join(".log/segments");
    fixture.settings.waits = false;
    ["state", ".log"].iter().for_each(|name| fs::create_dir(top.join(name)).unwrap());
    let (served, guard) = (fixture.serve(), top.join(hedgerow_volume::guard::FOLDER));
    let (control, file) = (&served.control, |name| open(served.path(name)).unwrap());
    assert!(control.can_guard().unwrap() && !control.is_guarding().unwrap());
    fs::create_dir_all(&guard).unwrap();
    let disk = OsFs::beneath(served.backing(), &top, RestoreOptions::default()).unwrap();
    let index = OsVfs::new(top.join("index")).unwrap();
    let mut volume = Volume::open(Arc::new(index), Arc::new(disk)).unwrap();
    let id = |seq| CkptId { epoch: 1, seq };
    let capture = |volume: &mut Volume, seq| {
        control.flush().unwrap();
        control.hold().unwrap();
        volume.track(&Scan::default(), Some(&guard)).unwrap();
        served.cut(id(seq));
        volume.settle(&[], Some(id(seq))).unwrap()
    };
    let names =
        ["written", "mapped", "cut", "hole", "removed", "replaced", "moved", "linked", "shared"];
    names.iter().for_each(|name| fs::write(served.path(name), name.repeat(9999)).unwrap());
    // The guard saves the end of this file in several slices.
    let long: Vec<u8> = (0..5_000_000_u32).map(|it| (it / 999) as u8).collect();
    fs::write(served.path("long"), &long).unwrap();
    let outside = top.join("outside");
    rustix::fs::linkat(served.backing(), "shared", CWD, &outside, AtFlags::empty()).unwrap();
    capture(&mut volume, 2);
    assert!(control.is_guarding().unwrap());

    file("written").write_all_at(b"!", 7).unwrap();
    map(&file("mapped"))[7] = b'!';
    fs::write(served.path("cut"), "!").unwrap();
    file("long").set_len(70_000).unwrap();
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
    let small = names.map(|name| (name, name.repeat(9999).into_bytes()));
    for (name, bytes) in small.into_iter().chain([("long", long)]) {
        let number = state.resolve(name.as_bytes()).unwrap().unwrap();
        let read = |index| volume.read(state, Slot::new(number, index)).unwrap();
        assert!((0..bytes.len().div_ceil(16 << 10) as u64).flat_map(read).eq(bytes), "{name}");
    }

    // A cut comes between the beginning of a truncation and its first slice. The file has grown since the cut before.
    volume.drop_states(&[id(2)]).unwrap();
    let grown: Vec<u8> = (0..4_000_000_u32).map(|it| (it / 777) as u8).collect();
    file("long").write_all_at(&grown[..3_000_000], 0).unwrap();
    capture(&mut volume, 4);
    let long = file("long");
    long.write_all_at(&grown[3_000_000..], 3_000_000).unwrap();
    control.hold().unwrap();
    let truncation = [thread::spawn(move || long.set_len(0).unwrap())];
    assert_blocked(&truncation);
    volume.track(&Scan::default(), Some(&guard)).unwrap();
    served.cut(id(5));
    volume.settle(&[], Some(id(5))).unwrap();
    eventually(|| truncation[0].is_finished());
    assert_eq!(capture(&mut volume, 6), []);
    volume.drop_states(&[id(3), id(4), id(5)]).unwrap();

    fs::write(top.join("filler"), vec![1; 64 << 20]).unwrap_err();
    file("replaced").write_all_at(b"!", 7).unwrap();
    assert_eq!(volume.hot_list(&guard).unwrap(), None);
    assert_eq!(capture(&mut volume, 7), [id(6)]);
    rustix::mount::unmount(&top, UnmountFlags::DETACH).unwrap();
}
