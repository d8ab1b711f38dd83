//! Replaces what is in a folder that cannot be exchanged for another one.
//!
//! The next content is written into a folder inside. The name of that folder tells how far the replacement is,
//! so [`settle`] can finish it after a crash at any step:
//!
//! | name | meaning |
//! |---|---|
//! | [`NEXT`] | the next content is being written, and worth nothing after a crash |
//! | `WHOLE` | it is whole and durable; the old content moves to `OLD` |
//! | `RISING` | the old content is away; the next one moves up |
//!
//! Each file moves by a rename, so at every moment it is in exactly one of these folders.

use std::fs::{self, Permissions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use super::{exists, remove_tree, sync_folder};
use crate::capture::{LOST_AND_FOUND, meta_of};
use crate::restore::resemble;

/// The folder for the next content.
pub(super) const NEXT: &str = ".hedgerow-next";
const WHOLE: &str = ".hedgerow-whole";
const RISING: &str = ".hedgerow-rising";
const OLD: &str = ".hedgerow-old";
/// Names that stay where they are. The last one belongs to the file system.
const STAY: [&str; 5] = [NEXT, WHOLE, RISING, OLD, LOST_AND_FOUND];

/// Replaces the content of `folder` by that of `NEXT`, which must be durable.
pub(super) fn put(folder: &Path) -> io::Result<()> {
    fs::rename(folder.join(NEXT), folder.join(WHOLE))?;
    sync_folder(folder)?;
    settle(folder)
}

/// Finishes a replacement that a crash has interrupted, or forgets it if the next content was not whole.
pub(super) fn settle(folder: &Path) -> io::Result<()> {
    let [next, whole, rising, old] = [NEXT, WHOLE, RISING, OLD].map(|name| folder.join(name));
    if exists(&whole) {
        match fs::create_dir(&old) {
            Err(error) if error.kind() != ErrorKind::AlreadyExists => return Err(error),
            _ => {}
        }
        move_all(folder, &old)?;
        fs::rename(&whole, &rising)?;
        sync_folder(folder)?;
    }
    if exists(&rising) {
        make_writable(&rising)?;
        move_all(&rising, folder)?;
        // Some disks have no owners or modes, and the folder may belong to another user. Then it stays as its
        // user made it.
        if let Ok(meta) = meta_of(&rising) {
            let _ = resemble(folder, &meta);
        }
        remove_tree(&rising)?;
        sync_folder(folder)?;
    }
    remove_tree(&next)?;
    remove_tree(&old)
}

/// Moves everything in `from` to `to`, durably.
fn move_all(from: &Path, to: &Path) -> io::Result<()> {
    for entry in fs::read_dir(from)? {
        let name = entry?.file_name();
        if STAY.iter().all(|stays| name != **stays) {
            shift(&from.join(&name), &to.join(&name))?;
        }
    }
    sync_folder(to)?;
    sync_folder(from)
}

/// Renames a file or a folder. To get another parent, a folder must be writable, unless root moves it.
fn shift(from: &Path, to: &Path) -> io::Result<()> {
    match fs::rename(from, to) {
        Err(error) if error.kind() == ErrorKind::PermissionDenied => {
            let mode = make_writable(from)?;
            fs::rename(from, to)?;
            fs::set_permissions(to, mode)
        }
        other => other,
    }
}

/// Returns the permissions that the folder had.
fn make_writable(folder: &Path) -> io::Result<Permissions> {
    let had = fs::symlink_metadata(folder)?.permissions();
    if had.mode() & 0o700 != 0o700 {
        fs::set_permissions(folder, Permissions::from_mode(had.mode() | 0o700))?;
    }
    Ok(had)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A folder with the old file, and the next content in a folder of this name.
    fn folder(next: &str) -> tempfile::TempDir {
        let scratch = tempfile::tempdir().unwrap();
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
            move_all(folder, &folder.join(OLD)).unwrap();
        };
        let risen: Crash = |folder| {
            fs::create_dir(folder.join(OLD)).unwrap();
            move_all(folder, &folder.join(OLD)).unwrap();
            fs::rename(folder.join(RISING).join("both"), folder.join("both")).unwrap();
        };
        let crashes: [(&str, Crash, &str); 6] = [
            (NEXT, |_| {}, "old"),
            (WHOLE, |_| {}, "new"),
            (WHOLE, set_aside, "new"),
            (WHOLE, all_set_aside, "new"),
            (RISING, all_set_aside, "new"),
            (RISING, risen, "new"),
        ];
        for (step, (next, crash, expected)) in crashes.into_iter().enumerate() {
            let scratch = folder(next);
            let folder = scratch.path();
            crash(folder);
            settle(folder).unwrap();
            settle(folder).unwrap();
            assert_eq!(fs::read_to_string(folder.join("both")).unwrap(), expected, "step {step}");
            let left = if expected == "old" { "old" } else { "sub" };
            assert_eq!(names(folder), ["both", LOST_AND_FOUND, left], "step {step}");
            let mode = fs::metadata(folder).unwrap().permissions().mode() & 0o777;
            assert!(expected == "old" || mode == 0o750, "step {step}: {mode:o}");
        }
    }
}
