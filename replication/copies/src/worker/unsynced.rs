//! Decides by the [last run](RunNote) whether a state folder survives a reboot.
//!
//! The node decides that by the present version. The two differ if `commit = "standby"` was set or removed in between, or
//! if the folder was synced after a stop.

#![warn(clippy::disallowed_methods)]

use std::io::ErrorKind;

use hedgerow_core::base::id::Epoch;
use hedgerow_core::interface::io::Begin;
use hedgerow_core::state::table::CheckpointId;
use hedgerow_sys::beneath::Folder;

use crate::aside::Why;
use crate::disk::is_nearly_full;
use crate::error::{FolderError, failed};
use crate::folder::identity::{FolderMatch, StateFolder};
use crate::folder::run_note::RunNote;
use crate::folder::{EpochMarker, links};
use crate::in_place::place::copy::Selection;
use crate::state::ckpt;
use crate::worker::undo::NextVersion;
use crate::worker::{StoreWorker, fallback, start};

impl StoreWorker {
    /// The note of the run that has left `mark`. None: a release before 0.5.0 has started that run.
    pub(super) fn run_note(&self, mark: &EpochMarker) -> Option<RunNote> {
        let writer = self.storage.catalog.writer().filter(|(_, epoch)| *epoch == mark.epoch);
        RunNote::read(&self.site.service)
            .filter(|note| writer.is_none_or(|(version, _)| version == note.version))
    }

    /// Whether the folder of `mark` may lack acknowledged writes after a reboot. None: that is unknown.
    fn is_unsynced(&self, mark: &EpochMarker, next: NextVersion) -> Option<bool> {
        let is_same_version = self.storage.catalog.writer() == Some((next.digest, mark.epoch));
        let noted = self.run_note(mark).map(|note| note.is_unsynced(&self.site.service));
        noted.or(is_same_version.then_some(next.commits))
    }

    /// See [`RunNote::began_after`]. Call it before the start.
    pub(super) fn state_behind_folder(
        &self,
        begin: Begin,
        next: NextVersion,
    ) -> Result<Option<CheckpointId>, FolderError> {
        let Begin::GoOn { after_power_cut: Some(newest) } = begin else { return Ok(None) };
        let mark = EpochMarker::read(&self.site.service)?;
        Ok(mark.filter(|mark| self.is_unsynced(mark, next) != Some(true)).map(|_| newest))
    }

    /// The state `id` is about to replace the folder after a power cut. If the run has had no state of its own, a copy of
    /// the files that differ is set aside.
    pub(super) fn before_return_to_commit(
        &mut self,
        mark: &EpochMarker,
        id: CheckpointId,
    ) -> Result<(), FolderError> {
        if self.run_note(mark).is_none_or(|note| note.began_after != Some(id)) {
            return Ok(());
        }

        let about = format!(
            "files that differ from state {}, which has replaced them after a power cut",
            ckpt(id)
        );
        let why = Why::new("unsent", about);
        match self.storage.in_place().kept_root(id)? {
            Some(root) => {
                self.storage.in_place().catch_up()?;
                let head = self.storage.volume()?.head().clone();
                self.copy_aside(Selection { root: &head, without: Some(&root) }, "", why)
            }
            None => fallback::copy_newer_files(self, (&mark.state, ""), id, why),
        }
    }

    /// Corrects the node's `begin` and [`Self::continues_folder`] for the last run. None: the commits of that run are lost.
    pub(super) fn follow_last_run(
        &mut self,
        begin: Begin,
        next: NextVersion,
    ) -> Result<Option<Begin>, FolderError> {
        let Some(mark) = EpochMarker::read(&self.site.service)? else { return Ok(Some(begin)) };
        let is_unsynced = self.is_unsynced(&mark, next);
        if !mark.lost_power() {
            if is_unsynced != Some(false) && !next.commits {
                self.sync_folder(&mark)?;
            }
            return Ok(Some(begin));
        }

        self.continues_folder &= is_unsynced == Some(false);
        Ok(match (begin, is_unsynced) {
            (Begin::GoOn { .. }, Some(true)) if !next.commits => next.after_commits,
            (Begin::GoOn { .. }, Some(false)) => Some(Begin::GoOn { after_power_cut: None }),
            _ => Some(begin),
        })
    }

    /// Syncs the folder of a run with `commit = "standby"` that has ended. Later edits then survive a reboot.
    pub fn sync_ended_run(&self) -> Result<(), FolderError> {
        let service = &self.site.service;
        let mark = EpochMarker::read(service)?.filter(|mark| !mark.lost_power());
        let note = mark.as_ref().and_then(|mark| self.run_note(mark));
        let Some((mark, note)) = mark.zip(note).filter(|(_, note)| note.is_unsynced(service))
        else {
            return Ok(());
        };

        match links::ended_at(service) {
            Some(end) if self.sync_folder(&mark)? => {
                links::sync_end(service)?;
                RunNote { synced_after: Some(end), ..note }.write(service)
            }
            // The mark of the end did not fit.
            None if is_nearly_full(service) => Err(failed(service)(ErrorKind::StorageFull.into())),
            _ => Ok(()),
        }
    }

    /// Returns false if the folder is missing. A start reports that.
    fn sync_folder(&self, mark: &EpochMarker) -> Result<bool, FolderError> {
        let found = StateFolder::find(&self.site.service, &mark.state).ok();
        let Some(found) = found.filter(|it| it.identify() == FolderMatch::Same) else {
            return Ok(false);
        };
        let folder = Folder::open(found.path()).and_then(|folder| folder.open_itself());
        let Ok(folder) = folder else { return Ok(false) };
        rustix::fs::syncfs(folder).map_err(|error| failed(found.path())(error.into()))?;
        Ok(true)
    }

    /// Prepares the folder of a stopped service after a reboot, as a start of `next` would. Then the folder can be
    /// captured. If that start returns to the last commit of its own version, the state with that commit serves instead.
    pub fn adopt_after_reboot(&mut self, epoch: Epoch, next: NextVersion) {
        let service = self.site.service.clone();
        let mark = EpochMarker::read(&service).ok().flatten();
        if let Some(mark) = mark.filter(|mark| mark.epoch == epoch && mark.lost_power()) {
            let begin = match self.is_unsynced(&mark, next) {
                Some(true) | None if next.commits => None,
                Some(true) => next.after_commits,
                Some(false) | None => Some(Begin::GoOn { after_power_cut: None }),
            };
            // The capture reports a folder that is missing, or that is still of an earlier boot.
            let _ = begin.map(|begin| start::begin(self, &service, &mark.state, epoch, begin));
        }
        // The confirmation of the stop reports a failure.
        let _ = self.sync_ended_run();
    }
}
