//! Turns a stored state into the files of a folder.

#![warn(clippy::disallowed_methods)]

use std::path::Path;

use hedgerow_core::state::table::CheckpointId;
use hedgerow_replication::log::{self, LogError};
use hedgerow_replication::restore::{RestoreError, restore};
use hedgerow_volume::Error;
use hedgerow_volume::follow::Taints;
use hedgerow_volume::tree::Root;

use crate::damage::{DamageLog, Replay};
use crate::error::{FolderError, StorageError};
use crate::folder::restore_options;
use crate::in_place::place::copy::Selection;
use crate::layout::STATES;
use crate::locked;
use crate::state::{State, ckpt};
use crate::storage::Storage;

impl Storage {
    /// Replaces the state folder with the folder of the volume, as the kept state `id`. The service must not run.
    pub(crate) fn begin_from_volume(
        &mut self,
        (id, root): (CheckpointId, &Root),
        state: &str,
        replay: Replay,
    ) -> Result<(), StorageError> {
        self.in_place().check_files()?;
        let was_live = self.site.is_live_in(state);

        // Only a private folder can be folded, and only from a head that matches its files.
        self.in_place().catch_up()?;
        self.in_place().take_folder_back()?;

        let before = self.volume()?.head().clone();
        let folded = self.fold_to((id, root), replay);
        // A start that fails replaces nothing, so the service gets its files back. A later restore sets them aside.
        if folded.is_err() && was_live && *self.volume()?.head() == before {
            self.volume()?.abort()?;
            self.in_place().give_folder(state)?;
        }
        let taints = folded?;

        // Damage is recorded before the service can use the files.
        if let Some(file) = self.damaged_file() {
            DamageLog(&self.site)
                .record_damage_in_use(&format!("it has started here with damage in {file}"));
        }
        self.in_place().record_taints(&taints)?;
        self.in_place().give_folder(state)?;
        Ok(self.in_place().finish_move()?)
    }

    /// Folds the private folder to a kept state. For its log, older states give way. Returns the damaged chunks that this
    /// log has changed.
    pub(crate) fn fold_to(
        &mut self,
        (id, root): (CheckpointId, &Root),
        replay: Replay,
    ) -> Result<Taints, StorageError> {
        if self.in_place().kept_root(id)?.is_none() {
            return Err(Error::damaged(format!("snapshot {} is lost", ckpt(id))).into());
        }

        if replay != Replay::No
            && let Err(error) = self.reclaim_space_to_start(ckpt(id))
        {
            tracing::warn!(instance = %self.site.instance, %error, "older snapshots cannot give way to its start");
        }
        self.in_place().fold_with_log((id, root), replay)
    }

    /// Applies the log that this board has received after the state `id` to `root`, which holds that state. The session
    /// must be closed.
    pub(crate) fn replay_log(
        &self,
        id: CheckpointId,
        root: &Path,
        replay: Replay,
    ) -> Result<(), LogError> {
        let _locked = locked(&self.site.inbox_lock);
        let replayed =
            log::replay(&self.site.log_folder().inbox(), ckpt(id), root, restore_options())?;
        DamageLog(&self.site).check_replay(&replayed, replay);
        Ok(())
    }

    /// Replaces `folder`, in one step, with a plain copy of a stored state. The folder above it must exist.
    pub(crate) fn write_state(
        &mut self,
        id: CheckpointId,
        folder: &Path,
    ) -> Result<(), FolderError> {
        let state = match self.state(id)? {
            State::Listed(state) => state,
            State::InPlace { root, .. } => {
                let all = Selection { root: &root, without: None };
                return Ok(self.in_place().write_copy(all, folder)?);
            }
        };

        match restore(&state, &self.manifests.store()?.chunks(STATES), folder, restore_options()) {
            Err(error @ RestoreError::OldStays { .. }) => {
                tracing::warn!(%error, "the snapshot was put in place");
                Ok(())
            }
            other => Ok(other?),
        }
    }
}
