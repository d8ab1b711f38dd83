//! Moves the folder of a volume between the store and the service.
//!
//! Each move is one rename, and the name `folder` in the store tells on which side the folder is. A fold comes only
//! while it is private. The state of a start stays kept, so the next start repeats one that was interrupted.
//!
//! [`preserve`](crate::worker::preserve) decides what must be set aside before.

#![warn(clippy::disallowed_methods)]

pub(crate) mod copy;

use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use hedgerow_core::state::table::CheckpointId;
use hedgerow_sys::beneath::Folder;
use hedgerow_volume::follow::{Tail, Taints};
use hedgerow_volume::tree::Root;
use hedgerow_volume::{Error, guard};

use crate::damage::{DamageLog, Replay};
use crate::disk::{RESERVE_BYTES, lacks_space};
use crate::error::StorageError;
use crate::folder::EpochMarker;
use crate::in_place::InPlace;
use crate::layout::{FOLDER, GUARD, home};
use crate::locked;
use crate::progress::Phase;
use crate::state::ckpt;
use crate::superseded::Superseded;

impl InPlace<'_> {
    /// Folds the private folder to a kept state. It may also get the received log after that state.
    /// Returns the damaged chunks that this log has changed.
    pub(crate) fn fold_with_log(
        &mut self,
        (id, root): (CheckpointId, &Root),
        replay: Replay,
    ) -> Result<Taints, StorageError> {
        let inbox = self.site.log_folder().inbox();
        let _locked = locked(&self.site.inbox_lock);

        let mut target = root.clone();
        let mut damaged = Taints::default();
        if replay != Replay::No {
            let tail = Tail::read(self.volume()?.trees(), root, &inbox, ckpt(id), None)?;
            DamageLog(self.site).check_replay(&tail.replayed(), replay);
            (target, damaged) = tail.into_state_despite_damage(self.volume()?)?;
        }

        if target != *self.volume()?.head() && self.cancel_move()? {
            return Err(
                Error::damaged(format!("snapshot {} must be fetched again", ckpt(id))).into()
            );
        }
        self.volume()?.fold(&target, &[])?;
        if !damaged.files.is_empty() {
            tracing::error!(instance = %self.site.instance, files = damaged.files.len(), "its copy has damaged files: check the disk");
        }
        Ok(damaged)
    }

    /// Makes the private folder the state folder `state`. A folder that has this name is discarded.
    pub(crate) fn give_folder(&mut self, state: &str) -> Result<(), StorageError> {
        let link = self.site.service.join(state);
        if Folder::open(&link).is_ok() {
            self.discard_folder(state).map_err(failed(&link))?;
        }

        self.mark_live(state)?;
        let moved = self.both_sides(state).and_then(|(home, parent, name)| {
            guard::clear(&home.proc_path().join(GUARD))?;
            home.rename(FOLDER, &parent, name)?;
            parent.sync().and_then(|()| home.sync())
        });
        moved.map_err(failed(&link))
    }

    /// Makes the folder private. The head must be [what it holds](Self::catch_up), and the service must not run.
    pub(crate) fn take_folder_back(&mut self) -> Result<(), StorageError> {
        let Some(state) = self.site.live_state() else { return Ok(()) };
        if !self.site.can_take_folder_back(&state) {
            return self.leave_live_folder();
        }

        let moved = self.both_sides(&state).and_then(|(home, parent, name)| {
            parent.rename(name, &home, FOLDER)?;
            home.sync().and_then(|()| parent.sync())?;
            guard::clear(&home.proc_path().join(GUARD))
        });
        moved.map_err(failed(&self.site.service.join(&state)))
    }

    /// The folder above the private folder, the one above the state folder, and the name in that.
    fn both_sides<'a>(&self, state: &'a str) -> io::Result<(Folder, Folder, &'a Path)> {
        let state = Path::new(state);
        let (parent, name) =
            state.parent().zip(state.file_name()).ok_or(io::ErrorKind::InvalidInput)?;
        let parent = Folder::open(&self.site.service)?.folder(parent)?;
        Ok((Folder::open(home(self.site.folder()))?, parent, Path::new(name)))
    }

    /// The service is about to run in the prepared folder `state`. Without a guard, no state may depend on that folder.
    ///
    /// The folder has the data, so a fault of the volume does not stop the service.
    pub(crate) fn before_run(&mut self, state: &str, is_guarded: bool) {
        self.own.receiving = None;
        Superseded::Edited.withdraw(&self.site.service);
        if self.site.is_live()
            && !(is_guarded && self.is_live_at(state).unwrap_or(true))
            && let Err(error) = self.leave_live_folder()
        {
            tracing::error!(instance = %self.site.instance, %error, "its older snapshots on this board may get lost");
        }
    }

    /// Lets the kept states survive the usual edits of a stopped service's files. `is_scanned`: a capture has just run.
    pub(crate) fn before_edits(&mut self, is_scanned: bool) -> Result<(), StorageError> {
        /// `stop` waits for this copy, which takes some seconds on an SD card.
        const EDITABLE_BYTES_MAX: u64 = 64 << 20;
        const EDITABLE_ENTRIES_MAX: usize = 10_000;

        if !self.site.is_live() || self.kept_ids()?.is_empty() {
            return Ok(());
        }

        self.note_stop();
        let _meter = self.site.meter(Phase::Capture);
        self.own.receiving = None;
        if !is_scanned {
            self.catch_up()?;
        }
        Ok(self.volume()?.secure_small(EDITABLE_BYTES_MAX, EDITABLE_ENTRIES_MAX)?)
    }

    /// Packs what the kept states need of the files at or below `path` in the live folder.
    pub(crate) fn secure(&mut self, path: &Path) -> Result<(), StorageError> {
        if !self.site.is_live() {
            return Ok(());
        }
        self.own.receiving = None;
        let name = path.as_os_str().as_bytes();
        let bytes = self.volume()?.bytes_to_secure(name)?;
        // Small files need no more than the reserve of the volume itself.
        if lacks_space(self.site.folder(), bytes + bytes.min(RESERVE_BYTES)) {
            let why =
                format!("older snapshots need a copy of {bytes} bytes in ./{}", path.display());
            return Err(Error::Full(io::Error::new(io::ErrorKind::StorageFull, why)).into());
        }
        Ok(self.volume()?.secure(name)?)
    }

    /// Records that the service is stopped, so that an operator may edit its files. The next start here withdraws that.
    pub(crate) fn note_stop(&self) {
        if let Ok(Some(mark)) = EpochMarker::read(&self.site.service)
            && let Err(error) = Superseded::Edited.note(&self.site.service, mark.epoch)
        {
            tracing::warn!(instance = %self.site.instance, %error, "an edit of its files may get lost");
        }
    }
}

fn failed(path: &Path) -> impl FnOnce(io::Error) -> StorageError {
    move |source| StorageError::Io { path: path.to_owned(), source }
}
