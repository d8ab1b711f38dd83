//! Folders of the board into which a container may mount (`rshared`).
//!
//! Mounts of a service do not propagate to the board, and its namespace cannot undo that. So the init copies the mounts
//! of these folders before it switches propagation off, and leaves the copies for the program that runs the containers.
//! That program reports a missing copy.

#![warn(clippy::disallowed_methods)]

use std::io;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};

use hedgerow_sys::beneath::Folder;
use rustix::mount::{MoveMountFlags, OpenTreeFlags, move_mount, open_tree};

use super::real;

/// The file in [`CONTAINERS`](super::CONTAINERS) that names the folders, as a list in JSON.
pub const SHARED_LIST: &str = "shared.json";
/// The folder next to that file, with the copied mounts. The name of each copy is its index in the list.
pub const SHARED: &str = "shared";
/// More than an order can have.
const LIST_BYTES_MAX: u64 = 64 << 10;

/// A copied mount that is not attached yet.
#[derive(Debug)]
pub(crate) struct Shared {
    copy: OwnedFd,
    mount_point: PathBuf,
}

/// The folders in the list of `containers`, each with its mount point. A copy must not show a `hidden` folder.
pub(super) fn wanted(containers: &Path, hidden: &[PathBuf]) -> Vec<(PathBuf, PathBuf)> {
    let list = Folder::open(containers).and_then(|it| it.read(SHARED_LIST, LIST_BYTES_MAX));
    let list: Vec<PathBuf> = serde_json::from_slice(&list.unwrap_or_default()).unwrap_or_default();
    let mount_points = (0_u32..).map(|number| containers.join(SHARED).join(number.to_string()));
    let is_disjoint = |(path, _): &(PathBuf, _)| {
        !hidden.iter().any(|hidden| hidden.starts_with(path) || path.starts_with(hidden))
    };
    list.iter().map(|path| real(path)).zip(mount_points).filter(is_disjoint).collect()
}

impl Shared {
    pub(super) fn copy(folder: &Path, mount_point: &Path) -> io::Result<Self> {
        Ok(Self { copy: copy_mounts(&Folder::open(folder)?)?, mount_point: mount_point.to_owned() })
    }

    pub(crate) fn mount(self) {
        let Ok(root) = Folder::open_root("/") else { return };
        let attached =
            root.make_folders(&self.mount_point, 0o700).and_then(|it| attach(&self.copy, &it));
        if attached.is_err() {
            // An empty folder would be mistaken for the copy.
            let _ = root.remove_folder(&self.mount_point);
        }
    }
}

/// Copies a folder's mount and those below it. The copy keeps the mount propagation that the original has at this
/// moment.
pub fn copy_mounts(folder: &Folder) -> io::Result<OwnedFd> {
    let copy = OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC;
    Ok(open_tree(folder, "", copy | OpenTreeFlags::AT_RECURSIVE | OpenTreeFlags::AT_EMPTY_PATH)?)
}

/// Mounts a result of [`copy_mounts`].
pub fn attach(copy: &OwnedFd, mount_point: &Folder) -> io::Result<()> {
    let flags = MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH | MoveMountFlags::MOVE_MOUNT_T_EMPTY_PATH;
    Ok(move_mount(copy, "", mount_point, "", flags)?)
}
