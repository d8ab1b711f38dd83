//! Recognizes a state folder in a [btrfs subvolume](crate::legacy) of releases up to 0.3.1.

#![warn(clippy::disallowed_methods)]

use std::io;
use std::path::{Path, PathBuf};

use hedgerow_sys::beneath::Folder;

pub(crate) const FOLDER: &str = ".hedgerow-snapshots";
pub(crate) const LIVE: &str = "live";

/// Whether this path, or the target of a link, is in a folder with subvolumes.
pub fn is_in_image(path: &Path) -> bool {
    path.components().any(|part| part.as_os_str() == FOLDER)
}

/// The subvolume that the service in the folder `service` writes to, if it has one.
pub(crate) fn live_in(service: &Path) -> PathBuf {
    service.join(FOLDER).join(LIVE)
}

/// Whether a state folder is a link to a subvolume.
pub(crate) fn is_own_link(link: &Path) -> bool {
    let target = open_parent(link).and_then(|(parent, name)| parent.read_link(name));
    target.is_ok_and(|target| is_in_image(&target))
}

/// The folder that holds `path`, and the name in it. The links in that path were checked.
pub(crate) fn open_parent(path: &Path) -> io::Result<(Folder, &Path)> {
    let name = Path::new(path.file_name().unwrap_or_default());
    Ok((Folder::open(path.parent().unwrap_or(path))?, name))
}
