//! Folders of the board into which a container may mount (`rshared`).
//!
//! No mount of a service passes to the board, and its namespace cannot undo that. So the init copies the mounts of these
//! folders before, and leaves the copies for the program that runs the containers. That program reports a missing copy.

#![warn(clippy::disallowed_methods)]

use std::io;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};

use hedgerow_sys::beneath::Folder;
use rustix::mount::{MoveMountFlags, OpenTreeFlags, move_mount, open_tree};

use super::real;

/// The file in [`CONTAINERS`](super::CONTAINERS) that names the folders, as a list in JSON.
pub const SHARED_LIST: &str = "shared.json";
/// The folder beside it with their copies. The name of each is its number in the list.
pub const SHARED: &str = "shared";
/// More than an order can have.
const LIST_BYTES_MAX: u64 = 64 << 10;

/// A copy that has no place yet.
#[derive(Debug)]
pub(crate) struct Shared {
    copy: OwnedFd,
    place: PathBuf,
}

/// The folders in the list of `containers`, each with its place. A copy must not show a `hidden` folder.
pub(super) fn wanted(containers: &Path, hidden: &[PathBuf]) -> Vec<(PathBuf, PathBuf)> {
    let list = Folder::open(containers).and_then(|it| it.read(SHARED_LIST, LIST_BYTES_MAX));
    let list: Vec<PathBuf> = serde_json::from_slice(&list.unwrap_or_default()).unwrap_or_default();
    let places = (0_u32..).map(|number| containers.join(SHARED).join(number.to_string()));
    let is_apart = |(path, _): &(PathBuf, _)| {
        !hidden.iter().any(|hidden| hidden.starts_with(path) || path.starts_with(hidden))
    };
    list.iter().map(|path| real(path)).zip(places).filter(is_apart).collect()
}

impl Shared {
    pub(super) fn copy(folder: &Path, place: &Path) -> io::Result<Self> {
        Ok(Self { copy: copy_mounts(&Folder::open(folder)?)?, place: place.to_owned() })
    }

    pub(crate) fn put(self) {
        let Ok(all) = Folder::open_root("/") else { return };
        let put = all.make_folders(&self.place, 0o700).and_then(|it| attach(&self.copy, &it));
        if put.is_err() {
            // An empty folder would be mistaken for the copy.
            let _ = all.remove_folder(&self.place);
        }
    }
}

/// Copies a folder's mount and those below it. The copy gets and passes on later mounts as the original does at this moment.
pub fn copy_mounts(folder: &Folder) -> io::Result<OwnedFd> {
    let copy = OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC;
    Ok(open_tree(folder, "", copy | OpenTreeFlags::AT_RECURSIVE | OpenTreeFlags::AT_EMPTY_PATH)?)
}

/// Mounts a result of [`copy_mounts`].
pub fn attach(copy: &OwnedFd, place: &Folder) -> io::Result<()> {
    let both = MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH | MoveMountFlags::MOVE_MOUNT_T_EMPTY_PATH;
    Ok(move_mount(copy, "", place, "", both)?)
}
