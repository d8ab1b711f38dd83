//! Decides which content of a state folder is [set aside](crate::aside), and when.
//!
//! A start may replace a folder only if that is an older version of the state with which the service continues.
//!
//! | the folder is not an older version, because | this board knows it from |
//! |---|---|
//! | its service was removed | the table, see [`StoreWorker::retire`] |
//! | an operator has chosen an older state, it was written in isolation, or a board went back in time | a note beside the folder, see [`Superseded`] |
//! | the service file names another folder, or no service has begun in it | the marker |
//! | one of these happened while the board was off | the table during the epoch of a recovery, or the attribute [`SINCE`] of the state |

#![warn(clippy::disallowed_methods)]

mod removal;
mod volume;

use std::io::{self, ErrorKind};
use std::path::{Component, Path};

use hedgerow_core::base::id::Epoch;
use hedgerow_core::interface::io::{Begin, STATES_KEPT_MAX};
use hedgerow_core::interface::lineage::Preserve;
use hedgerow_core::state::table::CheckpointId;
use hedgerow_replication::log::segments;
use hedgerow_replication::manifest::Meta;
use hedgerow_replication::place;
use hedgerow_sys::beneath::Folder;
use rustix::fs::{XattrFlags, fgetxattr, fsetxattr};

use crate::aside::{Aside, Entry, Origin, Why, open_parent, take_folder};
use crate::damage::Replay;
use crate::disk::{LOST_AND_FOUND, RESERVE_BYTES, lacks_space};
use crate::error::{FolderError, failed};
use crate::folder::identity::{FolderMatch, StateFolder, forget_disk, has_files, is_empty};
use crate::folder::legacy::is_own_link;
use crate::folder::run_note::RUN_NOTE;
use crate::folder::{EpochMarker, MARK, forget};
use crate::in_place::place::copy::Selection;
use crate::legacy;
use crate::progress::Phase;
use crate::state::{State, ckpt};
use crate::superseded::Superseded;
use crate::trial::is_unpassed;
use crate::worker::StoreWorker;

/// An extended attribute of the state folder, which is replicated with its states: the epoch in which the service began
/// empty, or in which an operator let it begin on another board. A folder of an earlier epoch is not an older version
/// of such a state.
const SINCE: &str = "user.hedgerow.since";
/// Describes a folder of an epoch before [`SINCE`].
const BEFORE_SINCE: &str = "the files that the service had here before it was taken over, removed or recovered, perhaps with writes that it lacks";
/// A state that is this much older than the newest one counts as history.
const HISTORY_SECONDS_MIN: u64 = 3600;

/// What happens if the write log cannot be applied to a state that is set aside.
#[derive(Clone, Copy, PartialEq, Eq)]
enum BadLog {
    /// The caller then keeps the store, with the log in it.
    Fails,
    IsSetAside,
}

/// A state folder, from which parts can be set aside.
#[derive(Debug)]
pub struct OpenState {
    pub folder: Folder,
    pub aside: Aside,
    found: StateFolder,
    is_subvolume: bool,
}

impl OpenState {
    pub fn open(service: &Path, state: &str) -> Result<Self, FolderError> {
        let found = StateFolder::find(service, state)?;
        let folder = Folder::open(found.path()).map_err(failed(found.path()))?;
        let is_subvolume = is_own_link(&service.join(state));
        Ok(Self { folder, aside: Aside::of(service), found, is_subvolume })
    }

    /// Sets a file or folder of the state aside.
    pub fn take(&self, path: &Path, why: Why) -> io::Result<()> {
        let holder = || {
            if self.found.place.is_fixed() && !self.is_subvolume {
                self.folder.folder(LOST_AND_FOUND)
            } else {
                open_parent(self.found.path())
            }
        };
        self.aside.take((&self.folder, path), holder, why)
    }
}

impl StoreWorker {
    /// Keeps data that the service does not continue from, because a board went back in time.
    ///
    /// A folder only gets a note and is set aside later, because the service may still run in it. A stored copy is
    /// set aside at once, as plain files.
    pub fn preserve(&mut self, what: Preserve) -> Result<(), FolderError> {
        let service = self.site.service.clone();
        // Without a marker, or with one of a later epoch, the folder is not the one that the node means.
        let note_folder = |kind: Superseded, epoch: Epoch| match EpochMarker::read(&service)? {
            Some(mark) if mark.epoch <= epoch => {
                kind.note(&service, epoch).map_err(failed(&service))
            }
            _ => Ok(()),
        };
        let (id, why) = match what {
            Preserve::OlderFolder(epoch) => return note_folder(Superseded::Older, epoch),
            Preserve::NewerFolder(epoch) => return note_folder(Superseded::Newer, epoch),
            Preserve::NewerCopy(id) => (id, Superseded::Newer.why()),
            Preserve::DoubtfulCopy(id) => {
                let about = "a copy from before a power cut, needed only if the active got an old image then";
                (id, Why::new("unproven", about))
            }
            _ => return Ok(()),
        };
        self.set_state_aside(id, why)
    }

    /// Sets all files of a state aside, if the store has it.
    pub(super) fn set_state_aside(
        &mut self,
        id: CheckpointId,
        why: Why,
    ) -> Result<(), FolderError> {
        if !self.storage.stored_states()?.contains(&id) {
            return Ok(());
        }
        self.unpack(id, why, BadLog::IsSetAside, None)
    }

    /// Prepares a restore: the service begins `epoch` with the older state `base`. Preserves this board's data that is
    /// newer than `base`, unless the service may [continue with it](Self::continues_folder): its start decides that.
    pub fn before_restore(
        &mut self,
        epoch: Epoch,
        base: CheckpointId,
        continues_folder: bool,
    ) -> Result<(), FolderError> {
        let service = self.site.service.clone();
        let last_run = EpochMarker::read(&service)?.map(|mark| mark.epoch);
        if last_run >= Some(epoch) {
            return Ok(());
        }

        // The service did not run here in the epoch just before, so another board may have a newer folder.
        if last_run.is_none_or(|last_run| last_run.0 + 1 != epoch.0) {
            self.since = Some(epoch);
        }
        if let Some(last_run) =
            last_run.filter(|last_run| *last_run >= base.epoch && !continues_folder)
        {
            Superseded::Restored.note(&service, last_run).map_err(failed(&service))?;
        }

        // A copy from a later epoch than the last run here has writes that the folder lacks.
        let newest = self.storage.stored_states()?.into_iter().rfind(|id| id.epoch < epoch);
        match newest.filter(|id| *id > base && Some(id.epoch) > last_run) {
            Some(id) => {
                let next = self.storage.state(base).ok();
                self.unpack(id, Superseded::Restored.why(), BadLog::IsSetAside, next.as_ref())
            }
            None => Ok(()),
        }
    }

    /// Whether a start of `epoch` from the state `id` continues in the state folder, which has the writes after that state.
    pub(super) fn keeps_folder(&self, id: CheckpointId, epoch: Epoch) -> Result<bool, FolderError> {
        if !self.continues_folder {
            return Ok(false);
        }
        let service = &self.site.service;
        let is_of_run = |mark: &EpochMarker| mark.epoch == id.epoch || mark.epoch == epoch;
        let Some(mark) = EpochMarker::read(service)?.filter(is_of_run) else { return Ok(false) };

        let is_superseded =
            Superseded::with_trials().any(|note| note.recorded_epoch(service) >= Some(mark.epoch));
        let found = StateFolder::find(service, &mark.state)?;
        Ok(!is_superseded && found.identify() == FolderMatch::Same && !is_empty(found.path()))
    }

    /// Sets the folder aside if it has superseded writes of an epoch before this one. The service must not run.
    pub fn set_superseded_aside(&mut self, epoch: Epoch) -> Result<(), FolderError> {
        if self.waits_for_next_state()? {
            return Ok(());
        }
        self.set_superseded_aside_for(epoch, None)
    }

    /// `next` is as for [`set_aside`].
    fn set_superseded_aside_for(
        &mut self,
        epoch: Epoch,
        next: Option<&State>,
    ) -> Result<(), FolderError> {
        let service = self.site.service.clone();
        for kind in Superseded::ALL {
            if kind.recorded_epoch(&service).is_none_or(|saved| saved >= epoch) {
                continue;
            }
            if let Some(mark) = EpochMarker::read(&service)?.filter(|mark| mark.epoch < epoch) {
                set_aside(self, (&service, &mark.state), kind.why(), next)?;
            }
            forget(&service, kind.file())?;
        }
        Ok(())
    }

    /// Sets the folder aside if it was replaced while this board was off: it is of the epoch `abandoned`, or the newest
    /// stored state does not continue it. The service must not run.
    pub fn set_replaced_aside(&mut self, abandoned: Option<Epoch>) -> Result<(), FolderError> {
        let service = self.site.service.clone();
        let Some(mark) = EpochMarker::read(&service)? else { return Ok(()) };
        let is_replaced =
            abandoned == Some(mark.epoch) || self.has_state_that_replaces(mark.epoch)?;
        if !is_replaced {
            return Ok(());
        }
        if self.waits_for_next_state()? {
            return Superseded::Restored.note(&service, mark.epoch).map_err(failed(&service));
        }

        // The folder may be in an image that is not mounted yet. If that fails, the folder stays.
        let _ = self.images.mount_image();
        set_aside(self, (&service, &mark.state), Why::new("replaced", BEFORE_SINCE), None).map(drop)
    }

    /// Whether the folder `state` is only an older version of the newest stored state, which has this epoch and root.
    /// That needs a state of a later epoch: until then, only the folder has the last fsyncs on this board.
    pub(crate) fn is_folder_outdated(&self, state: &str, (epoch, root): (Epoch, &Meta)) -> bool {
        let service = &self.site.service;
        let Ok(Some(mark)) = EpochMarker::read(service) else { return false };
        let Ok(folder) = Folder::open(service) else { return false };

        self.has_all_fsyncs(epoch, &mark)
            && mark.state == state
            && !self.site.is_live()
            && (read_since(root)..epoch).contains(&mark.epoch)
            && !Superseded::with_trials().any(|note| folder.has(note.file()))
            && self.storage.catalog.full_state().is_none()
            && folder.folder(state).is_ok_and(|files| !files.has(LOST_AND_FOUND))
            && StateFolder::find(service, state)
                .is_ok_and(|found| found.identify() == FolderMatch::Same)
    }

    /// Whether the epoch `successor` has all fsyncs of the last run here. After a run without the log, it may lack some.
    fn has_all_fsyncs(&self, successor: Epoch, mark: &EpochMarker) -> bool {
        // The upper half of an epoch is its generation. Only the first epoch after a forced recovery tells what it continues.
        let is_traceable =
            (successor.0 >> 32) == (mark.epoch.0 >> 32) || successor.0.trailing_zeros() >= 32;
        is_traceable
            && self.continued_by == Some(successor)
            && self.site.log_folder().last_off() < Some(mark.epoch)
    }

    pub(super) fn has_state_that_replaces(&mut self, epoch: Epoch) -> Result<bool, FolderError> {
        // Reading a missing store would create it.
        if Folder::open(self.site.folder()).is_err() {
            return Ok(false);
        }

        let Some(id) = self.storage.stored_states()?.pop().filter(|id| id.epoch > epoch) else {
            return Ok(false);
        };
        Ok(epoch < read_since(&self.storage.state(id)?.root_meta()?))
    }

    /// Sets the folder of a removed service aside. `last` is the highest epoch that the service can have had: a later one
    /// belongs to a new service of that name. The service must not run.
    pub fn retire(&mut self, last: Epoch) -> Result<(), FolderError> {
        let service = self.site.service.clone();
        let Some(mark) = EpochMarker::read(&service)?.filter(|mark| mark.epoch <= last) else {
            return Ok(());
        };

        if self.images.mount_image().is_err() {
            self.images.abandon_image(&service.join(&mark.state))?;
        }

        let about = format!(
            "the last files of the removed service on this board, of epoch {} (the highest epoch is the newest)",
            mark.epoch.0
        );
        let why = why_removed(self, &mark, &about);
        // A state of a later epoch belongs to a new service of this name, which needs the store.
        let is_old = |id: &CheckpointId| id.epoch <= last;
        let takes_store =
            self.has_live_files(&mark) && self.storage.stored_states()?.iter().all(is_old);
        let had_files = if takes_store {
            self.retire_live(&mark.state, why)?
        } else {
            set_aside(self, (&service, &mark.state), why, None)?
        };
        if had_files {
            let is_complete = !mark.lost_power() && !is_unpassed(&service, mark.epoch);
            self.retired = is_complete.then_some(mark.epoch);
        }

        // The node retires a store only if it knows a state in it.
        if Folder::open(self.site.folder()).is_ok() && self.storage.stored_states()?.is_empty() {
            if self.storage.catalog.has_undo_states() {
                self.set_store_aside(None)?;
            } else {
                self.storage.remove_undo_list();
            }
        }

        // While the marker exists, a listing waits until the data has reached its final path.
        self.images.empty_image();
        let other_files = [MARK, RUN_NOTE, Superseded::Unpassed.file(), Superseded::Edited.file()];
        for file in Superseded::ALL.map(Superseded::file).into_iter().chain(other_files) {
            forget(&service, file)?;
        }
        self.unwritten_note = None;
        self.images.retire_image();
        Ok(())
    }

    /// The store of a removed service is about to be deleted. Sets aside what only the store has. If that fails, the store
    /// stays.
    ///
    /// The newest copies become plain files. The whole store is set aside if that fails, or if it has older states
    /// that an operator may want.
    pub fn retire_store(&mut self, has_checkpoints: bool) -> Result<(), FolderError> {
        self.has_checkpoints = has_checkpoints;
        let mark = EpochMarker::read(&self.site.service).ok().flatten();
        if mark.is_some_and(|mark| self.has_live_files(&mark)) {
            // The states need the folder, in which the service may still run. `retire` takes both.
            self.must_stay = true;
            return Ok(());
        }
        if Folder::open(self.site.folder()).is_err_and(|error| error.kind() == ErrorKind::NotFound)
        {
            return Ok(());
        }

        // An unfinished move may share files with an entry that is set aside, so it ends before they get another use.
        self.storage.in_place().cancel_move().inspect_err(|_| self.must_stay = true)?;
        let mut unsaved_copy = None;
        let copies_saved = self.retire_last_copies(&mut unsaved_copy).inspect_err(|error| {
            tracing::warn!(instance = %self.site.instance, %error, "its last copy stays in its store");
        });
        // An error is only logged, because the copies are then set aside with the whole store.
        if copies_saved.is_ok_and(|is_store_gone| is_store_gone || !self.has_older_states()) {
            return Ok(());
        }
        self.set_store_aside(unsaved_copy).inspect_err(|_| self.must_stay = true)
    }

    /// Whether the store has states that are kept for an operator: checkpoints, from before an update, or of earlier hours.
    fn has_older_states(&mut self) -> bool {
        let dates = self.storage.dates();
        let newest = dates.iter().map(|(_, at)| *at).max().unwrap_or(0);
        self.has_checkpoints
            || self.storage.catalog.has_undo_states()
            || dates.iter().any(|(_, at)| newest - at >= HISTORY_SECONDS_MIN)
    }

    /// The entry has the layout of a data folder, so `export` reads it. `unsaved_copy` is the newest data of this board, if
    /// only the store has it.
    fn set_store_aside(&mut self, unsaved_copy: Option<CheckpointId>) -> Result<(), FolderError> {
        if self.site.is_live() {
            self.storage.in_place().leave_live_folder()?;
        }
        let why = self.why_store(unsaved_copy);
        self.move_store_aside(why)
    }

    fn why_store(&mut self, unsaved_copy: Option<CheckpointId>) -> Why {
        let stored = self.storage.stored_states().unwrap_or_default();
        let list = self.storage.catalog.undo_list();
        let undo = list.states.into_iter().chain(list.before_takeovers).map(|state| state.id);
        let states = stored.into_iter().take(STATES_KEPT_MAX).chain(undo);
        let why = self.site.why_states(states, "of the removed service");
        Why { origin: unsaved_copy.map(Origin::of_copy), ..why }
    }

    fn move_store_aside(&mut self, why: Why) -> Result<(), FolderError> {
        let store = self.site.folder().to_owned();
        self.storage.in_place().close_volume();
        self.storage.manifests.store = None;
        self.storage.in_place().finish_deletion();
        self.site.take_store(&store, why).map_err(failed(&store))
    }

    /// As [`Self::unpack_last_copies`], but a state in place is not copied. Returns whether the store is gone.
    fn retire_last_copies(
        &mut self,
        unsaved_copy: &mut Option<CheckpointId>,
    ) -> Result<bool, FolderError> {
        if let Some(id) = self.last_copy()?.filter(|_| !self.site.is_live())
            && let Some(root) = self.storage.in_place().kept_root(id)?
        {
            self.retire_private(id, &root).inspect_err(|_| *unsaved_copy = Some(id))?;
            return Ok(true);
        }
        self.unpack_last_copies(unsaved_copy).map(|()| false)
    }

    /// Keeps the states that no folder here has. They may be the only ones: a board that has just died still counts as up.
    /// If that fails for the newest state, `unsaved_copy` names it.
    fn unpack_last_copies(
        &mut self,
        unsaved_copy: &mut Option<CheckpointId>,
    ) -> Result<(), FolderError> {
        if let Some(id) = self.last_copy()? {
            self.unpack(id, why_last_copy(), BadLog::Fails, None)
                .inspect_err(|_| *unsaved_copy = Some(id))?;
        }
        self.unpack_full_state()
    }

    fn unpack_full_state(&mut self) -> Result<(), FolderError> {
        let all = self.storage.stored_states()?;
        let full = self.storage.catalog.full_state().filter(|id| all.contains(id));
        full.map_or(Ok(()), |id| self.unpack(id, why_last_copy(), BadLog::Fails, None))
    }

    /// The newest state, if it is newer than the folder here.
    fn last_copy(&mut self) -> Result<Option<CheckpointId>, FolderError> {
        let has_state = |mark: &EpochMarker| {
            !is_unpassed(&self.site.service, mark.epoch)
                && has_files(&self.site.service.join(&mark.state)).unwrap_or(false)
        };
        let last_run =
            EpochMarker::read(&self.site.service)?.filter(has_state).map(|mark| mark.epoch);
        let newest = self.storage.stored_states()?.pop();
        Ok(newest.filter(|id| Some(id.epoch) > last_run.max(self.retired)))
    }

    /// Sets a state of the store aside as plain files, unless that was done before. The newest state gets the write log
    /// that this board has received after it: those writes were acknowledged. `next` is as for [`set_aside`].
    fn unpack(
        &mut self,
        id: CheckpointId,
        why: Why,
        on_bad_log: BadLog,
        next: Option<&State>,
    ) -> Result<(), FolderError> {
        let mut why = of_copy(id, why);
        let state = self.storage.state(id)?;
        let is_newest = self.storage.stored_states()?.last() == Some(&id);
        let has_log = is_newest && !is_empty(&self.site.log_folder().inbox());
        let replay = if has_log { Replay::ForCopy } else { Replay::No };

        let has_nothing = state.is_empty() && !has_log;
        let is_this_copy = |entry: &Entry| {
            entry.note.why.origin == why.origin && entry.note.why.about.starts_with(&why.about)
        };
        if has_nothing || Aside::of(&self.site.service).entries().iter().any(is_this_copy) {
            return Ok(());
        }

        // Of a large state in place, only the files that differ from `next` are set aside. `why` then says so.
        if let State::InPlace { root, .. } = &state
            && !self.site.is_live()
        {
            let files = self.select(root, next, &mut why)?;
            if files.without.is_some() {
                return self.unpack_differing(id, files, why, replay);
            }
        }
        self.unpack_whole(&state, why, replay, on_bad_log)
    }

    /// Sets some files of a state aside. Only a fold shows which files its log changes.
    fn unpack_differing(
        &mut self,
        id: CheckpointId,
        files: Selection<'_>,
        why: Why,
        replay: Replay,
    ) -> Result<(), FolderError> {
        if self.storage.fold_to((id, files.root), replay).is_ok() {
            let root = &self.storage.volume()?.head().clone();
            return self.copy_aside(Selection { root, without: files.without }, "", why);
        }

        self.copy_aside(files, "", why)?;
        if replay != Replay::No {
            self.set_log_aside(id).map_err(failed(self.site.folder()))?;
        }
        Ok(())
    }

    /// Sets all files of a state aside.
    fn unpack_whole(
        &mut self,
        state: &State,
        why: Why,
        replay: Replay,
        on_bad_log: BadLog,
    ) -> Result<(), FolderError> {
        let (id, store) = (state.id(), self.site.folder());
        if lacks_space(store, state.bytes() + RESERVE_BYTES) {
            return Err(failed(store)(ErrorKind::StorageFull.into()));
        }

        let _meter = self.site.meter(Phase::SetAside);
        let mut lacks_log = false;
        let write = |to: &Path| {
            self.storage.write_state(id, to).map_err(io::Error::other)?;
            if replay != Replay::No
                && let Err(error) = self.storage.replay_log(id, to, replay)
            {
                if on_bad_log == BadLog::Fails {
                    return Err(io::Error::other(format!(
                        "its write log cannot be applied: {error}"
                    )));
                }
                tracing::warn!(instance = %self.site.instance, %error, "its last copy lacks the newest writes");
                lacks_log = true;
            }
            io::Result::Ok(())
        };
        Aside::of(&self.site.service).write("", why, write).map_err(failed(store))?;

        if lacks_log {
            self.set_log_aside(id).map_err(failed(store))?;
        }
        Ok(())
    }

    /// Sets aside what can be read of the write log after the state `id`. It is copied, because the next epoch may
    /// already use its folder.
    fn set_log_aside(&self, id: CheckpointId) -> io::Result<()> {
        let inbox = self.site.log_folder().inbox();
        let first = ckpt(id);
        let from = Folder::open(&inbox)?;
        let all = segments(&inbox)?;

        let about =
            format!("the write log after snapshot {first}, which could not be applied to it");
        Aside::of(&self.site.service).write("log", Why::new("write-log", about), |to| {
            let into = open_parent(to)?.make_folders("log", 0o700)?;
            for segment in all.iter().filter(|segment| segment.0 >= first) {
                let name = segment.0.to_string();
                let mut copy = into.create(name.as_str(), 0o600)?;
                let copied = from.file(name.as_str()).and_then(|mut file| io::copy(&mut file, &mut copy));
                if let Err(error) = copied {
                    tracing::warn!(instance = %self.site.instance, %error, "a part of its write log cannot be set aside");
                }
                copy.sync_all()?;
            }
            into.sync()
        })
    }
}

/// Sets aside the superseded writes that a start of `epoch` would replace.
pub(super) fn before_begin(
    worker: &mut StoreWorker,
    epoch: Epoch,
    begin: Begin,
) -> Result<(), FolderError> {
    // The service is to have the writes after that state. If only its folder has them, that is kept or set aside.
    let service = &worker.site.service;
    if let (Begin::From(id), Some(mark)) = (begin, EpochMarker::read(service)?)
        && worker.replays_log
        && (id.epoch..epoch).contains(&mark.epoch)
        && !worker.keeps_folder(id, epoch)?
    {
        Superseded::Newer.note(service, mark.epoch).map_err(failed(service))?;
    }

    let next = match begin {
        Begin::From(id) if worker.site.is_live() => match worker.storage.state(id) {
            // The start fails and replaces nothing.
            Err(error) if error.is_loss() => return Ok(()),
            next => Some(next?),
        },
        _ => None,
    };
    worker.set_superseded_aside_for(epoch, next.as_ref())
}

/// Sets aside what a start of `epoch` from the state `id` would replace, unless that is an older version of the state.
pub(super) fn before_replacing(
    worker: &mut StoreWorker,
    (service, state): (&Path, &str),
    (mark, epoch): (Option<&EpochMarker>, Epoch),
    id: CheckpointId,
) -> Result<(), FolderError> {
    // If the state cannot be read, the start fails and replaces nothing.
    let next = match worker.storage.state(id) {
        Err(error) if error.is_loss() => return Ok(()),
        next => next?,
    };
    set_aside_unless_older(worker, (service, state), (mark, epoch), &next)
}

/// Sets the state folder aside before `next` replaces it in `epoch`, unless it is only an older version of `next`.
///
/// It is an older version if its marker `mark` names this folder, and an epoch from the start of the history of `next`
/// (see [`SINCE`]) up to `epoch`.
fn set_aside_unless_older(
    worker: &mut StoreWorker,
    (service, state): (&Path, &str),
    (mark, epoch): (Option<&EpochMarker>, Epoch),
    next: &State,
) -> Result<(), FolderError> {
    // No folder of this mesh is an older version of a state that an operator has uploaded.
    let history_start = if next.id().is_given() { epoch } else { read_since(&next.root_meta()?) };

    // Clients may have reached the trial, and its writes are in no later state, whatever its epoch is.
    if mark.is_some_and(|mark| Superseded::Trial.recorded_epoch(service) == Some(mark.epoch)) {
        set_aside(worker, (service, state), Superseded::Trial.why(), Some(next))?;
        Superseded::Trial.withdraw(service);
        return Ok(());
    }

    let about = match mark.filter(|mark| mark.state == state) {
        Some(mark) if (history_start..=epoch).contains(&mark.epoch) => return Ok(()),
        Some(_) => BEFORE_SINCE,
        // No marker says that the service has run in this folder.
        None => "the files that were in the state folder when the service moved here",
    };
    set_aside(worker, (service, state), Why::new("replaced", about), Some(next)).map(drop)
}

/// Sets the folder `old` aside, because the service file names another one.
pub(super) fn change_folder(
    worker: &mut StoreWorker,
    service: &Path,
    old: &str,
) -> Result<(), FolderError> {
    let about = format!("the state folder `{old}`, which the service file does not name");
    set_aside(worker, (service, old), Why::new("state-folder", about), None)?;
    forget_disk(service).map_err(failed(service))
}

/// Sets the content of a state folder aside, and returns whether it had any. `next` is the state that replaces it.
pub(super) fn set_aside(
    worker: &mut StoreWorker,
    (service, state): (&Path, &str),
    why: Why,
    next: Option<&State>,
) -> Result<bool, FolderError> {
    if worker.site.is_live_in(state) {
        return worker.set_live_aside(state, why, next);
    }
    move_aside(worker, service, state, why)
}

/// As [`set_aside`], for files that no state needs. An operator's link or mount point stays, with an empty folder.
fn move_aside(
    worker: &mut StoreWorker,
    service: &Path,
    state: &str,
    why: Why,
) -> Result<bool, FolderError> {
    // Such a name could lead out of the folder of the service.
    if !Path::new(state).components().all(|part| matches!(part, Component::Normal(_))) {
        return Ok(false);
    }

    let link = service.join(state);
    let found = StateFolder::find(service, state)?;
    if let FolderMatch::Missing(why) = found.identify() {
        return Err(FolderError::Missing(why));
    }
    let folder = found.path();
    if is_empty(folder) {
        return Ok(false);
    }
    if let Some(disk) = place::mount_below(folder) {
        // The mount would move along with the folder.
        let source =
            io::Error::other("a disk is mounted there, inside the state folder: unmount it");
        return Err(FolderError::SetAside { path: disk, source });
    }

    worker.storage.manifests.previous = None;
    let aside = Aside::of(service);
    let moved = if is_own_link(&link) {
        forget_disk(service)
            .and_then(|()| take_folder(&aside, folder, why))
            .and_then(|()| Folder::open(service)?.remove_file(state))
    } else if found.place.is_fixed() {
        // The folder itself cannot be renamed, so only its content moves.
        Folder::open(folder).and_then(|folder| aside.take_content(&folder, why))
    } else if folder == link {
        take_folder(&aside, folder, why)
    } else {
        // An operator's link leads here, and must still lead to a folder afterwards.
        take_and_recreate(&aside, folder, why)
    };
    moved.map(|()| true).map_err(|source| FolderError::SetAside { path: folder.to_owned(), source })
}

/// Sets a folder aside, and creates an empty one with the same disk mark. Without the marker, the disk would not be
/// recognized.
fn take_and_recreate(aside: &Aside, folder: &Path, why: Why) -> io::Result<()> {
    let (parent, name) = (open_parent(folder)?, folder.file_name().unwrap_or_default());
    let (old, status) = (parent.folder(name)?.open_itself()?, parent.status(name)?);
    let mut mark = [0; 256];
    let length = fgetxattr(old, place::MARK, mark.as_mut_slice());

    take_folder(aside, folder, why)?;
    let new = parent.make_folders(name, status.mode)?;
    // Some disks have no owners.
    let _ = new.set_owner("", Some(status.uid), Some(status.gid));
    if let Ok(length) = length {
        fsetxattr(new.open_itself()?, place::MARK, &mark[..length], XattrFlags::empty())?;
    }
    new.sync().and_then(|()| parent.sync())
}

/// Lists what earlier releases have set aside for the service in this folder.
pub fn adopt_earlier(service: &Path) {
    let aside = Aside::of(service);
    let state = EpochMarker::read(service).ok().flatten();
    let found = state.and_then(|mark| StateFolder::find(service, &mark.state).ok());
    let beside = found.map(|found| {
        let name = found.path().file_name().unwrap_or_default();
        (open_parent(found.path()), format!("{}~", name.display()))
    });
    let image = legacy::open_image(service).map(|image| (Ok(image), String::new()));

    let all = [Some((Folder::open(service), String::new())), beside, image];
    for (holder, start) in all.into_iter().flatten() {
        if let Ok(Err(error)) = holder.map(|holder| aside.adopt(&holder, &start)) {
            tracing::warn!(%error, "data in {} cannot be listed", service.display());
        }
    }
}

/// The attribute [`SINCE`] of a state, or epoch 0 if it has none.
fn read_since(root: &Meta) -> Epoch {
    let since = root.xattrs.iter().find(|xattr| xattr.name.0 == SINCE.as_bytes());
    let number = since.and_then(|xattr| std::str::from_utf8(&xattr.value.0).ok()?.parse().ok());
    Epoch(number.unwrap_or(0))
}

/// Records in the state that folders of earlier epochs are not older versions of it.
pub(crate) fn store_since(state: &Path, epoch: Epoch) {
    let Ok(folder) = Folder::open(state).and_then(|folder| folder.open_itself()) else { return };
    // Some file systems have no attributes. Then a board must have seen the removal.
    let _ = fsetxattr(folder, SINCE, epoch.0.to_string().as_bytes(), XattrFlags::empty());
}

/// Why the folder of a removed service is set aside. No later service continues with the writes of a trial.
pub(super) fn why_removed(worker: &StoreWorker, mark: &EpochMarker, about: &str) -> Why {
    if is_unpassed(&worker.site.service, mark.epoch) {
        return Superseded::Unpassed.why();
    }
    let is_unsynced = worker.run_note(mark).map(|note| note.is_unsynced(&worker.site.service));
    Why::removed_folder(mark, is_unsynced, about)
}

fn why_last_copy() -> Why {
    Why::new("removed", "a copy of the removed service, which may lack the last writes")
}

/// Adds that the data is the state `id`.
fn of_copy(id: CheckpointId, why: Why) -> Why {
    Why {
        about: format!("{}, snapshot {}", why.about, ckpt(id)),
        origin: Some(Origin::of_copy(id)),
        ..why
    }
}
