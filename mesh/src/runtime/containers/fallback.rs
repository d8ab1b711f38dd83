//! Chooses the memory with which containers start.
//!
//! A run that was interrupted on this board continues from its last copy, as it would on the standby. If memory cannot
//! be restored, the next attempt takes the previous state, and then the newest state without its memory.

#![warn(clippy::disallowed_methods)]

use std::io;
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use hedgerow_containers::memory;
use hedgerow_containers::plan::FOLDER;
use hedgerow_containers::reports::Reports;
use hedgerow_copies::folder::EpochMarker;
use hedgerow_copies::queue::Queue;
use hedgerow_copies::state::ckpt;
use hedgerow_copies::worker::fallback;
use hedgerow_core::interface::io::{Begin, Exit};
use hedgerow_core::service::containers::VOLUMES;
use hedgerow_core::service::spec::Commit;
use hedgerow_core::state::table::CheckpointId;
use hedgerow_sys::beneath::Folder;

use super::super::state::State;
use super::super::worker::Thread;
use crate::runtime::backend::{Job, Run};
use crate::runtime::error::{OciError, StartError};

/// The marker file that names the run which has started last.
const MARKER: &str = "run";
/// No valid marker is longer.
const MARKER_BYTES_MAX: u64 = 1024;

pub(super) struct Fallback<'a> {
    job: &'a Job,
    /// The state that the node has chosen, and its store. None: the service continues in its own folder.
    newest: Option<(CheckpointId, Queue)>,
    /// Whether the previous state is still to be tried.
    may_roll_back: bool,
    lost_power: bool,
    /// The store, if the service continues in its own folder and may lose its newest writes.
    own_store: Option<Queue>,
}

impl<'a> Fallback<'a> {
    /// Call it before the state is prepared. None for a drill, which must report a failure.
    pub(super) fn new(job: &'a Job, state: &State) -> Result<Option<Self>, StartError> {
        let State::Chosen { begin, taken_over, .. } = state else { return Ok(None) };
        let newest = match begin {
            Begin::From(id) => Some((*id, state.queue(job)?)),
            Begin::GoOn { .. } | Begin::Empty { .. } => None,
        };
        let mark = EpochMarker::read(&job.folder).ok().flatten();
        let lost_power = newest.is_none() && mark.is_some_and(|mark| mark.lost_power());
        // The previous state lacks the newest writes. Only a crash may lose writes, and only those without a commit.
        let may_lose = job.spec.replicate.commit != Commit::Standby;
        let may_roll_back = may_lose && *taken_over;
        let resumes = may_lose && matches!(begin, Begin::GoOn { .. });
        let own_store = resumes.then(|| state.queue(job)).transpose()?;
        Ok(Some(Self { job, newest, may_roll_back, lost_power, own_store }))
    }

    /// Call it when the state is prepared, and before the plan is written.
    pub(super) fn choose_first(&mut self, thread: &Thread, run: &Run) -> Result<(), StartError> {
        // Memory in the service's own folder is not synced. After a power cut it may be a mix of two moments.
        if self.lost_power {
            self.discard()?;
        }
        let Some(copy) = self.copy_of_interrupted(run) else { return Ok(()) };
        thread
            .remark(format!("it was cut off, and continues from its last copy, {}", ckpt(copy.0)));
        self.newest = Some(copy);
        self.put_newest()
    }

    fn copy_of_interrupted(&mut self, run: &Run) -> Option<(CheckpointId, Queue)> {
        let (queue, folder) = (self.own_store.take()?, marker_folder(&self.job.folder).ok()?);
        let interrupted = folder.read_to_string(MARKER, MARKER_BYTES_MAX).ok()? == name_of(run)
            && Reports::of(&self.job.folder).failure().is_none();
        let (seconds, nanos) = folder.status(MARKER).ok().filter(|_| interrupted)?.modified;
        let began = UNIX_EPOCH.checked_add(Duration::new(seconds.try_into().ok()?, nanos))?;
        let id = queue.wait(move |worker| fallback::recent(worker, began)).ok()??;
        if id.epoch != run.epoch {
            return None;
        }
        let saved = queue.wait(move |worker| {
            fallback::set_newer_files_aside(worker, VOLUMES, hedgerow_containers::LAYERS, id)
        });
        if let Err(error) = saved.ok()? {
            tracing::warn!(%error, "a service continues with its files and without its memory");
            return None;
        }
        Some((id, queue))
    }

    /// Prepares the state folder for the next try, and tells the operator.
    pub(super) fn step(&mut self, thread: &Thread, why: &str) -> Result<(), StartError> {
        let instead = match self.roll_back() {
            Some(before) => format!("it continues from the snapshot before, {}", ckpt(before)),
            None => {
                self.put_newest()?;
                self.discard()?;
                "it was started with its newest files and without its memory".to_owned()
            }
        };
        thread.remark(format!("its memory could not be restored ({why}), so {instead}"));
        Ok(())
    }

    fn roll_back(&mut self) -> Option<CheckpointId> {
        let (newest, queue) =
            self.newest.clone().filter(|_| std::mem::take(&mut self.may_roll_back))?;
        let folder = self.job.folder.clone();
        let restored = queue.wait(move |worker| {
            let before = fallback::shortly_before(worker, newest)?;
            fallback::begin_from(worker, &folder, VOLUMES, before).ok().map(|()| before)
        });
        restored.ok().flatten()
    }

    fn put_newest(&self) -> Result<(), StartError> {
        let Some((newest, queue)) = self.newest.clone() else { return Ok(()) };
        let folder = self.job.folder.clone();
        let put = queue.wait(move |worker| fallback::begin_from(worker, &folder, VOLUMES, newest));
        Ok(put??)
    }

    fn discard(&self) -> Result<(), OciError> {
        memory::discard(&self.job.folder).map_err(OciError::OldMemory)
    }
}

/// Writes the marker of a run. Without it, the next start on this board restores no memory.
pub(super) fn record_start(service: &Path, run: &Run) {
    let _ = marker_folder(service)
        .and_then(|folder| folder.replace(MARKER, name_of(run).as_bytes(), 0o600));
}

/// A program that has crashed or hangs must not get its memory back.
pub(super) fn record_end(service: &Path, exit: &Exit) {
    if *exit != Exit::Fenced {
        let _ = marker_folder(service).and_then(|folder| folder.remove_file(MARKER));
    }
}

fn marker_folder(service: &Path) -> io::Result<Folder> {
    Folder::open(service)?.folder(FOLDER)
}

fn name_of(run: &Run) -> String {
    format!("{} {}", run.epoch.0, run.digest)
}
