//! Decides by the [last run](LastRun) whether a state folder survives a reboot.
//!
//! The node decides that by the present version. The two differ if `commit = "standby"` was set or removed in between.

#![warn(clippy::disallowed_methods)]

use hedgerow_core::base::id::Epoch;
use hedgerow_core::interface::io::Begin;
use hedgerow_sys::beneath::Folder;

use crate::error::{FolderError, failed};
use crate::folder::identity::StateFolder;
use crate::folder::last_run::LastRun;
use crate::folder::{EpochMarker, links};
use crate::worker::undo::NextVersion;
use crate::worker::{StoreWorker, start};

impl StoreWorker {
    /// The note of the run that has left `mark`. None: a release before 0.5.0 has started that run.
    pub(super) fn last_run(&self, mark: &EpochMarker) -> Option<LastRun> {
        let writer = self.storage.catalog.writer().filter(|(_, epoch)| *epoch == mark.epoch);
        LastRun::read(&self.site.service)
            .filter(|run| writer.is_none_or(|(version, _)| version == run.version))
    }

    /// Whether the folder of `mark` may lack acknowledged writes after a reboot. None: that is unknown.
    fn is_unsynced(&self, mark: &EpochMarker, next: NextVersion) -> Option<bool> {
        let is_same_version = self.storage.catalog.writer() == Some((next.digest, mark.epoch));
        let noted = self.last_run(mark).map(|run| run.is_unsynced);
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
        let Some(mark) = mark.filter(|_| !links::may_run(service)) else { return Ok(()) };
        let Some(run) = self.last_run(&mark).filter(|run| run.is_unsynced) else { return Ok(()) };

        self.sync_folder(&mark)?;
        LastRun { is_unsynced: false, ..run }.record(service)
    }

    fn sync_folder(&self, mark: &EpochMarker) -> Result<(), FolderError> {
        // A start reports a folder that is missing.
        let Ok(found) = StateFolder::find(&self.site.service, &mark.state) else { return Ok(()) };
        let Ok(folder) = Folder::open(found.path()).and_then(|it| it.open_itself()) else {
            return Ok(());
        };
        rustix::fs::syncfs(folder).map_err(|error| failed(found.path())(error.into()))
    }

    /// Accepts the folder of a stopped service after a reboot, as its next start would. Then the folder can be captured.
    /// `after_commits` is as in a [`NextVersion`].
    pub fn adopt_after_reboot(&mut self, epoch: Epoch, after_commits: Option<Begin>) {
        let service = self.site.service.clone();
        let mark = EpochMarker::read(&service).ok().flatten();
        if let Some(mark) = mark.filter(|mark| mark.epoch == epoch && mark.lost_power()) {
            let is_unsynced = self.last_run(&mark).is_some_and(|run| run.is_unsynced);
            let plain = Some(Begin::GoOn { after_power_cut: None });
            // The capture reports a folder that is missing, or that is still of an earlier boot.
            if let Some(begin) = if is_unsynced { after_commits } else { plain } {
                let _ = start::begin(self, &service, &mark.state, epoch, begin);
            }
        }
        // The next start tries that again.
        let _ = self.sync_ended_run();
    }
}
