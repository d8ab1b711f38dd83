//! Keeps the last full state of a service that has suddenly lost most of its files.
//!
//! A mistake that deletes them reaches the standby within a second. So each board compares a new state with the one
//! before. If most is gone, it keeps the former state until an operator releases it by removing [`NOTE`]. The node
//! pins that state too, so that `restore` finds it.

use std::fs;
use std::path::{Path, PathBuf};

use hedgerow_core::interface::io::Input;
use hedgerow_core::state::table::CheckpointId;
use hedgerow_replication::SealedManifest;
use hedgerow_sys::files::write_durably;
use hedgerow_volume::state::{Kind, ROOT, View as _};
use hedgerow_volume::tree::Root;
use serde::{Deserialize, Serialize};

use super::limit::{self, Limit};
use super::space::Space;
use super::store_worker::{StoreWorker, StoreWorkerError};

/// The name of the file that records the protected state, beside the states of the service.
const NOTE: &str = "full-state";
/// Only a state with at least this many files or bytes is protected.
const FILES_MIN: u64 = 20;
const BYTES_MIN: u64 = 16 << 20;
/// A loss of files that hold fewer bytes in total is ignored.
const LOSS_BYTES_MIN: u64 = 4096;
/// In a root with more entries, folders and links count as files. So no capture reads a large index.
const COUNTED_ENTRIES_MAX: u64 = 1024;

/// The size of a state, in files and bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct StateSize {
    files: u64,
    bytes: u64,
    #[serde(skip)]
    pub(crate) space: Space,
    #[serde(skip)]
    near_limit: Option<Limit>,
}

/// A full state, and what was left after it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct FullState {
    id: CheckpointId,
    had: StateSize,
    left: StateSize,
}

impl StateSize {
    pub(crate) fn of(state: &SealedManifest) -> Self {
        Self {
            files: state.files().count() as u64,
            bytes: state.files().map(|(_, body)| body.size).sum(),
            space: Space::of(state),
            near_limit: limit::near(state),
        }
    }

    pub(crate) fn of_root(state: &Root) -> hedgerow_volume::Result<Self> {
        let totals = state.totals()?;
        let (mut files, mut last) = (totals.entries, ROOT);
        if totals.entries <= COUNTED_ENTRIES_MAX {
            files = 0;
            while let Some((number, node)) = state.next_node(last + 1)? {
                (files, last) = (files + u64::from(node.kind == Kind::File), number);
            }
        }
        let (space, near_limit) = (Space::of_totals(&totals), limit::near_in_place(&totals));
        Ok(Self { files, bytes: totals.bytes, space, near_limit })
    }

    /// Whether a state holds about as much as another one, or more.
    fn is_as_large_as(self, other: Self) -> bool {
        self.files * 10 >= other.files * 9 && self.bytes * 10 >= other.bytes * 9
    }

    /// Whether most of this state is lost if only `now` is left.
    fn lost_most(self, now: Self) -> bool {
        let files = self.files >= FILES_MIN && now.files * 10 < self.files;
        let bytes = self.bytes >= BYTES_MIN && now.bytes * 10 < self.bytes;
        files || bytes || (now.files == 0 && self.bytes >= LOSS_BYTES_MIN)
    }
}

impl StoreWorker {
    /// A new state is complete. If most of the state before it is gone, that one is kept.
    pub(crate) fn check_for_loss(&mut self, id: CheckpointId, now: StateSize) {
        limit::record(self.folder(), now.near_limit);
        if let Err(error) = self.compare(id, now) {
            tracing::warn!(%error, "cannot tell whether a service has lost most of its files");
        }
    }

    fn compare(&mut self, id: CheckpointId, now: StateSize) -> Result<(), StoreWorkerError> {
        let before = match self.size.replace((id, now)) {
            Some(before) => Some(before),
            None => self.size_before(id)?,
        };
        let path = self.folder().join(NOTE);
        let failed = |source| StoreWorkerError::Io { path: path.clone(), source };
        let mut kept = read(self.folder());
        if kept.as_ref().is_some_and(|kept| now.is_as_large_as(kept.had)) {
            // The files are back.
            fs::remove_file(&path).map_err(failed)?;
            kept = None;
        }
        let Some((full, had)) = before.filter(|(_, had)| had.lost_most(now)) else { return Ok(()) };
        // Files that a service writes after a total loss do not replace the protected state.
        if let Some(kept) = kept.filter(|kept| !had.is_as_large_as(kept.had))
            && self.stored_states()?.contains(&kept.id)
        {
            return Ok(());
        }
        let text = serde_json::to_vec(&FullState { id: full, had, left: now });
        write_durably(&path, &text.map_err(|error| failed(error.into()))?).map_err(failed)?;
        self.report(Input::Emptied { instance: self.instance.clone(), state: full });
        Ok(())
    }

    /// The newest state, and its size. After a restart, the store is read once.
    pub(crate) fn newest_size(&mut self) -> Option<(CheckpointId, StateSize)> {
        if self.size.is_none() && self.store.is_some() {
            let id = self.stored_states().ok()?.pop()?;
            self.size = Some((id, self.state(id).ok()?.size().ok()?));
        }
        self.size
    }

    /// The newest state in the store that is older than `id`, after a restart.
    fn size_before(
        &mut self,
        id: CheckpointId,
    ) -> Result<Option<(CheckpointId, StateSize)>, StoreWorkerError> {
        let before = self.stored_states()?.into_iter().rfind(|other| *other < id);
        let Some(before) = before else { return Ok(None) };
        Ok(self.state(before).and_then(|it| it.size()).ok().map(|size| (before, size)))
    }

    /// The state that is kept until an operator releases it.
    pub(crate) fn full_state(&self) -> Option<CheckpointId> {
        read(self.folder()).map(|kept| kept.id)
    }
}

fn read(store: &Path) -> Option<FullState> {
    serde_json::from_slice(&fs::read(store.join(NOTE)).ok()?).ok()
}

/// The message for the operator about the service whose states are in `store`. `runs_here`: this board can restore it.
pub fn describe(store: &Path, service: &str, runs_here: bool) -> Option<String> {
    let FullState { id, had, left } = read(store)?;
    let amount =
        |StateSize { files, bytes, .. }| format!("{files} files with {} KiB", bytes.div_ceil(1024));
    let state = format!("{}.{}", id.epoch.0, id.seq);
    let back = match runs_here {
        true => format!("`hedgerow restore {service} --at {state}` brings them back"),
        false => "the board that runs the service can restore them".to_owned(),
    };
    let note: PathBuf = store.join(NOTE);
    Some(format!(
        "most of its files are gone: it had {}, and then {}. This board keeps the full state {state}: {back}. If that \
         is intended, remove {}",
        amount(had),
        amount(left),
        note.display()
    ))
}
