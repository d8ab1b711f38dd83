//! Replaces a folder with another folder, so that one of the two is complete after a crash.
//!
//! Most file systems exchange two folders in one step. Others, such as exFAT and some network file systems, need two renames.
//! Between them, the old folder has a name that tells [`settle`] how to continue after a crash.
//!
//! The data stays on the disk that the user has chosen ([`Place`]):
//!
//! | the folder is | the next content is written | and is installed |
//! |---|---|---|
//! | a plain one | beside it | in one step |
//! | a link to another disk | beside the folder that the link leads to | in one step |
//! | a mount point, or in a folder that belongs to another user | inside it | in steps (`place/inside.rs`) |
//!
//! The caller chooses the path of the folder, so symlinks in that path are followed. Symlinks in or beside the folder
//! are not.

#![warn(clippy::disallowed_methods)]

mod inside;

use std::ffi::{OsStr, OsString};
use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use hedgerow_sys::beneath::Folder;
use hedgerow_sys::mounts::Mount;
use rustix::fs::{
    Access, AtFlags, CWD, StatxAttributes, StatxFlags, XattrFlags, access, fgetxattr, fsetxattr,
    statx,
};
use rustix::io::Errno;

/// The extended attribute by which Hedgerow recognises a folder that it manages. The attribute is not part of a state:
/// a capture skips it, and [`Place::put`] copies it to the new folder.
pub const MARK: &str = "user.hedgerow";
/// The maximum number of bytes of that attribute.
const MARK_BYTES_MAX: usize = 256;
/// As many links as the kernel follows.
const LINKS_MAX: usize = 40;

/// The resolved path of a folder, and the staging folder for its next content.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Place {
    folder: PathBuf,
    next: PathBuf,
    inside: bool,
}

impl Place {
    /// Resolves the folder `target`, which need not exist.
    ///
    /// # Errors
    /// `target` has no name, or its links lead in a circle.
    pub fn find(target: &Path) -> io::Result<Self> {
        let folder = without_links(target)?;
        let name = folder.file_name().ok_or(ErrorKind::InvalidInput)?;
        let mut next = OsString::from(".restoring-");
        next.push(name);
        let inside = is_fixed(&folder);
        let next = if inside { folder.join(inside::NEXT) } else { folder.with_file_name(next) };
        Ok(Self { folder, next, inside })
    }

    /// The folder itself, without links.
    pub fn folder(&self) -> &Path {
        &self.folder
    }

    /// Whether the folder cannot be renamed, for example a mount point. Only its content is replaced then.
    pub fn is_fixed(&self) -> bool {
        self.inside
    }

    /// The folder for the next content. [`Place::put`] expects it complete and synced.
    pub fn next(&self) -> &Path {
        &self.next
    }

    /// Crash recovery: finishes an interrupted [`Place::put`]. Call this before you use the folder.
    ///
    /// # Errors
    /// An I/O error occurs.
    pub fn settle(&self) -> io::Result<()> {
        let (parent_dir, name) = match open_parent(&self.folder) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
            opened => opened?,
        };
        if self.inside {
            return inside::settle(&parent_dir.folder(name)?);
        }
        // This module creates only folders under these names. Anything else must not be renamed to the target.
        let old = old(name);
        for name in [&*old, last_component(&self.next)?] {
            if parent_dir.status(name).is_ok_and(|found| !found.is_folder()) {
                parent_dir.remove_file(name)?;
            }
        }
        settle(&self.next, &self.folder)
    }

    /// Creates the folder for the next content, which must not exist.
    pub(crate) fn create_next(&self) -> io::Result<Folder> {
        let (parent_dir, name) = open_parent(&self.next)?;
        parent_dir.create_folder(name, 0o700)?;
        parent_dir.folder(name)
    }

    /// Durably replaces the folder with the next content. Returns whether the old content is at [`Place::next`] now.
    ///
    /// # Errors
    /// An I/O error occurs. Call [`Place::settle`] before you use the folder.
    pub fn put(&self) -> io::Result<bool> {
        let (parent_dir, name) = open_parent(&self.folder)?;
        if self.inside {
            return inside::put(&parent_dir.folder(name)?).map(|()| false);
        }
        let mut mark = [0; MARK_BYTES_MAX];
        if let Ok(folder) = parent_dir.folder(name).and_then(|folder| folder.open_itself())
            && let Ok(len) = fgetxattr(folder, MARK, mark.as_mut_slice())
        {
            let next = parent_dir.folder(last_component(&self.next)?)?.open_itself()?;
            fsetxattr(&next, MARK, &mark[..len], XattrFlags::empty())?;
            next.sync_all()?;
        }
        put(&self.next, &self.folder)
    }
}

/// Follows `path` while it is a link. What it leads to need not exist.
#[expect(clippy::disallowed_methods, reason = "it only looks at the path of the caller")]
fn without_links(path: &Path) -> io::Result<PathBuf> {
    // A slash at the end would make the kernel follow the link.
    let mut path: PathBuf = path.components().collect();
    for _ in 0..LINKS_MAX {
        match fs::read_link(&path) {
            Ok(link) => path = parent(&path).join(link).components().collect(),
            Err(_) => return Ok(path),
        }
    }
    Err(Errno::LOOP.into())
}

/// A disk that is mounted below `folder`. Removing the folder would empty that disk.
#[expect(clippy::disallowed_methods, reason = "it only looks at the path of the caller")]
pub fn mount_below(folder: &Path) -> Option<PathBuf> {
    let folder = fs::canonicalize(folder).ok()?;
    Mount::all()
        .ok()?
        .into_iter()
        .map(|it| it.point)
        .find(|point| *point != folder && point.starts_with(&folder))
}

/// Whether a folder cannot be exchanged for another one.
#[expect(clippy::disallowed_methods, reason = "it only looks at the path of the caller")]
fn is_fixed(folder: &Path) -> bool {
    let device = |path: &Path| fs::metadata(path).map(|meta| meta.dev()).ok();
    let Some(own_device) = device(folder) else { return false };
    let found = statx(CWD, folder, AtFlags::empty(), StatxFlags::empty());
    let mounted =
        found.is_ok_and(|found| found.stx_attributes.contains(StatxAttributes::MOUNT_ROOT));
    let parent = parent(folder);
    // Also compare the devices: old kernels do not report mount roots, and a btrfs subvolume is a separate device too.
    mounted
        || device(parent) != Some(own_device)
        || access(parent, Access::WRITE_OK | Access::EXEC_OK) == Err(Errno::ACCESS)
}

/// Durably renames the folder `new` to `target`. Returns whether `target` existed. If so, the old folder is at `new`
/// now. Both must have the same parent.
///
/// # Errors
/// An I/O error occurs. `target` is still a complete folder: the old one, or the new one if only the last sync failed.
pub fn put(new: &Path, target: &Path) -> io::Result<bool> {
    let (from, new) = open_parent(new)?;
    let (folder, target) = open_parent(target)?;
    if !folder.has(target) {
        from.rename(new, &folder, target)?;
        return folder.sync().map(|()| false);
    }
    match from.exchange(new, &folder, target) {
        Ok(()) => folder.sync()?,
        Err(error) => match Errno::from_io_error(&error) {
            Some(Errno::INVAL | Errno::NOSYS | Errno::OPNOTSUPP) => {
                put_in_steps((&from, new), (&folder, target))?;
            }
            _ => return Err(error),
        },
    }
    Ok(true)
}

/// Crash recovery: finishes an interrupted [`put`]. Call this with the same paths before you use either folder.
///
/// # Errors
/// An I/O error occurs.
pub fn settle(new: &Path, target: &Path) -> io::Result<()> {
    let (folder, target) = match open_parent(target) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        opened => opened?,
    };
    let old = old(target);
    if !folder.has(&old) {
        return Ok(());
    }
    let (from, new) = open_parent(new)?;
    if !folder.has(target) {
        if !from.has(new) {
            folder.rename(&old, &folder, target)?;
            return folder.sync();
        }
        from.rename(new, &folder, target)?;
        folder.sync()?;
    }
    folder.rename(&old, &from, new)?;
    folder.sync()
}

fn put_in_steps(
    (from, new): (&Folder, &OsStr),
    (folder, target): (&Folder, &OsStr),
) -> io::Result<()> {
    let old = old(target);
    folder.rename(target, folder, &old)?;
    let placed = folder.sync().and_then(|()| from.rename(new, folder, target));
    if let Err(error) = placed {
        folder.rename(&old, folder, target)?;
        return Err(error);
    }
    folder.sync()?;
    folder.rename(&old, from, new)
}

/// The name of a folder that is being replaced.
fn old(target: &OsStr) -> OsString {
    let mut name = OsString::from(".replaced-");
    name.push(target);
    name
}

/// Opens the parent of `path`. Also returns the last component.
pub(crate) fn open_parent(path: &Path) -> io::Result<(Folder, &OsStr)> {
    Ok((Folder::open(parent(path))?, last_component(path)?))
}

fn last_component(path: &Path) -> io::Result<&OsStr> {
    Ok(path.file_name().ok_or(ErrorKind::InvalidInput)?)
}

fn parent(path: &Path) -> &Path {
    let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty());
    parent.unwrap_or(Path::new("."))
}

/// Removes a file or a folder, also if folders in it are read-only. Does nothing if it is not there.
pub(crate) fn remove_tree(path: &Path) -> io::Result<()> {
    match open_parent(path) {
        Ok((parent_dir, name)) => parent_dir.remove_tree(name),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error),
    }
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "the tests own their folders")]
mod tests {
    use super::*;

    /// The folders `new` and `target`, each with a file that has its name.
    fn folders() -> (hedgerow_testkit::TempDir, PathBuf, PathBuf) {
        let place = hedgerow_testkit::temp_dir();
        let [new, target] = ["new", "target"].map(|name| place.path().join(name));
        for (folder, name) in [(&new, "new"), (&target, "target")] {
            fs::create_dir_all(folder).unwrap();
            fs::write(folder.join(name), "").unwrap();
        }
        (place, new, target)
    }

    #[test]
    fn both_methods_exchange_the_folders() {
        type Put = fn(&Path, &Path) -> io::Result<()>;
        let methods: [(&str, Put); 2] = [
            ("once", |new, target| put(new, target).map(|old| assert!(old))),
            ("steps", |new, target| {
                let ((folder, new), target) = (open_parent(new)?, last_component(target)?);
                put_in_steps((&folder, new), (&folder, target))
            }),
        ];
        for (name, put) in methods {
            let (_place, new, target) = folders();
            put(&new, &target).unwrap();
            assert!(target.join("new").exists() && new.join("target").exists(), "{name}");
        }
    }

    #[test]
    fn after_a_crash_between_any_two_steps_the_new_folder_is_in_place() {
        for done in 0..=3 {
            let (_place, new, target) = folders();
            let old = target.with_file_name(old(OsStr::new("target")));
            let steps = [(&target, &old), (&new, &target), (&old, &new)];
            for (from, to) in &steps[..done] {
                fs::rename(from, to).unwrap();
            }
            settle(&new, &target).unwrap();
            let name = if done == 0 { "target" } else { "new" };
            assert!(target.join(name).exists() && new.exists() && !old.exists(), "{done} steps");
        }
    }

    #[test]
    fn without_the_new_folder_the_old_one_comes_back() {
        let (_place, new, target) = folders();
        fs::rename(&target, target.with_file_name(old(OsStr::new("target")))).unwrap();
        fs::remove_dir_all(&new).unwrap();
        settle(&new, &target).unwrap();
        assert!(target.join("target").exists());
    }
}
