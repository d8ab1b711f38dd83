//! Restores a stored state to a folder, completely or not at all.
//!
//! Everything is written into a new folder on the disk of the target. Every chunk is verified, and every file and
//! folder synced. Only then does that folder take the place of the target (module [`place`](crate::place)). If a step
//! fails until then, the target is unchanged, and the unfinished folder is removed. The old content of an existing
//! target is removed last.
//!
//! A manifest cannot make this write outside of the target. Paths were checked when the manifest was opened,
//! no link is followed, and files are created exclusively.
//!
//! Owners are set if they differ, which needs a privilege. Without it the restore fails, unless
//! [`RestoreOptions::ignore_owners`] is set: files must not go to another user unnoticed. Not restored are:
//! what the capture skipped, how the file system had allocated zeros, and inode times other than mtime. A
//! runtime reads memory images from the store, not from a folder.

#![warn(clippy::disallowed_methods)]

mod apply;
mod update;

use std::io;
use std::path::{Path, PathBuf};

use thiserror::Error;

pub(crate) use self::apply::{may_refuse_meta, set_meta};
pub use self::update::update;
use crate::chunk::ChunkSource;
use crate::cursor::EntryRef;
use crate::manifest::{Meta, SealedManifest};
use crate::path::RelPath;
use crate::place::{Place, mount_below, remove_tree};
use crate::store::StoreError;

/// How to restore.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct RestoreOptions {
    /// All files belong to the user who restores. For dry runs and tests without privileges.
    pub ignore_owners: bool,
}

/// Why a state was not restored. The target is unchanged, except after `Unfinished` and `OldStays`.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum RestoreError {
    /// A file system operation failed.
    #[error("could not {doing} {path}: {source}; the target is unchanged", path = path.display())]
    Io {
        /// The operation that failed, as a verb for the message.
        doing: &'static str,
        /// Which file.
        path: PathBuf,
        /// The error of the operating system.
        source: io::Error,
    },
    /// A chunk is missing or corrupt.
    #[error("could not restore {path}: {source}; the target is unchanged")]
    Content {
        /// Which file of the state.
        path: RelPath,
        /// The error of the store.
        source: Box<StoreError>,
    },
    /// A chunk is intact, but the manifest expects another length.
    #[error("could not restore {path}: a chunk has the wrong length; report the sender")]
    ChunkLength {
        /// Which file of the state.
        path: RelPath,
    },
    /// The target has no parent folder, or its name is not usable.
    #[error("{path} is not a folder to restore to: name one inside an existing folder", path = path.display())]
    BadTarget {
        /// The target.
        path: PathBuf,
    },
    /// The new content is complete, but could not replace the target.
    #[error(
        "could not put the restored files in place in {path}: {source}; the next start tries that again",
        path = path.display()
    )]
    Unfinished {
        /// The folder that was to be replaced.
        path: PathBuf,
        /// The error of the operating system.
        source: io::Error,
    },
    /// The state is in place; only the folder it replaced could not be removed.
    #[error("restored, but the old content stays at {path}: {source}; remove it", path = path.display())]
    OldStays {
        /// Where the old content is.
        path: PathBuf,
        /// The error of the operating system.
        source: io::Error,
    },
}

/// Replaces what is in the folder `target` by the state. The folder stays where its user put it: on another disk
/// behind a link, or under a mount point ([`Place`]). The folder above it must exist. Only one restore may write to
/// a target at a time.
pub fn restore(
    state: &SealedManifest,
    chunks: &dyn ChunkSource,
    target: &Path,
    options: RestoreOptions,
) -> Result<(), RestoreError> {
    let place =
        Place::find(target).map_err(|_| RestoreError::BadTarget { path: target.to_owned() })?;
    let (folder, next) = (place.folder(), place.next());
    if let Some(disk) = mount_below(folder) {
        let why = "a disk is mounted there, inside the folder to replace";
        return Err(io_err("replace", &disk)(io::Error::other(why)));
    }
    // A crash may have interrupted an earlier restore.
    place.settle().map_err(io_err("put in place", folder))?;
    remove_tree(next).map_err(io_err("clear", next))?;
    if let Err(error) = apply::apply(state, chunks, &place, options) {
        // A failed removal is harmless: the next restore to this target removes the folder first.
        _ = remove_tree(next);
        return Err(error);
    }
    match place.put() {
        Ok(true) => remove_tree(next)
            .map_err(|source| RestoreError::OldStays { path: next.to_owned(), source }),
        Ok(false) => Ok(()),
        Err(source) => {
            _ = remove_tree(next);
            let path = folder.to_owned();
            Err(RestoreError::Unfinished { path, source })
        }
    }
}

/// Finishes a restore to `target` that a crash has interrupted between two renames. Call this before you use the
/// folder, because not every file system can exchange folders atomically.
///
/// # Errors
/// An I/O error occurs.
pub fn settle(target: &Path) -> io::Result<()> {
    Place::find(target)?.settle()
}

/// Gives an existing folder the metadata of a captured one.
pub(crate) fn copy_metadata(folder: &EntryRef<'_>, meta: &Meta) -> Result<(), RestoreError> {
    set_meta(meta, folder, None, RestoreOptions::default())
}

fn io_err(doing: &'static str, path: &Path) -> impl FnOnce(io::Error) -> RestoreError {
    move |source| RestoreError::Io { doing, path: path.to_owned(), source }
}
