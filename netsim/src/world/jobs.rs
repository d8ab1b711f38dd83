//! Jobs: their calendar, the end of their runs, and whether they continue after the faults.

use hedgerow_core::interface::io::{Exit, Report};
use hedgerow_core::service::job::Question;
use hedgerow_core::service::order::Instance;
use hedgerow_core::state::table::Row;
use hedgerow_core::trust::effective_time::BUILD_UNIX;

use super::World;
use super::task::Task;
use crate::board::Board;
use crate::observe::SimEvent;
use crate::queue::BoardIndex;
use crate::service::{DONE, JobPlan, ServiceEvent};
use crate::time::{MILLI, SECOND};

/// The maximum delay of a run after its due time. A run may wait for the previous run, and for the copy of its state.
const LATE_SECONDS_MAX: u64 = 45;

impl World {
    /// The answer comes later, because the node must get no input while its effects are applied.
    pub(super) fn ask_calendar(
        &mut self,
        board: BoardIndex,
        instance: Instance,
        question: Question,
    ) {
        let process = self.board(board).process;
        self.later(self.now + MILLI, Task::Calendar(board, process, instance, Box::new(question)));
    }

    /// A simulated schedule is a number of seconds. Each multiple of it is a due time.
    pub(super) fn answer_due_times(
        &mut self,
        (board, process): (BoardIndex, u32),
        instance: &Instance,
        question: Question,
    ) {
        if self.board(board).process != process {
            return;
        }
        let period = question.schedule.cron.parse::<u64>().map_err(|error| error.to_string());
        let answer = period.map(|period| question.answer(|after| (after / period + 1) * period));
        self.report(board, instance, Report::DueTimes { question, answer });
    }

    /// The first instruction of a job runs. Returns false if that was all: the job was only to be prepared.
    pub(super) fn job_begins(
        &mut self,
        board: BoardIndex,
        instance: &Instance,
        job: JobPlan,
    ) -> bool {
        let Some(shim) = self.board(board).host.shims.get(instance) else { return false };
        let (serial, Some(turn)) = (shim.serial, shim.turn) else {
            self.shim_ends(board, instance, "prepared", Some(Exit::Code { code: 0 }));
            return false;
        };
        let (due, number) = (turn.due, turn.number);
        let works = ServiceEvent::Works { instance: instance.clone(), due, number };
        self.see(board, SimEvent::Service(&works));
        self.later(self.now + job.takes, Task::Done(board, instance.clone(), serial));
        true
    }

    pub(super) fn job_is_done(&mut self, board: BoardIndex, instance: &Instance, serial: u64) {
        let Some(shim) = self.board(board).host.shim(instance, serial) else { return };
        match shim.run.as_ref().is_some_and(crate::host::Run::is_still) {
            true => self.later(self.now + SECOND, Task::Done(board, instance.clone(), serial)),
            false => self.shim_ends(board, instance, DONE, Some(Exit::Code { code: 0 })),
        }
    }

    /// Whether the active of a job is ready for its due times, and keeps up with them. After a jump back, the clock may
    /// repeat all the time that has passed, so the next due time may be far ahead.
    pub(super) fn is_job_on_schedule(&self, row: &Row) -> bool {
        let job = self.plan.service_of(&row.service).and_then(|service| service.job);
        let (Some(job), Some(Board { node: Some(node), clock, .. })) =
            (job, self.running(&row.active))
        else {
            return false;
        };
        let is_ready = node.directory().serving(&row.instance()).is_some_and(|it| it.runs);
        let (wall, ahead) = (clock.wall(self.now), 2 * self.now / SECOND + job.period);
        let record = self.newest_table().and_then(|table| table.job(&row.service));
        let keeps_up = record.is_some_and(|record| match job.period {
            0 => record.last.is_some(),
            _ => (wall.saturating_sub(LATE_SECONDS_MAX)..=wall + ahead).contains(&record.next),
        });
        is_ready && keeps_up
    }

    /// Whether this is a scheduled job whose active has no valid wall clock, and no running standby has one either.
    pub(super) fn lacks_clock(&self, row: &Row) -> bool {
        let job = self.plan.service_of(&row.service).and_then(|service| service.job);
        let has_none = |board: &Board| board.clock.wall(self.now) < BUILD_UNIX;
        let standby = row.standby.and_then(|standby| self.running(&standby));
        job.is_some_and(|job| job.period > 0)
            && self.running(&row.active).is_some_and(has_none)
            && standby.is_none_or(has_none)
    }
}
