//! Replaces the content of a folder that cannot be renamed, such as a mount point.
//!
//! The next content is written into a subfolder. The name of the subfolder records the progress, so [`settle`] can
//! finish the replacement after a crash at any step:
//!
//! | name | meaning |
//! |---|---|
//! | [`NEXT`] | the next content is being written, and is discarded after a crash |
//! | `COMPLETE` | the next content is complete and durable; the old content moves to `OLD` |
//! | `MOVING_UP` | the old content is in `OLD`; the next content moves to the top level |
//!
//! Each file moves by a rename, so at every moment it is in exactly one of these folders.

use std::ffi::OsStr;
use std::io::{self, ErrorKind};

use hedgerow_sys::beneath::Folder;

use crate::capture::{LOST_AND_FOUND, meta_of};
use crate::cursor::EntryRef;
use crate::restore::copy_metadata;

/// The folder for the next content.
pub(super) const NEXT: &str = ".hedgerow-next";
const COMPLETE: &str = ".hedgerow-whole";
const MOVING_UP: &str = ".hedgerow-rising";
const OLD: &str = ".hedgerow-old";
/// The names that are never moved. The last one belongs to the file system.
const RESERVED: [&str; 5] = [NEXT, COMPLETE, MOVING_UP, OLD, LOST_AND_FOUND];

/// Replaces the content of `folder` by that of `NEXT`, which must be durable.
pub(super) fn put(folder: &Folder) -> io::Result<()> {
    folder.rename(NEXT, folder, COMPLETE)?;
    folder.sync()?;
    settle(folder)
}

/// Finishes a replacement that a crash has interrupted, or discards it if the next content was incomplete.
pub(super) fn settle(folder: &Folder) -> io::Result<()> {
    // The service can create these names too. This module creates only folders, so remove anything else.
    for name in [COMPLETE, MOVING_UP, OLD] {
        if folder.status(name).is_ok_and(|found| !found.is_folder()) {
            folder.remove_file(name)?;
        }
    }
    if folder.has(COMPLETE) {
        move_all(folder, &folder.make_folders(OLD, 0o700)?)?;
        folder.rename(COMPLETE, folder, MOVING_UP)?;
        folder.sync()?;
    }
    if folder.has(MOVING_UP) {
        make_writable(folder, OsStr::new(MOVING_UP))?;
        let staging = folder.folder(MOVING_UP)?;
        move_all(&staging, folder)?;
        // Some disks have no owners or modes, and the folder may belong to another user. The folder then keeps its
        // metadata.
        let entry_of = |folder| EntryRef { folder, name: OsStr::new(""), shown: MOVING_UP.into() };
        if let Ok(meta) = meta_of(&entry_of(&staging)) {
            let _ = copy_metadata(&entry_of(folder), &meta);
        }
        folder.remove_tree(MOVING_UP)?;
        folder.sync()?;
    }
    folder.remove_tree(NEXT)?;
    folder.remove_tree(OLD)
}

/// Moves everything in `from` to `to`, durably.
fn move_all(from: &Folder, to: &Folder) -> io::Result<()> {
    for name in from.list()? {
        let name = name?;
        if RESERVED.iter().all(|reserved| name != **reserved) {
            move_entry(from, to, &name)?;
        }
    }
    to.sync()?;
    from.sync()
}

/// Renames a file or a folder. To get another parent, a folder must be writable, unless root moves it.
fn move_entry(from: &Folder, to: &Folder, name: &OsStr) -> io::Result<()> {
    match from.rename(name, to, name) {
        Err(error) if error.kind() == ErrorKind::PermissionDenied => {
            let mode = make_writable(from, name)?;
            from.rename(name, to, name)?;
            to.set_mode(name, mode)
        }
        other => other,
    }
}

/// Returns the mode that the folder had.
fn make_writable(parent: &Folder, name: &OsStr) -> io::Result<u32> {
    let folder = parent.pin(name)?;
    let old_mode = folder.status().mode;
    if old_mode & 0o700 != 0o700 {
        folder.set_mode(old_mode | 0o700)?;
    }
    Ok(old_mode)
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "the tests own their folders")]
mod tests {
    use std::fs::{self, Permissions};
    use std::os::unix::fs::PermissionsExt;
    use std::path::Path;

    use super::*;

    fn open(folder: &Path) -> Folder {
        Folder::open(folder).unwrap()
    }

    /// A folder with the old file, and the next content in a folder of this name.
    fn folder(next: &str) -> hedgerow_testkit::TempDir {
        let scratch = hedgerow_testkit::temp_dir();
        let folder = scratch.path();
        fs::create_dir_all(folder.join(LOST_AND_FOUND)).unwrap();
        fs::create_dir_all(folder.join(next).join("sub")).unwrap();
        fs::write(folder.join("both"), "old").unwrap();
        fs::write(folder.join("old"), "old").unwrap();
        fs::write(folder.join(next).join("both"), "new").unwrap();
        fs::set_permissions(folder.join(next), Permissions::from_mode(0o750)).unwrap();
        scratch
    }

    fn names(folder: &Path) -> Vec<String> {
        let all = fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().file_name());
        let mut all: Vec<String> = all.map(|name| name.into_string().unwrap()).collect();
        all.sort();
        all
    }

    #[test]
    fn a_crash_at_any_step_leaves_all_of_the_old_content_or_all_of_the_new() {
        // What a crash leaves: the name of the folder with the next content, and what has moved already.
        type Crash = fn(&Path);
        let set_aside: Crash = |folder| {
            fs::create_dir(folder.join(OLD)).unwrap();
            fs::rename(folder.join("both"), folder.join(OLD).join("both")).unwrap();
        };
        let all_set_aside: Crash = |folder| {
            fs::create_dir(folder.join(OLD)).unwrap();
            move_all(&open(folder), &open(&folder.join(OLD))).unwrap();
        };
        let moved_up: Crash = |folder| {
            fs::create_dir(folder.join(OLD)).unwrap();
            move_all(&open(folder), &open(&folder.join(OLD))).unwrap();
            fs::rename(folder.join(MOVING_UP).join("both"), folder.join("both")).unwrap();
        };
        let crashes: [(&str, Crash, &str); 6] = [
            (NEXT, |_| {}, "old"),
            (COMPLETE, |_| {}, "new"),
            (COMPLETE, set_aside, "new"),
            (COMPLETE, all_set_aside, "new"),
            (MOVING_UP, all_set_aside, "new"),
            (MOVING_UP, moved_up, "new"),
        ];
        for (step, (next, crash, expected)) in crashes.into_iter().enumerate() {
            let scratch = folder(next);
            let folder = scratch.path();
            crash(folder);
            settle(&open(folder)).unwrap();
            settle(&open(folder)).unwrap();
            assert_eq!(fs::read_to_string(folder.join("both")).unwrap(), expected, "step {step}");
            let left = if expected == "old" { "old" } else { "sub" };
            assert_eq!(names(folder), ["both", LOST_AND_FOUND, left], "step {step}");
            let mode = fs::metadata(folder).unwrap().permissions().mode() & 0o777;
            assert!(expected == "old" || mode == 0o750, "step {step}: {mode:o}");
        }
    }
}
