//! Keeps the last data of a run on this board, before the data of a later active replaces it.
//!
//! After a takeover, only the former active has the writes that had not reached the standby. The service continues without
//! them, but an operator may want them. Like an [undo state](super::undo), such a state shares its chunks with the other
//! states, and it expires. A copy that is [set aside](crate::aside) at each takeover would fill the disk.

use hedgerow_core::base::id::Epoch;
use hedgerow_core::state::table::CheckpointId;
use hedgerow_sys::clock::unix_now;

use crate::disk::is_nearly_full;
use crate::error::{CaptureFailure, StorageError};
use crate::folder::{EpochMarker, is_empty_in_use, links};
use crate::kept::undo_list::{UNKNOWN, UndoState};
use crate::layout::STATES;
use crate::state::{State, ckpt};
use crate::storage::capture::capture_at_rest;
use crate::trial::is_unpassed;
use crate::uploads::{random_id, with_upload_id};
use crate::worker::StoreWorker;
use crate::worker::undo::folder_that_fits;

impl StoreWorker {
    /// Call it when a state of the epoch `successor` comes. It does something only once for each run. `is_scanned`: the head
    /// of the volume is what the folder holds.
    pub(crate) fn keep_last_run(&mut self, successor: Epoch, is_scanned: bool) {
        let service = &self.site.service;
        let Ok(Some(mark)) = EpochMarker::read(service) else { return };
        let has_ended = mark.epoch < successor && !links::may_run(service);
        let is_wanted = self.storage.catalog.update_days > 0 && !is_unpassed(service, mark.epoch);
        if !has_ended || !is_wanted || self.storage.catalog.undo_list().last_run == Some(mark.epoch)
        {
            return;
        }

        // The present data comes first, so a failure must not stop the copy.
        let stored = self.store_last_run(&mark, is_scanned).unwrap_or_else(|error| {
            tracing::warn!(instance = %self.site.instance, %error, "its data from before the takeover is not kept");
            None
        });
        let state = stored.map(|id| UndoState {
            id,
            version: UNKNOWN,
            revision: None,
            epoch: mark.epoch,
            at: unix_now(),
            age_s: 0,
            is_empty: false,
        });

        // If this fails, the next state tries again.
        let _ = self.storage.change_undo_list(|list| {
            list.before_takeovers.extend(state);
            list.last_run = Some(mark.epoch);
        });
    }

    /// Gives the files of that run a state. None: a stored state has them all, or there is no space for one more.
    fn store_last_run(
        &mut self,
        mark: &EpochMarker,
        is_scanned: bool,
    ) -> Result<Option<CheckpointId>, CaptureFailure> {
        let has_files = is_empty_in_use(&self.site.service, mark).is_ok_and(|is_empty| !is_empty);
        if !has_files || is_nearly_full(self.site.folder()) {
            return Ok(None);
        }
        if !self.site.is_live() {
            return self.capture_last_run(mark.epoch);
        }

        if !is_scanned {
            self.storage.in_place().catch_up()?;
        }
        let volume = self.storage.volume()?;
        if volume.kept().values().any(|state| state == volume.head()) {
            return Ok(None);
        }
        let id = random_id();
        volume.keep(ckpt(id)).map_err(StorageError::from)?;
        Ok(Some(id))
    }

    /// The same for a run with manifests. If the store has none any more, that run is long past.
    fn capture_last_run(&mut self, epoch: Epoch) -> Result<Option<CheckpointId>, CaptureFailure> {
        if self.storage.manifests.store()?.states(STATES).is_empty() {
            return Ok(None);
        }
        let Some(folder) = folder_that_fits(self)? else { return Ok(None) };
        let last = self.storage.stored_states()?.into_iter().rfind(|id| id.epoch == epoch);
        let last = last.and_then(|id| self.storage.state(id).ok());

        let state = capture_at_rest(&mut self.storage, &folder, with_upload_id)?;
        if matches!(last, Some(State::Listed(last)) if last.entries == state.entries) {
            self.storage.manifests.store()?.discard(STATES, state.ckpt)?;
            return Ok(None);
        }
        Ok(Some(State::Listed(state).id()))
    }
}
