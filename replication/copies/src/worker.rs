//! The life of the data of one instance on this board: its starts, its updates, and its removal.
//!
//! These modules decide what happens to the state folder. [`Storage`] holds the states.

#![warn(clippy::disallowed_methods)]

pub mod fallback;
pub mod last_run;
pub mod preserve;
pub mod start;
pub mod undo;
mod unsynced;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Instant;

use hedgerow_core::base::id::Epoch;
use hedgerow_core::service::spec::ServiceSpec;
use hedgerow_core::state::table::CheckpointId;
use hedgerow_volume::state::{ROOT, View as _};
use tokio::sync::oneshot;

use crate::error::{FolderError, StorageError};
use crate::folder::legacy::is_own_link;
use crate::folder::run_note::RunNote;
use crate::legacy::Images;
use crate::site::Site;
use crate::storage::Storage;

/// The last stage that has filled the disk.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FailedStage {
    pub(crate) at: Instant,
    pub(crate) bytes: u64,
    /// The free space without the stage.
    pub(crate) free_bytes: u64,
}

/// What a job on the thread of a store gets.
#[derive(Debug)]
pub struct StoreWorker {
    pub site: Site,
    pub storage: Storage,
    pub images: Images,
    /// Whether the next start from a stored state continues with the write log behind that state.
    pub replays_log: bool,
    /// Whether that start keeps the state folder, if this board has captured the state from it.
    pub continues_folder: bool,
    /// An epoch on another board that continues the service, if the node needs nothing of the state folder here.
    pub continued_by: Option<Epoch>,
    /// The state with which the present epoch has begun, as of the last fetch or sweep.
    pub base: Option<CheckpointId>,
    /// Whether the placement table is known to forbid this board to take over. Only then may its copy give up its space.
    pub is_not_ready: bool,
    /// The first and the last of the fetches in a row that have failed for lack of space.
    pub(crate) lacks_space: Option<(Instant, Instant)>,
    pub(crate) failed_stage: Option<FailedStage>,
    /// A folder that is prepared for this epoch does not continue the folders of other boards.
    pub(crate) since: Option<Epoch>,
    /// The epoch of the folder that was set aside when the service was removed.
    retired: Option<Epoch>,
    /// The next deletion of the store is skipped, because only the store has some data. The next start of the agent tries
    /// again.
    must_stay: bool,
    /// The note of the last run, while the disk has no space for it.
    unwritten_note: Option<RunNote>,
    /// Describes the state and the folder whose differences were last set aside after a power cut.
    copied_digest: Option<u64>,
    /// Whether a removed service had checkpoints in this store.
    pub has_checkpoints: bool,
    /// Set when the store closes. It is the last field, so its receiver learns when all files are closed.
    pub(crate) on_drop: Option<oneshot::Sender<()>>,
}

impl StoreWorker {
    pub(crate) fn new(site: Site) -> Self {
        Self {
            storage: Storage::new(site.clone()),
            images: Images::new(site.clone()),
            site,
            replays_log: false,
            continues_folder: false,
            continued_by: None,
            base: None,
            is_not_ready: false,
            lacks_space: None,
            failed_stage: None,
            since: None,
            retired: None,
            must_stay: false,
            unwritten_note: None,
            copied_digest: None,
            has_checkpoints: false,
            on_drop: None,
        }
    }

    /// Runs one job, and survives its panic.
    pub(crate) fn run(&mut self, job: impl FnOnce(&mut Self)) {
        let run = || {
            self.storage.begin_job();
            job(self);
            self.storage.offer_space();
        };

        // The panic hook has already printed a panic. The data in memory may be wrong then, so it is read from the disk again.
        if catch_unwind(AssertUnwindSafe(run)).is_err() {
            self.storage.manifests.close();
            self.storage.in_place().close_volume();
        }
    }

    /// Removes all states but these, and those that the store keeps anyway. Without any, the service has left this board.
    pub(crate) fn keep(&mut self, states: &[CheckpointId]) -> Result<(), StorageError> {
        if !states.is_empty() {
            return self.storage.keep_only(states);
        }

        self.storage.manifests.previous = None;
        self.storage.catalog.size = None;
        self.storage.in_place().finish_deletion();
        self.images.retire_image();
        if std::mem::take(&mut self.must_stay) {
            return Ok(());
        }

        self.has_checkpoints = false;
        self.storage.remove()
    }

    /// Makes the prepared folder `state` a plain one, if it is in a btrfs image. The service must not run.
    pub fn leave_image(&mut self, state: &str) -> Result<(), FolderError> {
        if is_own_link(&self.site.service.join(state)) {
            self.storage.manifests.previous = None;
        }
        self.images.leave(state)
    }

    /// A state of this epoch has arrived on this standby.
    pub(crate) fn prepare_takeover(&mut self, spec: &ServiceSpec, epoch: Epoch) {
        self.keep_last_run(epoch, false);
        if let Some(state) = spec.state.as_ref().filter(|_| spec.later.log.is_some()) {
            self.storage.in_place().on_standby(state);
            self.discard_outdated_folder(state);
        }
    }

    /// If the newest state is in place, the files of an earlier run in `state` have no use.
    pub(crate) fn discard_outdated_folder(&mut self, state: &str) {
        let mut is_outdated = || {
            let id = self.storage.stored_states().ok()?.pop()?;
            let root = self.storage.in_place().kept_root(id).ok()??.meta(ROOT).ok()?;
            Some(self.is_folder_outdated(state, (id.epoch, &root)))
        };

        if is_outdated() == Some(true)
            && self.site.can_exchange(&self.site.service.join(state))
            && let Err(error) = self.storage.in_place().discard_folder(state)
        {
            tracing::warn!(instance = %self.site.instance, %error, "its outdated state folder stays");
        }
    }
}
