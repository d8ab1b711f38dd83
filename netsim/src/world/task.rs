//! Scheduled work of hosts and operators. The event queue holds only the number of a task.

use hedgerow_core::interface::io::Report;
use hedgerow_core::interface::power::Switch;
use hedgerow_core::service::job::Question;
use hedgerow_core::service::order::Instance;
use hedgerow_core::state::specs::SpecHash;
use hedgerow_core::state::table::CheckpointId;

use super::World;
use super::copy::Fetch;
use super::sick_boards::DISK_RETRY;
use super::write_log::LogBatch;
use crate::queue::{BoardIndex, Due};
use crate::service::Point;
use crate::time::Nanos;

/// A task.
#[derive(Debug)]
pub(super) enum Task {
    /// The agent's process with this number gets the answer whether a service could be started.
    Check(BoardIndex, u32, Instance, SpecHash),
    /// The agent's process with this number gets the due times of a job.
    Calendar(BoardIndex, u32, Instance, Box<Question>),
    /// A service is prepared. The number is that of its shim.
    Begin(BoardIndex, Instance, u64),
    /// The deadline of a shim may have come.
    Deadline(BoardIndex, Instance, u64),
    /// The shim of a paused service has read an extension of its lease.
    Continue(BoardIndex, Instance),
    /// A service that was asked to stop has stopped.
    Stopped(BoardIndex, Instance, u64),
    /// A killed service has left its last system call, and the agent's process with this number learns that.
    Ended(BoardIndex, u32, Instance, Box<Report>),
    /// The sensors of a sick board take a sample.
    Health(BoardIndex),
    /// A version that fails ends by itself.
    Exit(BoardIndex, Instance, u64),
    /// A version passes its trial.
    Passes(BoardIndex, Instance, u64),
    /// A run of a job has done its work.
    Done(BoardIndex, Instance, u64),
    /// A client commits.
    Commit(BoardIndex, Instance, u64),
    /// A service with the write log calls fsync.
    Fsync(BoardIndex, Instance, u64),
    /// An agent sends new parts of a service's write log, and reports its status.
    Log(BoardIndex, Instance, u64),
    /// A batch of a write log takes its next step.
    LogBatch(Box<LogBatch>),
    /// A capture takes its snapshot, for the agent's process with this number.
    Snapshot(BoardIndex, u32, Instance, CheckpointId),
    /// A capture is durable.
    Captured(BoardIndex, u32, Instance, CheckpointId, Point),
    /// A fetch takes its next step.
    Fetch(Box<Fetch>),
    /// All agents ask their policies for scaling.
    Scale,
    /// An operator tries an order.
    Order(usize),
    /// The process with this number ends for this reason, and is started again after this time.
    Fail(BoardIndex, u32, &'static str, Nanos),
    /// A process that rarely gets the processor gets it now.
    TimeSlice(BoardIndex, u32),
    /// The link of a flapping board changes: true if it is cut from now on.
    Flap(u32, bool),
    /// A board behind the NAT of this fault sends keep-alives.
    KeepAlive(u32),
    /// The kernel kills a process on the board of this fault, to free memory.
    OomKill(u32),
    /// The next wave of a flood: the number of the fault, and the count of messages sent so far.
    Flood(u32, u64),
    /// The next messages of the stream of this fault.
    Burst(u32),
    /// A hook of the agent's process with this number ends: true if it works.
    Switch(BoardIndex, u32, Box<Switch>, bool),
    /// A board that was woken runs again.
    FinishWake(BoardIndex),
}

impl Task {
    /// The board whose disk the task waits for.
    fn disk(&self) -> Option<BoardIndex> {
        match self {
            Self::Check(board, ..)
            | Self::Begin(board, ..)
            | Self::Ended(board, ..)
            | Self::Snapshot(board, ..)
            | Self::Captured(board, ..) => Some(*board),
            _ => None,
        }
    }

    /// The board whose host runs the task.
    fn host(&self) -> Option<BoardIndex> {
        match self {
            Self::Check(board, ..)
            | Self::Calendar(board, ..)
            | Self::Begin(board, ..)
            | Self::Deadline(board, ..)
            | Self::Continue(board, ..)
            | Self::Stopped(board, ..)
            | Self::Ended(board, ..)
            | Self::Exit(board, ..)
            | Self::Passes(board, ..)
            | Self::Done(board, ..)
            | Self::Commit(board, ..)
            | Self::Fsync(board, ..)
            | Self::Log(board, ..)
            | Self::Switch(board, ..)
            | Self::Snapshot(board, ..)
            | Self::Captured(board, ..) => Some(*board),
            Self::Fetch(_)
            | Self::LogBatch(_)
            | Self::Order(_)
            | Self::Scale
            | Self::Health(_)
            | Self::Fail(..)
            | Self::TimeSlice(..)
            | Self::Flap(..)
            | Self::KeepAlive(_)
            | Self::OomKill(_)
            | Self::Burst(_)
            | Self::FinishWake(_)
            | Self::Flood(..) => None,
        }
    }
}

impl World {
    pub(super) fn later(&mut self, at: Nanos, task: Task) {
        let number = self.task;
        self.task += 1;
        self.tasks.insert(number, task);
        self.queue.push(at.max(self.now), Due::Task(number));
    }

    pub(super) fn run_task(&mut self, number: u32) {
        if let Some(host) = self.tasks.get(&number).and_then(Task::host)
            && let Some(sleep) = &mut self.board(host).asleep
        {
            return sleep.tasks.push(number);
        }
        if self.tasks.get(&number).and_then(Task::disk).is_some_and(|it| self.disk_stalls(it)) {
            return self.queue.push(self.now + DISK_RETRY, Due::Task(number));
        }
        match self.tasks.remove(&number) {
            Some(Task::Health(board)) => self.sample_health(board),
            Some(Task::Ended(board, process, of, report)) => {
                _ = self.is_same_agent(board, process).then(|| self.report(board, &of, *report));
            }
            Some(Task::Check(board, process, instance, order)) => {
                self.service_checked(board, process, &instance, order);
            }
            Some(Task::Calendar(board, process, instance, question)) => {
                self.answer_due_times((board, process), &instance, *question);
            }
            Some(Task::Begin(board, instance, serial)) => {
                self.service_begins(board, &instance, serial);
            }
            Some(Task::Deadline(board, instance, serial)) => {
                self.deadline(board, &instance, serial);
            }
            Some(Task::Continue(board, instance)) => self.continue_service(board, &instance),
            Some(Task::Stopped(board, instance, serial)) => {
                self.service_stopped(board, &instance, serial);
            }
            Some(Task::Passes(board, of, serial)) => self.trial_passes(board, &of, serial),
            Some(Task::Exit(board, instance, serial)) => {
                self.version_fails(board, &instance, serial);
            }
            Some(Task::Done(board, instance, serial)) => self.job_is_done(board, &instance, serial),
            Some(Task::Commit(board, instance, serial)) => {
                self.client_commits(board, &instance, serial);
            }
            Some(Task::Snapshot(board, process, instance, id)) => {
                self.snapshot(board, process, instance, id);
            }
            Some(Task::Captured(board, process, instance, id, point)) => {
                self.captured(board, process, instance, id, point);
            }
            Some(Task::Fsync(board, of, serial)) => self.service_syncs(board, &of, serial),
            Some(Task::Log(board, of, serial)) => self.advance_log(board, &of, serial),
            Some(Task::LogBatch(batch)) => self.batch_step(*batch),
            Some(Task::Fetch(fetch)) => self.fetch_step(*fetch),
            Some(Task::Burst(fault)) => self.publish_burst(fault),
            Some(Task::Scale) => self.scale(),
            Some(Task::Order(order)) => self.try_order(order),
            Some(Task::Fail(board, process, why, after)) => self.fail(board, process, why, after),
            Some(Task::TimeSlice(board, process)) => self.run_time_slice(board, process),
            Some(Task::Flap(fault, cut)) => self.flap(fault, cut),
            Some(Task::KeepAlive(fault)) => self.keep_alive(fault),
            Some(Task::OomKill(fault)) => self.oom_kill(fault),
            Some(Task::Flood(fault, sent_count)) => self.flood(fault, sent_count),
            Some(Task::Switch(by, process, it, works)) => {
                self.end_switch((by, process), &it, works)
            }
            Some(Task::FinishWake(board)) => self.finish_wake(board),
            None => {}
        }
    }
}
