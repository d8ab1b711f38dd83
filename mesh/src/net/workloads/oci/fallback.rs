//! The next try after the memory of a state could not be restored: the state before it, then the newest state without its
//! memory.

use super::super::runtime::Job;
use super::super::state::State;
use super::super::worker::Thread;
use crate::containers::memory;
use crate::net::copies::folder::{Mark, again};
use crate::net::copies::store_worker::{Queue, ckpt};
use crate::proto::containers::VOLUMES;
use crate::proto::io::Begin;
use crate::proto::spec::Commit;
use crate::proto::table::CheckpointId;

pub(super) struct Fallback<'a> {
    job: &'a Job,
    /// The state that the node has chosen, and its store. None: the service goes on in its own folder.
    newest: Option<(CheckpointId, Queue)>,
    /// Whether the state before is still to be tried.
    may_go_back: bool,
    lost_power: bool,
}

impl<'a> Fallback<'a> {
    /// Call it before the state is prepared. None for a drill, which must report a failure.
    pub(super) fn new(job: &'a Job, state: &State) -> Result<Option<Self>, String> {
        let State::Chosen { begin, taken_over, .. } = state else { return Ok(None) };
        let newest = match begin {
            Begin::From(id) => Some((*id, state.queue(job)?)),
            Begin::GoOn { .. } | Begin::Empty { .. } => None,
        };
        let mark = Mark::read(&job.folder).ok().flatten();
        let lost_power = newest.is_none() && mark.is_some_and(|mark| mark.lost_power());
        // The state before lacks the newest writes. Only a crash may lose writes, and only those without a commit.
        let may_go_back = *taken_over && job.spec.replicate.commit != Commit::Standby;
        Ok(Some(Self { job, newest, may_go_back, lost_power }))
    }

    /// Memory in the service's own folder is not synced. After a power cut it may be a mix of two moments.
    pub(super) fn distrust_after_power_cut(&self) -> Result<(), String> {
        if self.lost_power { self.discard() } else { Ok(()) }
    }

    /// Prepares the state folder for the next try, and tells the operator.
    pub(super) fn step(&mut self, thread: &Thread, why: &str) -> Result<(), String> {
        let instead = match self.go_back() {
            Some(before) => format!("it continues from the state before, {}", ckpt(before)),
            None => {
                self.put_newest()?;
                self.discard()?;
                "it was started with its newest files and without its memory".to_owned()
            }
        };
        thread.remark(format!("its memory could not be restored ({why}), so {instead}"));
        Ok(())
    }

    fn go_back(&mut self) -> Option<CheckpointId> {
        let (newest, queue) =
            self.newest.clone().filter(|_| std::mem::take(&mut self.may_go_back))?;
        let folder = self.job.folder.clone();
        let went = queue.wait(move |worker| {
            let before = again::shortly_before(worker, newest)?;
            again::begin_from(worker, &folder, VOLUMES, before).ok().map(|()| before)
        });
        went.ok().flatten()
    }

    fn put_newest(&self) -> Result<(), String> {
        let Some((newest, queue)) = self.newest.clone() else { return Ok(()) };
        let folder = self.job.folder.clone();
        let put = queue.wait(move |worker| again::begin_from(worker, &folder, VOLUMES, newest));
        put.map_err(|error| error.to_string())?.map_err(|error| error.to_string())
    }

    fn discard(&self) -> Result<(), String> {
        memory::discard(&self.job.folder).map_err(|error| format!("its old memory: {error}"))
    }
}
