//! Moves the folder of a volume between the store and the service.
//!
//! Each move is one rename, and the name `folder` in the store tells on which side the folder is. A fold comes only
//! while it is private. The state of a start stays kept, so the next start repeats one that was interrupted.
//!
//! [`preserve`](crate::folder::preserve) decides what must be set aside before.

#![warn(clippy::disallowed_methods)]

mod copy;

use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;
use std::sync::PoisonError;

use hedgerow_core::state::table::CheckpointId;
use hedgerow_sys::beneath::Folder;
use hedgerow_volume::follow::{Tail, Taints};
use hedgerow_volume::tree::Root;
use hedgerow_volume::{Error, guard};

pub(crate) use self::copy::Selection;
use super::{FOLDER, GUARD, home};
use crate::folder::preserve::{RESERVE_BYTES, Superseded};
use crate::log::report_replay;
use crate::store_worker::{StoreWorker, StoreWorkerError, ckpt, lacks_space};

impl StoreWorker {
    /// Whether the state folder of this name is the folder of the volume.
    pub(crate) fn is_live_in(&self, state: &str) -> bool {
        self.live_state().is_some_and(|it| Path::new(&it) == Path::new(state))
    }

    /// The name of the state folder that is the folder of the volume.
    pub(crate) fn live_state(&self) -> Option<String> {
        self.live_name().ok()?.filter(|_| self.is_live())
    }

    /// Replaces the state folder with the folder of the volume, as the kept state `id`. The service must not run.
    pub(crate) fn begin_from_volume(
        &mut self,
        (id, root): (CheckpointId, &Root),
        state: &str,
    ) -> Result<(), StoreWorkerError> {
        self.check_files()?;
        let was_live = self.is_live_in(state);
        self.catch_up()?;
        self.take_folder_back()?;
        let before = self.volume()?.head().clone();
        let folded = self.fold_to((id, root), self.replays_log);
        // A start that fails replaces nothing: a later restore sets these files aside.
        if folded.is_err() && was_live && *self.volume()?.head() == before {
            self.volume()?.abort()?;
            self.give_folder(state)?;
        }
        let taints = folded?;

        if let Some(file) = self.damaged_file() {
            self.record_damage_in_use(&format!("it has started here with damage in {file}"));
        }
        self.record_taints(&taints)?;
        self.give_folder(state)?;
        Ok(self.finish_move()?)
    }

    /// Folds the private folder to a kept state. With `replays`, it also gets the received log after that state.
    /// Returns the damaged chunks that this log has changed.
    pub(crate) fn fold_to(
        &mut self,
        (id, root): (CheckpointId, &Root),
        replays: bool,
    ) -> Result<Taints, StoreWorkerError> {
        if self.kept_root(id)?.is_none() {
            return Err(Error::damaged(format!("state {} is lost", ckpt(id))).into());
        }
        if replays && let Err(error) = self.reclaim_space_to_start(ckpt(id)) {
            tracing::warn!(instance = %self.instance, %error, "older states cannot give way to its start");
        }
        let (lock, inbox) = (self.inbox_lock.clone(), self.log_folder().inbox());
        let _locked = lock.lock().unwrap_or_else(PoisonError::into_inner);
        let (mut target, mut damaged) = (root.clone(), Taints::default());
        if replays {
            let tail = Tail::read(self.volume()?.trees(), root, &inbox, ckpt(id), None)?;
            report_replay(self, &tail.replayed());
            (target, damaged) = tail.into_state_despite_damage(self.volume()?)?;
        }
        if target != *self.volume()?.head() && self.cancel_move()? {
            return Err(Error::damaged(format!("state {} must be fetched again", ckpt(id))).into());
        }
        self.volume()?.fold(&target, &[])?;
        if !damaged.files.is_empty() {
            tracing::error!(instance = %self.instance, files = damaged.files.len(), "its copy has damaged files: check the disk");
        }
        Ok(damaged)
    }

    fn give_folder(&mut self, state: &str) -> Result<(), StoreWorkerError> {
        let link = self.service.join(state);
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
    pub(crate) fn take_folder_back(&mut self) -> Result<(), StoreWorkerError> {
        let Some(state) = self.live_state() else { return Ok(()) };
        if !self.can_take_folder_back(&state) {
            return self.leave_live_folder();
        }
        let moved = self.both_sides(&state).and_then(|(home, parent, name)| {
            parent.rename(name, &home, FOLDER)?;
            home.sync().and_then(|()| parent.sync())?;
            guard::clear(&home.proc_path().join(GUARD))
        });
        moved.map_err(failed(&self.service.join(&state)))
    }

    /// An operator may have removed the folder, or put a link in its place.
    pub(crate) fn can_take_folder_back(&self, state: &str) -> bool {
        Folder::open(&self.service).and_then(|it| it.folder(state)).is_ok()
            && self.can_be_live(state)
    }

    /// The folder above the private folder, the one above the state folder, and the name in that.
    fn both_sides<'a>(&self, state: &'a str) -> io::Result<(Folder, Folder, &'a Path)> {
        let state = Path::new(state);
        let (parent, name) =
            state.parent().zip(state.file_name()).ok_or(io::ErrorKind::InvalidInput)?;
        let parent = Folder::open(&self.service)?.folder(parent)?;
        Ok((Folder::open(home(self.folder()))?, parent, Path::new(name)))
    }

    /// The service is about to run in the prepared folder `state`. Without a guard, no state may depend on that folder.
    ///
    /// The folder has the data, so a fault of the volume does not stop the service.
    pub fn before_run(&mut self, state: &str, is_guarded: bool) {
        self.receiving = None;
        Superseded::Edited.withdraw(&self.service);
        if self.is_live()
            && !(is_guarded && self.is_live_at(state).unwrap_or(true))
            && let Err(error) = self.leave_live_folder()
        {
            tracing::error!(instance = %self.instance, %error, "its older states on this board may get lost");
        }
    }

    /// Lets the kept states survive the usual edits of a stopped service's files. `is_scanned`: a capture has just run.
    pub fn before_edits(&mut self, is_scanned: bool) -> Result<(), StoreWorkerError> {
        /// `stop` waits for this copy, which takes some seconds on an SD card.
        const EDITABLE_BYTES_MAX: u64 = 64 << 20;
        const EDITABLE_ENTRIES_MAX: usize = 10_000;

        if !self.is_live() || self.kept_ids()?.is_empty() {
            return Ok(());
        }
        self.note_stop();
        let _meter = self.meter(crate::progress::Phase::Capture);
        self.receiving = None;
        if !is_scanned {
            self.catch_up()?;
        }
        Ok(self.volume()?.secure_small(EDITABLE_BYTES_MAX, EDITABLE_ENTRIES_MAX)?)
    }

    /// Call it before files at or below `path` in the state folder are changed or moved without the file server.
    pub fn before_change(&mut self, path: &Path) -> Result<(), StoreWorkerError> {
        self.catch_up()?;
        self.before_own_change(path)
    }

    /// As [`Self::before_change`], for files that no service changes. That needs no scan.
    pub fn before_own_change(&mut self, path: &Path) -> Result<(), StoreWorkerError> {
        if !self.is_live() {
            return Ok(());
        }
        self.receiving = None;
        let name = path.as_os_str().as_bytes();
        let bytes = self.volume()?.bytes_to_secure(name)?;
        // Small files need no more than the reserve of the volume itself.
        if lacks_space(self.folder(), bytes + bytes.min(RESERVE_BYTES)) {
            let why = format!("older states need a copy of {bytes} bytes in ./{}", path.display());
            return Err(Error::Full(io::Error::new(io::ErrorKind::StorageFull, why)).into());
        }
        Ok(self.volume()?.secure(name)?)
    }
}

fn failed(path: &Path) -> impl FnOnce(io::Error) -> StoreWorkerError {
    move |source| StoreWorkerError::Io { path: path.to_owned(), source }
}
