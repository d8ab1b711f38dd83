//! Keeps the last data of a run on this board, before the data of a later active replaces it.
//!
//! After a takeover, only the former active has the writes that had not reached the standby. The service continues without
//! them, but an operator may want them. Like an [undo state](super::undo), such a state shares its chunks with the other
//! states, and it expires. A copy that is [set aside](crate::aside) at each takeover would fill the disk.

use std::fmt::Display;
use std::io::ErrorKind;

use hedgerow_core::base::id::Epoch;
use hedgerow_core::state::table::CheckpointId;
use hedgerow_sys::beneath::Folder;
use hedgerow_sys::clock::unix_now;

use crate::disk::is_nearly_full;
use crate::error::{CaptureFailure, FolderError, StorageError};
use crate::folder::{EpochMarker, is_empty_in_use, links};
use crate::kept::undo_list::{UNKNOWN, UndoList, UndoState};
use crate::layout::STATES;
use crate::progress::Phase;
use crate::state::{State, ckpt};
use crate::storage::capture::capture_at_rest;
use crate::superseded::Superseded;
use crate::trial::is_unpassed;
use crate::uploads::{random_id, with_upload_id};
use crate::worker::StoreWorker;
use crate::worker::undo::state_folder;

impl StoreWorker {
    /// Call it before the store of a service that continues elsewhere is deleted. With such a state, the store stays.
    pub fn hold_last_runs(&mut self) {
        let list = UndoList::try_read(self.site.folder());
        self.must_stay |= !list.is_ok_and(|list| list.before_takeovers.is_empty());
    }

    /// Deletes a store that has stayed for that reason, if its last such state is gone or its service is removed. Those
    /// states first get `age_s` older.
    pub fn delete_forgotten(&mut self, is_removed: bool, age_s: u64) -> Result<(), FolderError> {
        let Ok(_store) = Folder::open(self.site.folder()) else { return Ok(()) };
        if is_removed {
            self.retire_store(false)?;
        } else {
            self.storage.expire_undo_states(age_s, self.storage.catalog.update_days, None)?;
            self.hold_last_runs();
        }
        Ok(self.keep(&[])?)
    }

    /// Call it when another board has the epoch `successor`. It does something only once for each run. `is_scanned`: the
    /// head of the volume is what the folder holds.
    pub fn keep_last_run(&mut self, successor: Epoch, is_scanned: bool) {
        let service = &self.site.service;
        let Ok(Some(mark)) = EpochMarker::read(service) else { return };
        // A store is deleted only after this call has been made for it.
        let Ok(_store) = Folder::open(self.site.folder()) else { return };
        let has_ended = mark.epoch < successor && !links::may_run(service);
        let is_wanted = self.storage.catalog.update_days > 0 && !is_unpassed(service, mark.epoch);
        if !has_ended || !is_wanted || self.storage.catalog.undo_list().last_run == Some(mark.epoch)
        {
            return;
        }

        // The present data comes first, so a failure must not stop the copy.
        let instance = self.site.instance.clone();
        let warn = |error: &dyn Display| {
            tracing::warn!(%instance, %error, "its data from before the failover is not kept");
        };
        let stored = self.store_last_run(&mark, is_scanned).inspect_err(|error| warn(error));
        let state = stored.ok().flatten().map(|id| UndoState {
            id,
            version: UNKNOWN,
            revision: None,
            epoch: mark.epoch,
            at: unix_now(),
            age_s: 0,
            is_empty: false,
        });

        let listed = self.storage.change_undo_list(|list| {
            list.before_takeovers.extend(state);
            list.last_run = Some(mark.epoch);
        });
        listed.unwrap_or_else(|error| warn(&error));
    }

    /// Gives the files of that run a state. None: the successor has begun with these files, or they are set aside.
    fn store_last_run(
        &mut self,
        mark: &EpochMarker,
        is_scanned: bool,
    ) -> Result<Option<CheckpointId>, CaptureFailure> {
        let service = &self.site.service;
        let has_files = is_empty_in_use(service, mark).is_ok_and(|is_empty| !is_empty);
        let is_noted = Superseded::ALL.iter().any(|note| note.recorded_epoch(service).is_some());
        if !has_files || is_noted || self.has_state_that_replaces(mark.epoch)? {
            return Ok(None);
        }
        self.check_space()?;

        // Another state with the same files proves nothing: it may never have left this board.
        let base = self.base.and_then(|id| self.storage.state(id).ok());
        if !self.site.is_live() {
            return self.capture_last_run(mark.epoch, base);
        }
        if !is_scanned {
            self.storage.in_place().catch_up()?;
        }
        let volume = self.storage.volume()?;
        if matches!(base, Some(State::InPlace { root, .. }) if root == *volume.head()) {
            return Ok(None);
        }

        let id = random_id();
        volume.keep(ckpt(id)).map_err(StorageError::from)?;
        Ok(Some(id))
    }

    /// The same for a run with manifests.
    fn capture_last_run(
        &mut self,
        epoch: Epoch,
        base: Option<State>,
    ) -> Result<Option<CheckpointId>, CaptureFailure> {
        // Without a manifest of that run, it is long past, and its files would share no chunks.
        let manifests = self.storage.manifests.store()?.states(STATES);
        if manifests.iter().all(|state| state.ckpt.epoch != epoch.0) {
            return Ok(None);
        }

        let _meter = self.site.meter(Phase::Capture);
        let folder = state_folder(self)?;
        let state = capture_at_rest(&mut self.storage, &folder, with_upload_id)?;
        let is_sent = matches!(base, Some(State::Listed(base)) if base.entries == state.entries);
        let fits = self.check_space();
        if is_sent || fits.is_err() {
            self.storage.manifests.store()?.discard(STATES, state.ckpt)?;
            return fits.map(|()| None);
        }
        Ok(Some(State::Listed(state).id()))
    }

    fn check_space(&self) -> Result<(), CaptureFailure> {
        if is_nearly_full(self.site.folder()) {
            let path = self.site.folder().to_owned();
            return Err(StorageError::Io { path, source: ErrorKind::StorageFull.into() }.into());
        }
        Ok(())
    }
}
