//! Decides by the [last run](RunNote) whether a state folder survives a reboot.
//!
//! The node decides that by the present version. The two differ if `commit = "standby"` was set or removed in between, or
//! if the folder was synced after a stop.

#![warn(clippy::disallowed_methods)]

use hedgerow_core::base::id::Epoch;
use hedgerow_core::interface::io::Begin;
use hedgerow_sys::beneath::Folder;

use crate::error::{FolderError, failed};
use crate::folder::identity::{FolderMatch, StateFolder};
use crate::folder::run_note::RunNote;
use crate::folder::{EpochMarker, links};
use crate::worker::undo::NextVersion;
use crate::worker::{StoreWorker, start};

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
        let Some((mark, end)) = mark.zip(links::ended_at(service)) else { return Ok(()) };

        if let Some(note) = self.run_note(&mark).filter(|note| note.is_unsynced(service))
            && self.sync_folder(&mark)?
        {
            RunNote { synced_after: Some(end), ..note }.write(service)?;
        }
        Ok(())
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
