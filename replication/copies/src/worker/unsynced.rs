//! Decides by the [last run](RunNote) whether a state folder survives a reboot.
//!
//! The node decides that by the present version. The two differ if `commit = "standby"` was set or removed in between, or
//! if the folder was synced after a stop. If the last run is unknown, the service continues with either the folder or the
//! stored state, and the files of the other one are set aside.

#![warn(clippy::disallowed_methods)]

use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::io::ErrorKind;
use std::ops::ControlFlow;
use std::path::Path;

use hedgerow_core::base::id::{Digest16, Epoch};
use hedgerow_core::interface::io::Begin;
use hedgerow_core::state::table::CheckpointId;
use hedgerow_sys::beneath::Folder;
use hedgerow_volume::tree::Root;

use crate::aside::{Why, walk};
use crate::disk::is_nearly_full;
use crate::error::{FolderError, failed};
use crate::folder::identity::{FolderMatch, StateFolder};
use crate::folder::run_note::RunNote;
use crate::folder::{EpochMarker, links};
use crate::in_place::place::copy::Selection;
use crate::state::ckpt;
use crate::worker::undo::NextVersion;
use crate::worker::{StoreWorker, fallback, start};

/// The data that does not continue after a power cut, and whose files are set aside.
#[derive(Clone, Copy, Hash)]
enum Replaced {
    Folder,
    State,
}

impl StoreWorker {
    /// The note of the run that has left `mark`. None: release 0.4.0 has started that run, and the journal
    /// names another version.
    pub(super) fn run_note(&self, mark: &EpochMarker) -> Option<RunNote> {
        let writer = self.storage.catalog.writer().filter(|(_, epoch)| *epoch == mark.epoch);
        RunNote::read(&self.site.service)
            .or(self.unwritten_note)
            .filter(|note| writer.is_none_or(|(version, _)| version == note.version))
    }

    /// As [`RunNote::record`]. A note that does not fit is kept in memory.
    pub(crate) fn record_run(
        &mut self,
        (version, commits): (Digest16, bool),
        began_after: Option<CheckpointId>,
    ) -> Result<(), FolderError> {
        let began_after = began_after.or(self.unwritten_note.and_then(|note| note.began_after));
        let written = RunNote::record(&self.site.service, (version, commits), began_after);
        let note = RunNote { version, commits, synced_after: None, began_after };
        self.unwritten_note = written.is_err().then_some(note);
        written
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

    /// The state `id` is about to replace the folder after a power cut. A copy of the files that differ is set aside, unless
    /// that state is known to be from a run with commits.
    pub(crate) fn before_return_to_commit(
        &mut self,
        mark: &EpochMarker,
        id: CheckpointId,
    ) -> Result<(), FolderError> {
        let is_of_run = |earlier: CheckpointId| id.epoch == mark.epoch && id > earlier;
        if self.run_note(mark).is_some_and(|note| note.began_after.is_none_or(is_of_run)) {
            return Ok(());
        }
        self.set_aside_once(mark, id, Replaced::Folder)
    }

    fn set_folder_files_aside(
        &mut self,
        mark: &EpochMarker,
        id: CheckpointId,
    ) -> Result<(), FolderError> {
        let about = format!(
            "files that differ from snapshot {}, which has replaced them after a power cut",
            ckpt(id)
        );
        let why = Why::new("unsent", about);
        match self.storage.in_place().kept_root(id)? {
            Some(root) => {
                let head = self.present_root()?;
                self.copy_aside(Selection { root: &head, without: Some(&root) }, "", why)
            }
            None => fallback::copy_newer_files(self, (&mark.state, ""), id, why),
        }
    }

    /// The folder of an unknown run is about to continue after a power cut. Sets the state `id` aside, which may have commits
    /// that the folder lacks.
    fn set_commits_aside(&mut self, id: CheckpointId) -> Result<(), FolderError> {
        let about = "needed only if the service had `commit = \"standby\"` when the power failed";
        let Some(root) = self.storage.in_place().kept_root(id)?.filter(|_| self.site.is_live())
        else {
            return self.set_state_aside(id, Why::new("unproven", format!("a copy, {about}")));
        };

        let head = self.present_root()?;
        let copy = |worker: &mut Self, root: &Root, files: &str| {
            let why = Why::new(
                "unproven",
                format!("{files} of snapshot {} that differ, {about}", ckpt(id)),
            );
            worker.copy_aside(Selection { root, without: Some(&head) }, "", why)
        };
        match copy(self, &root, "files") {
            Err(error) if error.is_loss() => {
                let intact = self.storage.in_place().intact_part(&root)?;
                copy(self, &intact, "the undamaged files")
            }
            copied => copied,
        }
    }

    /// Makes no second copy for the same state `id` unless a file has changed. Otherwise a start that keeps failing would fill
    /// the disk.
    fn set_aside_once(
        &mut self,
        mark: &EpochMarker,
        id: CheckpointId,
        replaced: Replaced,
    ) -> Result<(), FolderError> {
        let found = StateFolder::find(&self.site.service, &mark.state)?;
        let mut digest = DefaultHasher::new();
        (id.epoch.0, id.seq, replaced, &mark.boot).hash(&mut digest);
        let walked = Folder::open(found.path()).and_then(|top| {
            walk::files(&top, Path::new(""), |path, status| {
                (path, status.len, status.modified).hash(&mut digest);
                ControlFlow::Continue(())
            })
        });

        let digest = walked.is_ok().then(|| digest.finish());
        if digest.is_none() || digest != self.copied_digest {
            match replaced {
                Replaced::Folder => self.set_folder_files_aside(mark, id)?,
                Replaced::State => self.set_commits_aside(id)?,
            }
            self.copied_digest = digest;
        }
        Ok(())
    }

    fn present_root(&mut self) -> Result<Root, FolderError> {
        self.storage.in_place().catch_up()?;
        Ok(self.storage.volume()?.head().clone())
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
        match begin {
            Begin::GoOn { .. } => self.resume_after_power_cut(&mark, next),
            _ => Ok(Some(begin)),
        }
    }

    /// How `next` continues the epoch of `mark`. None: the commits of the last run are lost.
    fn resume_after_power_cut(
        &mut self,
        mark: &EpochMarker,
        next: NextVersion,
    ) -> Result<Option<Begin>, FolderError> {
        let is_unsynced = self.is_unsynced(mark, next);
        if is_unsynced.unwrap_or(next.commits) {
            return Ok(next.after_commits);
        }

        if is_unsynced.is_none()
            && let Some(Begin::GoOn { after_power_cut: Some(id) }) = next.after_commits
        {
            match self.set_aside_once(mark, id, Replaced::State) {
                // The service could not have continued with that state either.
                Err(error) if error.is_loss() => {
                    tracing::warn!(instance = %self.site.instance, %error, "its last snapshot is not set aside");
                }
                result => result?,
            }
        }
        Ok(Some(Begin::GoOn { after_power_cut: None }))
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

    /// Prepares the folder of a stopped service after a reboot, as a start of `next` would. Then the folder can be captured.
    /// `replays_log` is as for a start.
    pub fn adopt_after_reboot(&mut self, epoch: Epoch, next: NextVersion, replays_log: bool) {
        let service = self.site.service.clone();
        let mark = EpochMarker::read(&service).ok().flatten();
        if let Some(mark) = mark.filter(|mark| mark.epoch == epoch && mark.lost_power()) {
            self.replays_log = replays_log;
            let begun = self.resume_after_power_cut(&mark, next).and_then(|begin| {
                begin
                    .map(|begin| start::begin(self, &service, &mark.state, epoch, begin))
                    .transpose()
            });
            self.replays_log = false;

            // The capture reports a folder that is missing, or that is still of an earlier boot.
            if let Err(error) = begun {
                tracing::warn!(instance = %self.site.instance, %error, "its state folder cannot be recovered");
            }
        }
        // The confirmation of the stop reports a failure.
        let _ = self.sync_ended_run();
    }
}
