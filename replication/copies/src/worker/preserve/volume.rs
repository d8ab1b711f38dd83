//! Sets data aside that is [in place](crate::in_place). The kept states need the files of that folder, so it
//! cannot simply be renamed.
//!
//! | case | what is set aside | the kept states |
//! |---|---|---|
//! | the data is small | a copy | keep the folder |
//! | another state in place follows | a copy, see [`StoreWorker::select`] | keep the folder |
//! | a restore follows, and no copy fits | the name of a new state | keep the folder |
//! | anything else follows | the folder | get a copy if that fits |
//! | the service was [removed](super::removal) | the folder | get hard links if they are wanted |

use std::io::{self, ErrorKind};
use std::path::Path;

use hedgerow_core::state::table::CheckpointId;
use hedgerow_sys::beneath::Folder;
use hedgerow_sys::clock::unix_now;
use hedgerow_volume::tree::Root;

use super::{move_aside, set_aside_unless_older};
use crate::aside::{Aside, Entry, Why};
use crate::disk::{RESERVE_BYTES, is_nearly_full, lacks_space};
use crate::error::{FolderError, StorageError};
use crate::folder::identity::is_empty;
use crate::folder::{EpochMarker, links};
use crate::in_place::place::copy::Selection;
use crate::kept::undo_list::{UNKNOWN, UndoState};
use crate::progress::Phase;
use crate::state::{State, ckpt, to_checkpoint_id};
use crate::superseded::Superseded;
use crate::trial::is_unpassed;
use crate::uploads::random_id;
use crate::worker::StoreWorker;

/// A larger copy would keep a service down for too long.
const QUICK_COPY_BYTES_MAX: u64 = if cfg!(test) { 1 << 20 } else { 1 << 30 };

impl StoreWorker {
    /// Whether the folder may be folded to a state of another board. A state folder must be unused, and older.
    pub(crate) fn may_fold(&self, id: CheckpointId) -> bool {
        if !self.site.is_live() {
            return true;
        }
        let service = &self.site.service;
        let is_undecided = |note: &Superseded| note.recorded_epoch(service) >= Some(id.epoch);
        EpochMarker::read(service).is_ok_and(|mark| mark.is_none_or(|mark| mark.epoch < id.epoch))
            && !links::may_run(service)
            && !Superseded::ALL.iter().any(is_undecided)
    }

    /// Call it before chunks of a state from another board are staged. Returns whether the folder is folded.
    ///
    /// A state folder stays in its place until that state is complete: only it has the last fsyncs on this board.
    pub(crate) fn prepare_to_receive(
        &mut self,
        id: CheckpointId,
        root: &Root,
    ) -> Result<bool, FolderError> {
        if !self.may_fold(id) {
            return Ok(false);
        }
        if self.storage.in_place().cancel_move()? {
            return Err(FolderError::Unreachable("that had files that are set aside".to_owned()));
        }
        self.set_aside_before_fold(id, root)?;

        // Catching up discards what an interrupted transfer has staged.
        let resumes = self.site.is_live() && self.storage.volume_state.receiving.is_some();
        let keeps_staged = resumes && self.storage.volume()?.is_unchanged().unwrap_or(false);
        if !keeps_staged {
            self.storage.in_place().catch_up()?;
        }
        if self.site.is_live() {
            self.keep_last_run(id.epoch, true);
        }
        if self.site.live_state().is_some_and(|state| !self.site.can_take_folder_back(&state)) {
            self.storage.in_place().leave_live_folder()?;
        }

        let folds = self.set_unsent_aside(id, root)?;
        self.storage.volume_state.receiving = folds.then_some(id);
        Ok(folds)
    }

    /// Copies the files that the state `id` may lack, once: those with unsent fsyncs, or with edits by hand. False: the
    /// copy does not fit. The folder then stays until the next start, and states are kept beside it.
    fn set_unsent_aside(&mut self, id: CheckpointId, next: &Root) -> Result<bool, FolderError> {
        if !self.site.is_live() {
            return Ok(true);
        }
        let Some(mark) = EpochMarker::read(&self.site.service)? else { return Ok(true) };
        let about = format!("files of epoch {} that may have unsent writes", mark.epoch.0);
        let has_all_fsyncs = self.has_all_fsyncs(id.epoch, &mark);
        let was_stopped = Superseded::Edited.recorded_epoch(&self.site.service) == Some(mark.epoch);

        let is_all_sent = has_all_fsyncs && !was_stopped;
        let is_copy =
            |entry: &Entry| entry.note.why.about.starts_with(&about) && entry.open().is_ok();
        let was_copied = || Aside::of(&self.site.service).entries().iter().any(is_copy);
        if is_all_sent || is_unpassed(&self.site.service, mark.epoch) || was_copied() {
            return Ok(true);
        }

        // The service has changed further files on the other board. Only its last state here tells them from edits.
        let volume = self.storage.volume()?;
        let head = volume.head().clone();
        let last_kept = volume.kept().last_key_value();
        let last_kept = last_kept.map(|(id, root)| (to_checkpoint_id(*id), root.clone()));
        let (base, why) = match last_kept.filter(|(id, _)| has_all_fsyncs && id.epoch == mark.epoch)
        {
            Some((_, root)) => (root, format!("{about}: {}", Superseded::Edited.why().about)),
            None => (next.clone(), format!("{about}{}", only_differing(id))),
        };

        let unsent = Selection { root: &head, without: Some(&base) };
        match self.copy_aside(unsent, "", Why::new("unsent", why)) {
            Err(FolderError::SetAside { .. }) => Ok(false),
            Err(error) if error.is_loss() => {
                // The next attempt then copies the files as they are.
                self.storage.in_place().doubt_head()?;
                self.storage.volume_state.receiving = None;
                Err(error)
            }
            copied => copied.map(|()| true),
        }
    }

    /// Call it when all chunks are staged, in the same job as the fold.
    pub(crate) fn make_private(
        &mut self,
        id: CheckpointId,
        root: &Root,
    ) -> Result<(), FolderError> {
        if self.site.is_live()
            && (self.storage.volume_state.receiving != Some(id) || !self.may_fold(id))
        {
            return Err(FolderError::Unreachable("the service has used that meanwhile".to_owned()));
        }
        // A note may have come during the transfer.
        self.set_aside_before_fold(id, root)?;
        Ok(self.storage.in_place().take_folder_back()?)
    }

    /// A fold replaces the folder as a start does, so the same rules apply.
    fn set_aside_before_fold(&mut self, id: CheckpointId, root: &Root) -> Result<(), FolderError> {
        let Some(state) = self.site.live_state() else { return Ok(()) };
        let service = self.site.service.clone();
        let next = State::InPlace { id, root: root.clone() };
        self.set_superseded_aside_for(id.epoch, Some(&next))?;
        let mark = EpochMarker::read(&service)?;
        set_aside_unless_older(self, (&service, &state), (mark.as_ref(), id.epoch), &next)
    }

    /// Whether the state folder is so large that it is set aside only when the next state is known.
    pub(super) fn waits_for_next_state(&mut self) -> Result<bool, StorageError> {
        if !self.site.is_live() {
            return Ok(false);
        }
        let root = &self.storage.volume()?.head().clone();
        let bytes = Selection { root, without: None }.bytes(self.storage.volume()?.trees())?;
        Ok(!self.is_quick(bytes))
    }

    fn is_quick(&self, bytes: u64) -> bool {
        bytes <= QUICK_COPY_BYTES_MAX && self.fits(bytes)
    }

    fn fits(&self, bytes: u64) -> bool {
        !lacks_space(self.site.folder(), bytes + bytes.min(RESERVE_BYTES))
    }

    /// Selects only the files that differ from `next`, if all files do not fit or a service would wait long for them.
    /// `why` then says so.
    pub(super) fn select<'a>(
        &mut self,
        root: &'a Root,
        next: Option<&'a State>,
        why: &mut Why,
    ) -> Result<Selection<'a>, FolderError> {
        let all = Selection { root, without: None };
        let Some(State::InPlace { id, root: next }) = next else { return Ok(all) };

        let goes_back = [Superseded::Restored, Superseded::Trial].map(|kind| kind.why().reason);
        // Without a marker, a start was interrupted.
        let is_urgent =
            goes_back.contains(&why.reason) || EpochMarker::read(&self.site.service)?.is_none();
        let bytes = all.bytes(self.storage.volume()?.trees())?;
        if self.is_quick(bytes) || (!is_urgent && self.fits(bytes)) {
            return Ok(all);
        }

        why.about += &only_differing(*id);
        Ok(Selection { root, without: Some(next) })
    }

    /// Sets the content of the live folder aside, which is named `state`. The service must not run.
    pub(super) fn set_live_aside(
        &mut self,
        state: &str,
        why: Why,
        next: Option<&State>,
    ) -> Result<bool, FolderError> {
        let service = self.site.service.clone();
        if is_empty(&service.join(state)) {
            return Ok(false);
        }

        let is_next_in_place = matches!(next, Some(State::InPlace { .. }));
        // A copy leaves the folder to the kept states. Otherwise the folder itself is moved, below.
        if self.site.can_take_folder_back(state)
            && (is_next_in_place || !self.waits_for_next_state()?)
        {
            self.storage.in_place().catch_up()?;
            let head = self.storage.volume()?.head().clone();
            let mut why = why.clone();
            let what = self.select(&head, next, &mut why)?;
            let name = state.rsplit('/').next().unwrap_or(state);
            let is_restore = why.reason == Superseded::Restored.why().reason;
            let copied = match (self.copy_aside(what, name, why.clone()), next) {
                (Err(error @ FolderError::SetAside { .. }), Some(State::InPlace { root, .. }))
                    if is_restore =>
                {
                    self.keep_replaced(root, why)?.then_some(()).ok_or(error)
                }
                (copied, _) => copied,
            };
            match copied {
                Ok(()) => return Ok(self.storage.in_place().take_folder_back().map(|()| true)?),
                // A rename also keeps what cannot be read.
                Err(error) if error.is_loss() || !is_next_in_place => {}
                Err(error) => return Err(error),
            }
        }
        self.storage.in_place().leave_live_folder()?;
        move_aside(self, &service, state, why)
    }

    /// Keeps the head as a state, which needs only the chunks that differ from `next`. The entry that is set aside names
    /// that state, and keeps it from expiring. False: not even those chunks fit.
    fn keep_replaced(&mut self, next: &Root, mut why: Why) -> Result<bool, FolderError> {
        let (id, path) = (random_id(), self.site.service.clone());
        let epoch = EpochMarker::read(&path)?.map(|mark| mark.epoch).unwrap_or_default();
        if is_nearly_full(self.site.folder()) {
            return Ok(false);
        }

        let volume = self.storage.volume()?;
        volume.keep(ckpt(id)).map_err(StorageError::from)?;
        if !volume.undo_fits(next).map_err(StorageError::from)? {
            volume.drop_states(&[ckpt(id)]).map_err(StorageError::from)?;
            return Ok(false);
        }

        let (version, at) = (UNKNOWN, unix_now());
        let state = UndoState { id, version, revision: None, epoch, at, age_s: 0, is_empty: false };
        self.storage.change_undo_list(|list| list.before_takeovers.push(state))?;
        why.about =
            format!("no files, because their copy did not fit: the snapshot {} has them", ckpt(id));
        why.kept_state = Some(id);
        let make =
            |to: &Path| Folder::open(to.parent().unwrap_or(to))?.create_folder("files", 0o700);
        let written = Aside::of(&path).write("files", why, make);
        written.map(|()| true).map_err(|source| FolderError::SetAside { path, source })
    }

    /// Sets a copy of the selected files aside under `name`, unless they have no bytes. Fails if the copy does not fit.
    pub(in crate::worker) fn copy_aside(
        &mut self,
        what: Selection<'_>,
        name: &str,
        why: Why,
    ) -> Result<(), FolderError> {
        let bytes = what.bytes(self.storage.volume()?.trees())?;
        let path = self.site.service.clone();
        if bytes == 0 {
            return Ok(());
        }
        if !self.fits(bytes) {
            let why = format!("their copy needs {} MiB; free some space", bytes.div_ceil(1 << 20));
            let source = io::Error::new(ErrorKind::StorageFull, why);
            return Err(FolderError::SetAside { path, source });
        }

        let _meter = self.site.meter(Phase::SetAside);
        let write =
            |to: &Path| self.storage.in_place().write_copy(what, to).map_err(io::Error::other);
        // The caller must be able to tell a fault of the store from a failure to write the copy.
        Aside::of(&path).write(name, why, write).map_err(|error| match error.downcast() {
            Ok(error) => FolderError::Storage(error),
            Err(source) => FolderError::SetAside { path, source },
        })
    }

    /// Whether the service ran in the folder of the volume, and has left files there.
    pub(super) fn has_live_files(&self, mark: &EpochMarker) -> bool {
        self.site.is_live_in(&mark.state)
            && (links::is_served(&self.site.service)
                || !is_empty(&self.site.service.join(&mark.state)))
    }
}

fn only_differing(from: CheckpointId) -> String {
    format!(" (only the files that differ from snapshot {})", ckpt(from))
}
