//! The state folder of one service as a subvolume, and its states as snapshots.
//!
//! ```text
//! FOLDER/live        what the service writes to
//! FOLDER/EPOCH.SEQ   a state; never changes
//! FOLDER/.next       half-made: removed before the next use
//! ```
//!
//! On the active, a state is a snapshot of `live`, and only the differences from the previous state are read. On a
//! standby, a fetched state is written over a copy of the previous state. After a takeover, `live` is a copy of a
//! state. The time of these steps does not depend on the size of the state.
//!
//! The snapshots are only a cache. The states in the [`Store`](crate::Store) are authoritative.

#![warn(clippy::disallowed_methods)]

use std::io;
use std::path::{Path, PathBuf};

use hedgerow_sys::beneath::{Folder, Resolution, Status};
use rustix::process::geteuid;
use thiserror::Error;

use super::{BtrfsError, changes, io_err, owned_by, resolve_parent, subvolume};
use crate::capture::{CaptureError, CaptureOptions, CaptureReport, capture, capture_changes};
use crate::chunk::{ChunkSink, ChunkSource};
use crate::manifest::{CkptId, ManifestBuilder, ManifestError, SealedManifest};
use crate::restore::{RestoreError, RestoreOptions, update};

const LIVE: &str = "live";
const NEXT: &str = ".next";

/// The snapshots of one service, in a folder on btrfs.
#[derive(Debug)]
pub struct Snapshots {
    folder: PathBuf,
    /// The folder's path without links, and its owner. Each use checks both, because a service may be able to replace
    /// the folder.
    real: PathBuf,
    owner: u32,
}

/// The folder of the snapshots. It is open for one operation only, so that its disk can be unmounted.
struct OpenFolder(Folder);

/// Why a snapshot could not be made or read.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum SnapshotError {
    /// A btrfs operation failed.
    #[error(transparent)]
    Btrfs(#[from] BtrfsError),
    /// The snapshot could not be read.
    #[error(transparent)]
    Capture(#[from] CaptureError),
    /// The state could not be written.
    #[error(transparent)]
    Restore(#[from] RestoreError),
    /// An empty state could not be made.
    #[error(transparent)]
    Manifest(#[from] ManifestError),
}

impl Snapshots {
    /// Uses `folder`, which is on btrfs and is empty at first. Removes what a crash has left half-made.
    ///
    /// # Errors
    /// The folder is not on btrfs, or the disk fails.
    pub fn open(folder: &Path) -> Result<Self, BtrfsError> {
        let real = Resolution::of(folder).map_err(io_err("look at", folder))?.real;
        let found =
            Folder::open_real(&real).and_then(Status::of).map_err(io_err("open", folder))?;
        Self::new(folder, real, found.uid)
    }

    /// Like [`Snapshots::open`], for a parent folder that a service can change. `folder` must not be a link, and must
    /// belong to the user of this process.
    ///
    /// # Errors
    /// `folder` is a link or has another owner. See also [`Snapshots::open`].
    pub fn open_own(folder: &Path) -> Result<Self, BtrfsError> {
        Self::new(folder, resolve_parent(folder)?, geteuid().as_raw())
    }

    fn new(folder: &Path, real: PathBuf, owner: u32) -> Result<Self, BtrfsError> {
        let snapshots = Self { folder: folder.to_owned(), real, owner };
        snapshots.with(|dir| dir.next())?;
        Ok(snapshots)
    }

    /// The folder that the service writes to. It is there after [`Snapshots::begin_empty`] or
    /// [`Snapshots::begin_from`].
    pub fn live(&self) -> PathBuf {
        self.folder.join(LIVE)
    }

    /// The states that are snapshots here, ascending.
    ///
    /// # Errors
    /// The folder cannot be read.
    pub fn states(&self) -> Result<Vec<CkptId>, BtrfsError> {
        let all = self.with(|dir| subvolume::list(&dir.at("")))?;
        let mut states: Vec<CkptId> = all.iter().filter_map(|path| parse_state_id(path)).collect();
        states.sort();
        Ok(states)
    }

    /// Makes an empty folder for the service, unless it has one.
    ///
    /// # Errors
    /// The disk fails or is full.
    pub fn begin_empty(&self) -> Result<(), BtrfsError> {
        self.with(|dir| match dir.has(LIVE) {
            true => Ok(()),
            false => subvolume::create(&dir.at(LIVE)),
        })
    }

    /// Atomically replaces the folder of the service with a copy of a state. The old content is deleted.
    ///
    /// # Errors
    /// The state has no snapshot here, or the disk fails.
    pub fn begin_from(&self, state: CkptId) -> Result<(), BtrfsError> {
        self.with(|dir| {
            let (next, folder) = (dir.next()?, &dir.0);
            subvolume::writable(&dir.of(state), &next)?;
            match folder.exchange(NEXT, folder, LIVE) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => {
                    folder.rename(NEXT, folder, LIVE)
                }
                other => other,
            }
            .and_then(|()| folder.sync())
            .map_err(io_err("replace", &self.live()))?;
            subvolume::delete(&next)
        })
    }

    /// Takes a snapshot of the service's folder as the state `id`. The service must be paused during the call. The
    /// pause is short if [`subvolume::sync`] was called just before.
    ///
    /// # Errors
    /// The disk fails or is full.
    pub fn take(&self, id: CkptId) -> Result<(), BtrfsError> {
        self.with(|dir| {
            subvolume::delete(&dir.of(id))?;
            subvolume::snapshot(&dir.at(LIVE), &dir.of(id))
        })
    }

    /// Reads the state that `options` name, and stores the chunks that `sink` lacks. If the previous state `before` has
    /// a snapshot here, only the differences are read. The service may run.
    ///
    /// # Errors
    /// The state has no snapshot here, a file cannot be read, or the sink returns an error.
    pub fn read(
        &self,
        options: &CaptureOptions<'_>,
        before: Option<&SealedManifest>,
        sink: &mut dyn ChunkSink,
    ) -> Result<(SealedManifest, CaptureReport), SnapshotError> {
        let dir = self.open_folder()?;
        let new = dir.of(options.ckpt);
        let usable = |before: &&SealedManifest| {
            before.page_bytes == options.page_bytes && !options.full && dir.has(before.ckpt)
        };
        if let Some(before) = before.filter(usable) {
            let changes = changes(&dir.of(before.ckpt), &new)?;
            return Ok(capture_changes(&new, options.ckpt, before, &changes, sink)?);
        }
        let captured = capture(&new, options, sink)?;
        Ok((captured.manifest, captured.report))
    }

    /// Creates a snapshot of the stored state `to`. If `from` has a snapshot here, only the differences are written.
    ///
    /// # Errors
    /// A chunk cannot be read, or the disk fails or is full.
    pub fn put(
        &self,
        from: Option<&SealedManifest>,
        to: &SealedManifest,
        chunks: &dyn ChunkSource,
        options: RestoreOptions,
    ) -> Result<(), SnapshotError> {
        let dir = self.open_folder()?;
        let next = dir.next()?;
        let write = |from: &SealedManifest| -> Result<(), SnapshotError> {
            subvolume::writable(&dir.of(from.ckpt), &next)?;
            Ok(update(from, to, chunks, &next, options)?)
        };
        // The update can fail on an entry that no state lists, such as a socket in a folder that must be removed. Then
        // start from an empty folder.
        if from.filter(|from| dir.has(from.ckpt)).is_none_or(|from| write(from).is_err()) {
            dir.next()?;
            subvolume::create(&next)?;
            let empty = ManifestBuilder::new(CkptId::default(), to.layer, to.page_bytes).seal()?;
            update(&empty, to, chunks, &next, options)?;
        }
        subvolume::delete(&dir.of(to.ckpt))?;
        subvolume::snapshot(&next, &dir.of(to.ckpt))?;
        Ok(subvolume::delete(&next)?)
    }

    /// Deletes all states but these.
    ///
    /// # Errors
    /// The disk fails.
    pub fn keep(&self, states: &[CkptId]) -> Result<(), BtrfsError> {
        let mut old = self.states()?.into_iter().filter(|state| !states.contains(state));
        self.with(|dir| old.try_for_each(|state| subvolume::delete(&dir.of(state))))
    }

    /// Opens the folder and runs `work`. Errors get the folder's normal path instead of the path in `/proc`.
    fn with<T>(
        &self,
        work: impl FnOnce(&OpenFolder) -> Result<T, BtrfsError>,
    ) -> Result<T, BtrfsError> {
        let dir = self.open_folder()?;
        work(&dir).map_err(|mut error| {
            if let BtrfsError::Io { path, .. } = &mut error
                && let Ok(below) = path.strip_prefix(dir.0.proc_path())
            {
                *path = self.folder.join(below);
            }
            error
        })
    }

    fn open_folder(&self) -> Result<OpenFolder, BtrfsError> {
        let dir = Folder::open_real(&self.real).and_then(|folder| {
            owned_by(&Status::of(&folder)?, self.owner).map(|()| OpenFolder(folder))
        });
        dir.map_err(io_err("open", &self.folder))
    }
}

impl OpenFolder {
    fn has(&self, name: impl ToString) -> bool {
        self.0.status(name.to_string()).is_ok_and(|found| found.is_folder())
    }

    fn of(&self, state: CkptId) -> PathBuf {
        self.at(&state.to_string())
    }

    /// The path for an unfinished subvolume. Deletes a leftover there.
    fn next(&self) -> Result<PathBuf, BtrfsError> {
        let next = self.at(NEXT);
        subvolume::delete(&next)?;
        Ok(next)
    }

    fn at(&self, name: &str) -> PathBuf {
        self.0.proc_path().join(name)
    }
}

/// Parses the state id from the name of a snapshot.
fn parse_state_id(path: &Path) -> Option<CkptId> {
    let (epoch, seq) = path.file_name()?.to_str()?.split_once('.')?;
    Some(CkptId { epoch: epoch.parse().ok()?, seq: seq.parse().ok()? })
}
