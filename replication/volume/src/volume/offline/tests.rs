use std::fs;
use std::os::unix::fs::MetadataExt;

use hedgerow_replication::log::{Change, Writer};
use hedgerow_replication::restore::RestoreOptions;
use hedgerow_replication::vfs::{MemVfs, OsVfs};

use super::*;
use crate::fold::tests::real::scratch;
use crate::fs::OsFs;
use crate::guard::Guard;
use crate::scan::Scan;
use crate::volume::Volume;

#[test]
fn a_state_and_its_log_are_read_after_guarded_changes_that_no_commit_has() {
    let (top, id) = (scratch(), CkptId { epoch: 1, seq: 1 });
    let [index, limbo, saved, live, log] =
        ["index", "limbo", "guard", "live", "log"].map(|name| top.path().join(name));
    for folder in [&limbo, &saved, &live.join("d")] {
        fs::create_dir_all(folder).unwrap();
    }
    let names = ["changed", "removed", "d/moved", "edited"];
    names.iter().for_each(|name| fs::write(live.join(name), name).unwrap());
    let database = hedgerow_testkit::random_bytes(1, 2 * EXTENT as usize);
    fs::write(live.join("database"), &database).unwrap();
    let disk = OsFs::open(&live, &limbo, RestoreOptions::default()).unwrap();
    let mut volume = Volume::open(Arc::new(OsVfs::new(&index).unwrap()), Arc::new(disk)).unwrap();
    volume.rescan(&Scan::default()).unwrap();
    volume.keep(id).unwrap();

    let (mut guard, inode) =
        (Guard::start(saved.clone()), |name| live.join(name).metadata().unwrap().ino());
    guard.before_change(File::open(live.join("changed")).unwrap(), inode("changed"), 7, 0..7);
    fs::write(live.join("changed"), "CHANGED").unwrap();
    // The first record has one chunk, and the second one has the rest of its extent.
    let file = File::options().read(true).write(true).open(live.join("database")).unwrap();
    for at in [EXTENT + CHUNK, EXTENT] {
        guard.before_change(&file, inode("database"), 2 * EXTENT, at..at + 1);
        file.write_all_at(&[!database[at as usize]], at).unwrap();
    }
    guard.before_removal(File::open(&live).unwrap(), b"removed", inode("removed"));
    fs::remove_file(live.join("removed")).unwrap();
    fs::rename(live.join("d"), live.join("e")).unwrap();
    fs::write(live.join("edited"), "EDITED").unwrap();
    let mut writer = Writer::new(&log).unwrap();
    writer.cut(id);
    writer.append(&Change::Write {
        path: b"changed",
        inode: 0,
        offset: 0,
        bytes: b"CH",
        mtime_ns: 0,
    });
    writer.flush();

    let mut offline = Offline::open(&index, &limbo, &saved, Folder::open(&live).ok()).unwrap();
    let state = offline.kept()[&id].clone();
    let slot = |name: &str| Slot::new(state.resolve(name.as_bytes()).unwrap().unwrap(), 0);
    for name in &names[..3] {
        assert_eq!(offline.read(&state, slot(name)).unwrap(), name.as_bytes());
    }
    for (index, bytes) in (0..).zip(database.chunks(CHUNK as usize)) {
        assert!(offline.read(&state, Slot { index, ..slot("database") }).unwrap() == bytes);
    }
    assert!(matches!(offline.read(&state, slot("edited")), Err(Error::Damaged(_))));
    let newer = offline.with_tail(id, &log, Arc::new(MemVfs::new(0))).unwrap();
    assert_eq!(offline.read(&newer, slot("changed")).unwrap(), b"CHanged");
    assert_eq!(offline.read(&newer, slot("d/moved")).unwrap(), b"d/moved");
}
