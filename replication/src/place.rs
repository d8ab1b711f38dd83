//! Puts a folder in the place of another one, so that a crash leaves one of them there.
//!
//! Most file systems exchange two folders in one step. Others, such as exFAT and some network file systems,
//! need two renames. Between them, the old folder has a name that tells [`settle`] how to go on after a crash.
//!
//! People keep data where they have room for it, and it stays there ([`Place`]):
//!
//! | the folder is | the next content is written | and gets there |
//! |---|---|---|
//! | a plain one | beside it | in one step |
//! | a link to another disk | beside the folder that the link leads to | in one step |
//! | a mount point, or in a folder that belongs to another user | inside it | in steps (`place/inside.rs`) |

mod inside;

use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::ffi::OsStringExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use rustix::fs::{
    Access, AtFlags, CWD, RenameFlags, StatxAttributes, StatxFlags, XattrFlags, access,
    renameat_with, statx,
};
use rustix::io::Errno;

/// The attribute by which the owner of a folder knows it again. It belongs to the folder in its place and is no
/// part of a state: a capture leaves it out, and [`Place::put`] gives it to the next folder.
pub const MARK: &str = "user.hedgerow";
/// The most bytes of that attribute.
const MARK_BYTES_MAX: usize = 256;
/// As many links as the kernel follows.
const LINKS_MAX: usize = 40;

/// Where a folder really is, and where its next content is written.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Place {
    folder: PathBuf,
    next: PathBuf,
    inside: bool,
}

impl Place {
    /// The place of the folder `target`, which need not exist.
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

    /// Whether the folder must stay itself: it is a mount point, for example.
    pub fn is_fixed(&self) -> bool {
        self.inside
    }

    /// The folder for the next content. [`Place::put`] expects it whole and synced.
    pub fn next(&self) -> &Path {
        &self.next
    }

    /// Finishes what a crash has interrupted in [`Place::put`]. Call it before you use the folder.
    ///
    /// # Errors
    /// The file system refuses.
    pub fn settle(&self) -> io::Result<()> {
        match self.inside {
            true => inside::settle(&self.folder),
            false => settle(&self.next, &self.folder),
        }
    }

    /// Puts the next content in its place, durably. Returns whether the old content is at [`Place::next`] now.
    ///
    /// # Errors
    /// The file system refuses. Call [`Place::settle`] before you use the folder.
    pub fn put(&self) -> io::Result<bool> {
        if self.inside {
            return inside::put(&self.folder).map(|()| false);
        }
        let mut mark = [0; MARK_BYTES_MAX];
        if let Ok(len) = rustix::fs::getxattr(&self.folder, MARK, mark.as_mut_slice()) {
            rustix::fs::setxattr(&self.next, MARK, &mark[..len], XattrFlags::empty())?;
            File::open(&self.next)?.sync_all()?;
        }
        put(&self.next, &self.folder)
    }
}

/// Follows `path` while it is a link. What it leads to need not exist.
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
pub fn mount_below(folder: &Path) -> Option<PathBuf> {
    let folder = fs::canonicalize(folder).ok()?;
    let mounts = fs::read("/proc/thread-self/mountinfo").ok()?;
    let places = mounts.split(|&byte| byte == b'\n').filter_map(|line| {
        let place = line.split(|&byte| byte == b' ').nth(4)?;
        Some(PathBuf::from(OsString::from_vec(unescaped(place))))
    });
    places.into_iter().find(|place| *place != folder && place.starts_with(&folder))
}

/// Blanks, tabs, line ends and backslashes stand there as `\` and three octal digits.
pub(crate) fn unescaped(text: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(text.len());
    let mut rest = text;
    while let Some((&byte, after)) = rest.split_first() {
        let digits = after.get(..3).and_then(|digits| std::str::from_utf8(digits).ok());
        let code = digits.and_then(|digits| u8::from_str_radix(digits, 8).ok());
        (rest, _) = match code.filter(|_| byte == b'\\') {
            Some(code) => (&after[3..], out.push(code)),
            None => (after, out.push(byte)),
        };
    }
    out
}

/// Whether a folder cannot be exchanged for another one.
fn is_fixed(folder: &Path) -> bool {
    let device = |path: &Path| fs::metadata(path).map(|meta| meta.dev()).ok();
    let Some(own) = device(folder) else { return false };
    let found = statx(CWD, folder, AtFlags::empty(), StatxFlags::empty());
    let mounted =
        found.is_ok_and(|found| found.stx_attributes.contains(StatxAttributes::MOUNT_ROOT));
    let parent = parent(folder);
    // Old kernels do not tell about mounts, and a subvolume of btrfs is a disk of its own, too.
    mounted
        || device(parent) != Some(own)
        || access(parent, Access::WRITE_OK | Access::EXEC_OK) == Err(Errno::ACCESS)
}

/// Gives the folder `new` the name `target`, durably. Returns whether there was a folder `target`: it is at `new`
/// then. Both must be in one folder.
///
/// # Errors
/// The file system refuses. `target` is a whole folder all the same: the old one, or the new one if only the last
/// sync failed.
pub fn put(new: &Path, target: &Path) -> io::Result<bool> {
    if fs::symlink_metadata(target).is_err() {
        fs::rename(new, target)?;
        return sync(target).map(|()| false);
    }
    match renameat_with(CWD, new, CWD, target, RenameFlags::EXCHANGE) {
        Ok(()) => sync(target)?,
        Err(Errno::INVAL | Errno::NOSYS | Errno::OPNOTSUPP) => put_in_steps(new, target)?,
        Err(error) => return Err(error.into()),
    }
    Ok(true)
}

/// Finishes what a crash has interrupted in [`put`]. Call it with the same names before you use either folder.
///
/// # Errors
/// The file system refuses.
pub fn settle(new: &Path, target: &Path) -> io::Result<()> {
    let old = old(target);
    if fs::symlink_metadata(&old).is_err() {
        return Ok(());
    }
    if fs::symlink_metadata(target).is_err() {
        if fs::symlink_metadata(new).is_err() {
            fs::rename(&old, target)?;
            return sync(target);
        }
        fs::rename(new, target)?;
        sync(target)?;
    }
    fs::rename(&old, new)?;
    sync(target)
}

fn put_in_steps(new: &Path, target: &Path) -> io::Result<()> {
    let old = old(target);
    fs::rename(target, &old)?;
    let placed = sync(target).and_then(|()| fs::rename(new, target));
    if let Err(error) = placed {
        fs::rename(&old, target)?;
        return Err(error);
    }
    sync(target)?;
    fs::rename(&old, new)
}

/// The name of a folder that is being replaced.
fn old(target: &Path) -> PathBuf {
    let mut name = std::ffi::OsString::from(".replaced-");
    name.push(target.file_name().unwrap_or_default());
    target.with_file_name(name)
}

/// Makes the names beside `path` durable.
fn sync(path: &Path) -> io::Result<()> {
    sync_folder(parent(path))
}

fn sync_folder(folder: &Path) -> io::Result<()> {
    File::open(folder)?.sync_all()
}

fn parent(path: &Path) -> &Path {
    let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty());
    parent.unwrap_or(Path::new("."))
}

fn exists(path: &Path) -> bool {
    fs::symlink_metadata(path).is_ok()
}

/// Removes a file or a folder, also if folders in it are read-only. Does nothing if it is not there.
pub(crate) fn remove_tree(path: &Path) -> io::Result<()> {
    let removed = match fs::symlink_metadata(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        Err(error) => return Err(error),
        Ok(meta) if meta.is_dir() => fs::remove_dir_all(path),
        Ok(_) => return fs::remove_file(path),
    };
    match removed {
        Err(error) if error.kind() == ErrorKind::PermissionDenied => {
            allow(path)?;
            fs::remove_dir_all(path)
        }
        other => other,
    }
}

/// Makes every folder below `path` writable: a state may contain folders without that bit.
fn allow(path: &Path) -> io::Result<()> {
    use std::os::unix::fs::PermissionsExt;
    fs::set_permissions(path, fs::Permissions::from_mode(0o700))?;
    for entry in fs::read_dir(path)? {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            allow(&entry.path())?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The folders `new` and `target`, each with a file that has its name.
    fn folders() -> (tempfile::TempDir, PathBuf, PathBuf) {
        let place = tempfile::tempdir().unwrap();
        let [new, target] = ["new", "target"].map(|name| place.path().join(name));
        for (folder, name) in [(&new, "new"), (&target, "target")] {
            fs::create_dir_all(folder).unwrap();
            fs::write(folder.join(name), "").unwrap();
        }
        (place, new, target)
    }

    #[test]
    fn both_ways_exchange_the_folders() {
        type Put = fn(&Path, &Path) -> io::Result<()>;
        let ways: [(&str, Put); 2] = [
            ("once", |new, target| put(new, target).map(|old| assert!(old))),
            ("steps", put_in_steps),
        ];
        for (name, put) in ways {
            let (_place, new, target) = folders();
            put(&new, &target).unwrap();
            assert!(target.join("new").exists() && new.join("target").exists(), "{name}");
        }
    }

    #[test]
    fn after_a_crash_between_any_two_steps_the_new_folder_is_in_place() {
        for done in 0..=3 {
            let (_place, new, target) = folders();
            let old = old(&target);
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
        fs::rename(&target, old(&target)).unwrap();
        fs::remove_dir_all(&new).unwrap();
        settle(&new, &target).unwrap();
        assert!(target.join("target").exists());
    }
}
