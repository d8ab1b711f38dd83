//! The state folder of one service as a subvolume, and its states as snapshots.
//!
//! ```text
//! FOLDER/live        what the service writes to
//! FOLDER/EPOCH.SEQ   a state; never changes
//! FOLDER/.next       half-made: removed before the next use
//! ```
//!
//! On the active, a state is a snapshot of `live`, and only what differs from the state before is read. On a standby,
//! a state that was fetched is written over a copy of the one before. After a takeover, `live` is a copy of a
//! state. None of these takes longer because a state is large.
//!
//! The snapshots save time and prove nothing: the states in the [`Store`](crate::Store) are the ones that count.

#![warn(clippy::disallowed_methods)]

use std::io;
use std::path::{Path, PathBuf};

use hedgerow_sys::beneath::{Folder, Resolution, Status};
use rustix::process::geteuid;
use thiserror::Error;

use super::{BtrfsError, changes, name, owned_by, real_above, subvolume};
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
    /// Its path without links, and its owner. A service may be able to give its name to something else.
    real: PathBuf,
    owner: u32,
}

/// The folder of the snapshots, for one operation. It is not held longer, so that it can be unmounted.
struct Held(Folder);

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
        let real = Resolution::of(folder).map_err(name("look at", folder))?.real;
        let found = Folder::open_real(&real).and_then(Status::of).map_err(name("open", folder))?;
        Self::new(folder, real, found.uid)
    }

    /// As [`Snapshots::open`], where a service can change the folder above: `folder` must be no link, and belong to the
    /// user of this process.
    ///
    /// # Errors
    /// It does not, or as for [`Snapshots::open`].
    pub fn open_own(folder: &Path) -> Result<Self, BtrfsError> {
        Self::new(folder, real_above(folder)?, geteuid().as_raw())
    }

    fn new(folder: &Path, real: PathBuf, owner: u32) -> Result<Self, BtrfsError> {
        let snapshots = Self { folder: folder.to_owned(), real, owner };
        snapshots.with(|held| held.next())?;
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
        let all = self.with(|held| subvolume::list(&held.at("")))?;
        let mut states: Vec<CkptId> = all.iter().filter_map(|path| named(path)).collect();
        states.sort();
        Ok(states)
    }

    /// Makes an empty folder for the service, unless it has one.
    ///
    /// # Errors
    /// The disk fails or is full.
    pub fn begin_empty(&self) -> Result<(), BtrfsError> {
        self.with(|held| match held.has(LIVE) {
            true => Ok(()),
            false => subvolume::create(&held.at(LIVE)),
        })
    }

    /// Makes the folder of the service a copy of a state, in one step. What was in it is gone.
    ///
    /// # Errors
    /// The state is no snapshot here, or the disk fails.
    pub fn begin_from(&self, state: CkptId) -> Result<(), BtrfsError> {
        self.with(|held| {
            let (next, folder) = (held.next()?, &held.0);
            subvolume::writable(&held.of(state), &next)?;
            match folder.exchange(NEXT, folder, LIVE) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => {
                    folder.rename(NEXT, folder, LIVE)
                }
                other => other,
            }
            .and_then(|()| folder.sync())
            .map_err(name("replace", &self.live()))?;
            subvolume::delete(&next)
        })
    }

    /// Makes what is in the folder of the service at this instant the state `id`. The service must be paused
    /// meanwhile. That is short if [`subvolume::sync`] was called just before.
    ///
    /// # Errors
    /// The disk fails or is full.
    pub fn take(&self, id: CkptId) -> Result<(), BtrfsError> {
        self.with(|held| {
            subvolume::delete(&held.of(id))?;
            subvolume::snapshot(&held.at(LIVE), &held.of(id))
        })
    }

    /// Reads the state that `options` name, and stores the chunks that `sink` lacks. Of `before`, the last state,
    /// nothing is read again, if it is a snapshot here. The service may run.
    ///
    /// # Errors
    /// The state is no snapshot here, a file cannot be read, or the sink returns an error.
    pub fn read(
        &self,
        options: &CaptureOptions<'_>,
        before: Option<&SealedManifest>,
        sink: &mut dyn ChunkSink,
    ) -> Result<(SealedManifest, CaptureReport), SnapshotError> {
        let held = self.hold()?;
        let new = held.of(options.ckpt);
        let usable = |before: &&SealedManifest| {
            before.page_bytes == options.page_bytes && !options.full && held.has(before.ckpt)
        };
        if let Some(before) = before.filter(usable) {
            let changes = changes(&held.of(before.ckpt), &new)?;
            return Ok(capture_changes(&new, options.ckpt, before, &changes, sink)?);
        }
        let captured = capture(&new, options, sink)?;
        Ok((captured.manifest, captured.report))
    }

    /// Makes the stored state `to` a snapshot. Only what differs from `from` is written, if that is one.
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
        let held = self.hold()?;
        let next = held.next()?;
        let write = |from: &SealedManifest| -> Result<(), SnapshotError> {
            subvolume::writable(&held.of(from.ckpt), &next)?;
            Ok(update(from, to, chunks, &next, options)?)
        };
        // A snapshot may hold what is in no state, such as a socket in a folder that is to be removed.
        if from.filter(|from| held.has(from.ckpt)).is_none_or(|from| write(from).is_err()) {
            held.next()?;
            subvolume::create(&next)?;
            let nothing =
                ManifestBuilder::new(CkptId::default(), to.layer, to.page_bytes).seal()?;
            update(&nothing, to, chunks, &next, options)?;
        }
        subvolume::delete(&held.of(to.ckpt))?;
        subvolume::snapshot(&next, &held.of(to.ckpt))?;
        Ok(subvolume::delete(&next)?)
    }

    /// Deletes all states but these.
    ///
    /// # Errors
    /// The disk fails.
    pub fn keep(&self, states: &[CkptId]) -> Result<(), BtrfsError> {
        let mut old = self.states()?.into_iter().filter(|state| !states.contains(state));
        self.with(|held| old.try_for_each(|state| subvolume::delete(&held.of(state))))
    }

    /// Runs `work` in the folder. Its errors name the folder as users know it.
    fn with<T>(&self, work: impl FnOnce(&Held) -> Result<T, BtrfsError>) -> Result<T, BtrfsError> {
        let held = self.hold()?;
        work(&held).map_err(|mut error| {
            if let BtrfsError::Io { path, .. } = &mut error
                && let Ok(below) = path.strip_prefix(held.0.proc_path())
            {
                *path = self.folder.join(below);
            }
            error
        })
    }

    fn hold(&self) -> Result<Held, BtrfsError> {
        let held = Folder::open_real(&self.real)
            .and_then(|folder| owned_by(&Status::of(&folder)?, self.owner).map(|()| Held(folder)));
        held.map_err(name("open", &self.folder))
    }
}

impl Held {
    fn has(&self, name: impl ToString) -> bool {
        self.0.status(name.to_string()).is_ok_and(|found| found.is_folder())
    }

    fn of(&self, state: CkptId) -> PathBuf {
        self.at(&state.to_string())
    }

    /// The place for what is half-made.
    fn next(&self) -> Result<PathBuf, BtrfsError> {
        let next = self.at(NEXT);
        subvolume::delete(&next)?;
        Ok(next)
    }

    fn at(&self, name: &str) -> PathBuf {
        self.0.proc_path().join(name)
    }
}

/// The state that a snapshot holds, by its name.
fn named(path: &Path) -> Option<CkptId> {
    let (epoch, seq) = path.file_name()?.to_str()?.split_once('.')?;
    Some(CkptId { epoch: epoch.parse().ok()?, seq: seq.parse().ok()? })
}
