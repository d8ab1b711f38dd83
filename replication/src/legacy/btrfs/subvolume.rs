//! Subvolumes of btrfs: folders that can be copied atomically, whatever their size.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use hedgerow_sys::beneath::Folder;

use super::{BtrfsError, io_err, ioctl, is_btrfs};

/// The inode number of the root of every subvolume.
const ROOT_INODE: u64 = 256;

/// Makes an empty subvolume, a folder that can be snapshotted. Its parent must be on btrfs.
///
/// # Errors
/// The parent is not there or not on btrfs, or `path` exists.
pub fn create(path: &Path) -> Result<(), BtrfsError> {
    let (folder, file_name) = opened_parent(path)?;
    ioctl::create_subvolume(&folder, file_name).map_err(io_err("create the subvolume", path))
}

/// Makes `path` a read-only snapshot of the subvolume `of`. The snapshot is durable when this returns.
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
    let source = open(of).map_err(io_err("open", of))?;
    let (folder, file_name) = opened_parent(path)?;
    ioctl::snapshot(&source, &folder, file_name, read_only)
        .map_err(io_err("create the snapshot", path))
}

/// Removes a subvolume or a snapshot with everything in it. Does nothing if it is not there. The disk gets the
/// space back a little later.
///
/// # Errors
/// `path` is not a subvolume, has its own mount, or contains another subvolume.
pub fn delete(path: &Path) -> Result<(), BtrfsError> {
    let (folder, file_name) = match opened_parent(path) {
        Err(BtrfsError::Io { source, .. }) if source.kind() == io::ErrorKind::NotFound => {
            return Ok(());
        }
        other => other?,
    };
    match ioctl::delete_subvolume(&folder, file_name) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        other => other.map_err(io_err("delete the subvolume", path)),
    }
}

/// Whether `path` is a subvolume or a snapshot.
///
/// # Errors
/// `path` is not there.
pub fn is_subvolume(path: &Path) -> Result<bool, BtrfsError> {
    let meta = fs::symlink_metadata(path).map_err(io_err("look at", path))?;
    Ok(meta.is_dir() && meta.ino() == ROOT_INODE && is_btrfs(path)?)
}

/// The subvolumes and snapshots directly in `folder`, by name.
///
/// # Errors
/// The folder cannot be read.
pub fn list(folder: &Path) -> Result<Vec<PathBuf>, BtrfsError> {
    let mut found = Vec::new();
    for entry in fs::read_dir(folder).map_err(io_err("list", folder))? {
        let path = entry.map_err(io_err("list", folder))?.path();
        if is_subvolume(&path)? {
            found.push(path);
        }
    }
    found.sort();
    Ok(found)
}

/// Flushes all cached writes of the file system that contains `path`.
///
/// # Errors
/// The disk fails, or is full.
pub fn sync(path: &Path) -> Result<(), BtrfsError> {
    let folder = open(path).map_err(io_err("open", path))?;
    rustix::fs::syncfs(&folder).map_err(|error| io_err("sync the disk of", path)(error.into()))
}

/// The id of the last transaction that changed the subvolume. If the id is the same as before, nothing was written.
/// Cached writes do not count, so call [`sync`] first.
///
/// # Errors
/// `path` is not on btrfs.
pub fn changed_in(path: &Path) -> Result<u64, BtrfsError> {
    info(path).map(|info| info.changed_in)
}

pub(super) fn info(path: &Path) -> Result<ioctl::SubvolumeInfo, BtrfsError> {
    let folder = open(path).map_err(io_err("open", path))?;
    ioctl::subvolume_info(&folder).map_err(io_err("look at the subvolume", path))
}

fn opened_parent(path: &Path) -> Result<(File, &OsStr), BtrfsError> {
    let (Some(parent), Some(file_name)) = (path.parent(), path.file_name()) else {
        return Err(io_err("use", path)(io::ErrorKind::InvalidInput.into()));
    };
    let parent = if parent.as_os_str().is_empty() { Path::new(".") } else { parent };
    Ok((open(parent).map_err(io_err("open", parent))?, file_name))
}

/// Opens only a folder, because opening a FIFO would block.
pub(super) fn open(folder: &Path) -> io::Result<File> {
    Folder::open(folder)?.open_itself()
}
