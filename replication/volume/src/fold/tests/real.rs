//! The fold on a real folder.

use std::path::Path;

use hedgerow_replication::restore::RestoreOptions;
use rustix::fs::{CWD, FileType, Mode, XattrFlags};
use rustix::process::{getegid, geteuid};

use super::*;
use crate::fs::OsFs;

/// In memory if possible: `syncfs` would wait for the data of all other tests.
pub(crate) fn scratch() -> tempfile::TempDir {
    let has_xattrs = |it: &tempfile::TempDir| {
        rustix::fs::setxattr(it.path(), "user.a", b"", XattrFlags::empty()).is_ok()
    };
    let in_memory = tempfile::tempdir_in("/dev/shm").ok().filter(has_xattrs);
    in_memory.unwrap_or_else(|| tempfile::tempdir().unwrap())
}

fn board(seed: u64, top: &Path) -> Board {
    let [live, limbo] = ["live", "limbo"].map(|name| top.join(name));
    for folder in [&live, &limbo] {
        std::fs::create_dir(folder).unwrap();
    }
    // New entries inherit this, and must lose it again.
    rustix::fs::setxattr(&limbo, "system.posix_acl_default", &acl(), XattrFlags::empty()).unwrap();
    let fs = OsFs::open(&live, &limbo, RestoreOptions::default()).unwrap();
    let mut board = Board::new(seed, Some(Arc::new(fs)));
    board.source.edits.owner =
        (!geteuid().is_root()).then(|| (geteuid().as_raw(), getegid().as_raw()));
    board
}

/// Mode 555, and the same rights for user 7.
fn acl() -> Vec<u8> {
    let entries = [(1, !0), (2, 7), (4, !0), (16, !0), (32, !0)];
    let words = entries.into_iter().flat_map(|(tag, user)| [5 << 16 | tag, user]);
    [2].into_iter().chain(words).flat_map(u32::to_le_bytes).collect()
}

#[test]
fn random_histories_give_the_same_folder() {
    for seed in 0..2 {
        let top = scratch();
        histories::run(&mut board(seed, top.path()), 20);
    }
}

#[test]
fn read_only_entries_change_and_keep_their_attributes() {
    let top = scratch();
    let mut board = board(0, top.path());
    let empty = board.head();
    let stamp = Stamp { mode: 0o555, ..empty.node(ROOT).unwrap().unwrap().stamp };
    let first = board.edited(&empty, |it| {
        let folder = it.create(&it.locate(b"d")?, Kind::Folder, stamp)?;
        it.set_xattr(folder, b"system.posix_acl_default", Some(&acl()))?;
        let file = it.create(&it.locate(b"d/f")?, Kind::File, Stamp { mode: 0o6555, ..stamp })?;
        it.set_xattr(file, b"system.posix_acl_access", Some(&acl()))?;
        if geteuid().is_root() {
            let capability = [0x0200_0001, 1 << 10, 0, 0, 0].map(u32::to_le_bytes).concat();
            it.set_xattr(file, b"security.capability", Some(&capability))?;
        }
        it.set_xattr(file, b"user.a", Some(b"x"))
    });
    let first = board.with_file(&first, "d/f", "ab");
    board.fold(&first).unwrap();
    board.check();

    let (file, pipe) = (top.path().join("live/d/f"), top.path().join("live/e"));
    let is_marked = rustix::fs::setxattr(&file, "trusted.board", b"", XattrFlags::empty()).is_ok();
    rustix::fs::mknodat(CWD, pipe, FileType::Fifo, Mode::RWXU, 0).unwrap();
    let second = board.with_file(&first, "d/f", "x cd");
    let second = board.with_file(&second, "d/new", "e");
    let second = board.edited(&second, |it| it.rename(&it.locate(b"d")?, &it.locate(b"e")?));
    let refused =
        board.edited(&second, |it| it.set_xattr(ROOT, b"system.posix_acl_access", Some(b"?")));
    assert!(board.fold(&refused).unwrap_err().to_string().contains("this disk refuses"));
    board.volume.fetch(&second, &board.source, &|| false).unwrap();
    board.volume.abort().unwrap();
    board.check_entry(
        first.resolve(b"d").unwrap().unwrap(),
        &Spot::live("d"),
        &mut BTreeMap::new(),
    );
    for state in [&second, &first] {
        board.fold(state).unwrap();
        board.check();
    }
    assert_eq!(rustix::fs::getxattr(&file, "trusted.board", &mut [0u8; 1][..]).is_ok(), is_marked);
    board.fold(&empty).unwrap();
    board.check();
}

#[test]
fn no_link_is_followed() {
    let top = scratch();
    let fs = board(0, top.path()).fs;
    std::fs::write(top.path().join("outside"), "x").unwrap();
    fs.create(&Spot::live("up"), New::Symlink(b"..")).unwrap();
    for at in ["up/outside", "../outside"].map(Spot::live) {
        assert!(fs.edit(&at).is_err() && fs.remove(&at).is_err() && fs.xattrs(&at).is_err());
    }
}
