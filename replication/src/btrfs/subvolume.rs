//! Folders that can be copied at one instant, whatever their size.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use hedgerow_sys::beneath::Folder;

use super::{BtrfsError, ioctl, is_btrfs, name};

/// The inode number of the root of every subvolume.
const ROOT_INODE: u64 = 256;

/// Makes an empty subvolume, a folder that can be snapshotted. Its parent must lie on btrfs.
///
/// # Errors
/// The parent is not there or not on btrfs, or `path` exists.
pub fn create(path: &Path) -> Result<(), BtrfsError> {
    let (folder, last) = opened_parent(path)?;
    ioctl::create_subvolume(&folder, last).map_err(name("create the subvolume", path))
}

/// Makes `path` a read-only copy of the subvolume `of`, as that is at this instant. The copy is durable when this
/// returns.
///
/// To make this short, call [`sync`] first. Subvolumes inside `of` are empty folders in the copy.
///
/// # Errors
/// `of` is not a subvolume, or `path` exists or is on another disk.
pub fn snapshot(of: &Path, path: &Path) -> Result<(), BtrfsError> {
    copy(of, path, true)
}

/// Makes `path` a copy of the subvolume `of` that can be written to. Takes the same time for any size.
///
/// # Errors
/// As for [`snapshot`].
pub fn writable(of: &Path, path: &Path) -> Result<(), BtrfsError> {
    copy(of, path, false)
}

fn copy(of: &Path, path: &Path, read_only: bool) -> Result<(), BtrfsError> {
    let source = open(of).map_err(name("open", of))?;
    let (folder, last) = opened_parent(path)?;
    ioctl::snapshot(&source, &folder, last, read_only).map_err(name("create the snapshot", path))
}

/// Removes a subvolume or a snapshot with everything in it. Does nothing if it is not there. The disk gets the
/// space back a little later.
///
/// # Errors
/// It is not a subvolume, is mounted somewhere by itself, or another subvolume is in it.
pub fn delete(path: &Path) -> Result<(), BtrfsError> {
    let (folder, last) = match opened_parent(path) {
        Err(BtrfsError::Io { source, .. }) if source.kind() == io::ErrorKind::NotFound => {
            return Ok(());
        }
        other => other?,
    };
    match ioctl::delete_subvolume(&folder, last) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        other => other.map_err(name("delete the subvolume", path)),
    }
}

/// Whether `path` is a subvolume or a snapshot.
///
/// # Errors
/// `path` is not there.
pub fn is_subvolume(path: &Path) -> Result<bool, BtrfsError> {
    let meta = fs::symlink_metadata(path).map_err(name("look at", path))?;
    Ok(meta.is_dir() && meta.ino() == ROOT_INODE && is_btrfs(path)?)
}

/// The subvolumes and snapshots directly in `folder`, by name.
///
/// # Errors
/// The folder cannot be read.
pub fn list(folder: &Path) -> Result<Vec<PathBuf>, BtrfsError> {
    let mut found = Vec::new();
    for entry in fs::read_dir(folder).map_err(name("list", folder))? {
        let path = entry.map_err(name("list", folder))?.path();
        if is_subvolume(&path)? {
            found.push(path);
        }
    }
    found.sort();
    Ok(found)
}

/// Writes everything that waits in memory to the disk that `path` is on.
///
/// # Errors
/// The disk fails, or is full.
pub fn sync(path: &Path) -> Result<(), BtrfsError> {
    let folder = open(path).map_err(name("open", path))?;
    rustix::fs::syncfs(&folder).map_err(|error| name("sync the disk of", path)(error.into()))
}

/// A number that grows when something in the subvolume changes. It knows only of what is on the disk: call
/// [`sync`] first. If the number is the same, nothing was written.
///
/// # Errors
/// `path` does not lie on btrfs.
pub fn changed_in(path: &Path) -> Result<u64, BtrfsError> {
    info(path).map(|info| info.changed_in)
}

pub(super) fn info(path: &Path) -> Result<ioctl::SubvolumeInfo, BtrfsError> {
    let folder = open(path).map_err(name("open", path))?;
    ioctl::subvolume_info(&folder).map_err(name("look at the subvolume", path))
}

fn opened_parent(path: &Path) -> Result<(File, &OsStr), BtrfsError> {
    let (Some(parent), Some(last)) = (path.parent(), path.file_name()) else {
        return Err(name("use", path)(io::ErrorKind::InvalidInput.into()));
    };
    let parent = if parent.as_os_str().is_empty() { Path::new(".") } else { parent };
    Ok((open(parent).map_err(name("open", parent))?, last))
}

/// Opens only a folder: a pipe in its place would make the caller wait.
pub(super) fn open(folder: &Path) -> io::Result<File> {
    Folder::open(folder)?.open_itself()
}
