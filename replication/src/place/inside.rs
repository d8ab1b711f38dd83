//! Replaces what is in a folder that cannot be exchanged for another one.
//!
//! The next content is written into a folder inside. The name of that folder tells how far the replacement is,
//! so [`settle`] can finish it after a crash at any step:
//!
//! | name | meaning |
//! |---|---|
//! | [`NEXT`] | the next content is being written, and worth nothing after a crash |
//! | `COMPLETE` | it is complete and durable; the old content moves to `OLD` |
//! | `MOVING_UP` | the old content is away; the next one moves up |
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
/// Names that stay where they are. The last one belongs to the file system.
const STAY: [&str; 5] = [NEXT, COMPLETE, MOVING_UP, OLD, LOST_AND_FOUND];

/// Replaces the content of `folder` by that of `NEXT`, which must be durable.
pub(super) fn put(folder: &Folder) -> io::Result<()> {
    folder.rename(NEXT, folder, COMPLETE)?;
    folder.sync()?;
    settle(folder)
}

/// Finishes a replacement that a crash has interrupted, or forgets it if the next content was incomplete.
pub(super) fn settle(folder: &Folder) -> io::Result<()> {
    // The service can use these names, too. Anything but a folder is not ours.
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
        let rising = folder.folder(MOVING_UP)?;
        move_all(&rising, folder)?;
        // Some disks have no owners or modes, and the folder may belong to another user. Then it stays as its
        // user made it.
        let itself = |folder| EntryRef { folder, name: OsStr::new(""), shown: MOVING_UP.into() };
        if let Ok(meta) = meta_of(&itself(&rising)) {
            let _ = copy_metadata(&itself(folder), &meta);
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
        if STAY.iter().all(|stays| name != **stays) {
            shift(from, to, &name)?;
        }
    }
    to.sync()?;
    from.sync()
}

/// Renames a file or a folder. To get another parent, a folder must be writable, unless root moves it.
fn shift(from: &Folder, to: &Folder, name: &OsStr) -> io::Result<()> {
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
fn make_writable(above: &Folder, name: &OsStr) -> io::Result<u32> {
    let folder = above.pin(name)?;
    let had = folder.status().mode;
    if had & 0o700 != 0o700 {
        folder.set_mode(had | 0o700)?;
    }
    Ok(had)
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
        let risen: Crash = |folder| {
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
            (MOVING_UP, risen, "new"),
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
