//! A service swaps its files for links, pipes and devices. Nothing outside its folder is read or written.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use hedgerow_replication::capture::{OpenFiles, Scan, TrackedFolder};
use hedgerow_replication::chunk::MemChunks;
use hedgerow_replication::restore::{RestoreOptions, settle, update};
use hedgerow_replication::{Layer, restore};
use hedgerow_testkit::rounds;
use rustix::fs::{CWD, FileType, Mode, RenameFlags, makedev, mknodat, renameat_with};

use crate::common::{MemoryDir, ckpt, state};

const SECRET: &str = "only for the board";
const OPTIONS: RestoreOptions = RestoreOptions { ignore_owners: true };

/// The folders `state` and `outside`. Both have `file`.
fn fixture() -> MemoryDir {
    let scratch = MemoryDir::new();
    for (folder, content) in [("state", "own"), ("outside", SECRET)] {
        fs::create_dir(scratch.join(folder)).unwrap();
        fs::write(scratch.join(folder).join("file"), content).unwrap();
    }
    scratch
}

fn is_untouched(outside: &Path) -> bool {
    fs::read_dir(outside).unwrap().count() == 1
        && fs::read_to_string(outside.join("file")).unwrap() == SECRET
}

#[test]
fn a_capture_follows_nothing_that_is_swapped_between_two_steps() {
    let scratch = fixture();
    let at = |name: &str| scratch.join("state").join(name);
    fs::create_dir(at("folder")).unwrap();
    for name in ["folder/file", "one", "two"] {
        fs::write(at(name), "own").unwrap();
    }
    symlink("../outside", at("to-folder")).unwrap();
    symlink("../outside/file", at("to-file")).unwrap();
    mknodat(CWD, at("pipe"), FileType::Fifo, Mode::RWXU, 0).unwrap();
    // No driver has this number, so an attempt to open the device is an error. Only root can make it.
    let _ = mknodat(CWD, at("device"), FileType::CharacterDevice, Mode::RWXU, makedev(60, 0));
    let pairs = [("folder", "to-folder"), ("file", "to-file"), ("one", "pipe"), ("two", "device")];
    let (mut chunks, open) = (MemChunks::default(), OpenFiles::none());
    let mut folder = TrackedFolder::new(&scratch.join("state"), 4096, true).unwrap();
    let mut scan = |seq: u64| {
        let scan = Scan { now_ns: 0, open: &open, still: true, full: seq.is_multiple_of(2) };
        if let Err(error) = folder.scan(scan, &mut chunks) {
            folder.doubt();
            // The link was swapped back before its text was read.
            return Some(error.to_string()).filter(|it| !it.starts_with("could not read link"));
        }
        let state = folder.seal(ckpt(seq), Layer::Instance, None).ok()?;
        let read = state.files().find(|(_, body)| body.size == SECRET.len() as u64);
        read.map(|(entry, _)| format!("{} is a file from outside", entry.path))
    };
    let is_over = AtomicBool::new(false);
    let fault = thread::scope(|scope| {
        scope.spawn(|| {
            for (one, other) in
                pairs.iter().cycle().take_while(|_| !is_over.load(Ordering::Relaxed))
            {
                let _ = renameat_with(CWD, at(one), CWD, at(other), RenameFlags::EXCHANGE);
            }
        });
        let fault = (1..=rounds(1000, 5000)).find_map(&mut scan);
        is_over.store(true, Ordering::Relaxed);
        fault
    });
    assert_eq!(fault, None);
}

#[test]
fn a_restore_takes_no_link_for_what_a_crash_has_left() {
    let mut chunks = MemChunks::default();
    let new = state(1, &[("file", b"new")], &mut chunks);
    for leftover in [".replaced-state", ".restoring-state"] {
        let scratch = fixture();
        let (target, outside) = (scratch.join("state"), scratch.join("outside"));
        fs::rename(&target, scratch.join(".replaced-state")).unwrap();
        let _ = fs::remove_dir_all(scratch.join(leftover));
        symlink("outside", scratch.join(leftover)).unwrap();
        settle(&target).unwrap();
        restore(&new, &chunks, &target, OPTIONS).unwrap();
        assert!(is_untouched(&outside) && !target.is_symlink(), "{leftover}");
        assert_eq!(fs::read(target.join("file")).unwrap(), b"new");
    }
}

#[test]
fn an_update_writes_through_no_link_and_into_no_pipe() {
    let mut chunks = MemChunks::default();
    let old = state(1, &[("file", b"own")], &mut chunks);
    let new = state(2, &[("file", b"new")], &mut chunks);
    let replacements: [fn(&Path); 2] = [
        |file| symlink("../outside/file", file).unwrap(),
        |file| mknodat(CWD, file, FileType::Fifo, Mode::RWXU, 0).unwrap(),
    ];
    for replace in replacements {
        let scratch = fixture();
        fs::remove_file(scratch.join("state/file")).unwrap();
        replace(&scratch.join("state/file"));
        assert!(update(&old, &new, &chunks, &scratch.join("state"), OPTIONS).is_err());
        assert!(is_untouched(&scratch.join("outside")));
    }
}
