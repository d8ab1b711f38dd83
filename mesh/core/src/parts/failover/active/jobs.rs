//! The active of a job, and the master's decisions about its claims.
//!
//! ```text
//! prepares ─▶ idle ─▶ claims a due time ─▶ the table names this agent ─▶ runs ─▶ claims the result ─▶ idle
//! ```
//!
//! To prepare is a start without a program: the board checks that it could run the job, and puts the state into its folder. So
//! a board that cannot run a job gives it away before it is due, and a standby gets a state before the first run.

use core::time::Duration;
use std::collections::BTreeMap;

use super::{Assignment, Run};
use crate::base::bounded::{List, Text};
use crate::base::id::{Epoch, NodeId};
use crate::base::machine::Time;
use crate::interface::io::{Effect, Event, Exit};
use crate::parts::call_context::CallContext;
use crate::parts::failover::{AuthoritySnapshot, Failover, Notice};
use crate::service::job::{DueTimes, JobRun, NEVER, Outcome, Question, Schedule, Turn};
use crate::service::order::Instance;
use crate::service::spec::ServiceSpec;
use crate::state::change::{Change, ChangeOf};
use crate::state::jobs::{JOBS_MAX, JobRecord, JobStep, Runner};
use crate::state::specs::SpecHash;
use crate::trust::record::Name;
use crate::wire::failover::JobClaim;

/// A run may always start this many seconds late, however soon the next one is due.
const LATE_SECONDS_MIN: u64 = 60;
/// A clock that goes back by more than this many seconds was set back. Readings have whole seconds.
const JITTER_SECONDS: u64 = 2;
/// The schedule restarts if the clock is more than this many seconds before the schedule's start.
const BEHIND_SECONDS_MAX: u64 = 60;
/// A question without an answer is repeated after this time.
const QUERY_INTERVAL: Duration = Duration::from_secs(2);
/// How long a result waits until the standby holds what the run has written.
const COPY_TIMEOUT: Duration = Duration::from_secs(30);
/// How long one claim keeps the link to a master open.
const LINK_HOLD_TIME: Duration = Duration::from_secs(30);

/// What an active knows about its job.
#[derive(Debug, Default)]
pub(in crate::parts::failover) struct JobState {
    /// The record in the newest placement table.
    record: Option<JobRecord>,
    /// The identity under which this agent claims runs. Set at the first claim.
    runner: Option<Runner>,
    phase: Phase,
    /// The order for which the folder is prepared.
    prepared: Option<SpecHash>,
    /// The number of the last run that this agent has started or found.
    started: u64,
    /// The result that the table lacks.
    result: Option<RunResult>,
    /// When the newest state was captured that another board holds.
    pub(super) copied: Option<Time>,
    asked_at: Option<Time>,
    calendar: Option<(Question, Result<DueTimes, String>)>,
    /// Whether the members know that the job is ready for its due times.
    pub(super) is_announced: bool,
}

/// The purpose of the present start.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) enum Phase {
    #[default]
    Idle,
    Preparing,
    Runs {
        since: Time,
        is_late: bool,
    },
    /// An earlier agent has started the run, and the table does not show its start time yet.
    Found,
}

#[derive(Clone, Debug)]
struct RunResult {
    outcome: Outcome,
    why: String,
    took: Duration,
    at: Time,
}

/// What a board knows about all jobs.
#[derive(Debug, Default)]
pub(in crate::parts::failover) struct Jobs {
    /// The number of the next result of each job. None: no table is known.
    awaited: Option<BTreeMap<Name, u64>>,
    /// The runs that have ended while no agent was here: the epoch, the number, the exit and its time.
    ended_offline: BTreeMap<Instance, (Epoch, u64, Exit, u64)>,
}

impl JobState {
    /// Whether the table names a run in progress.
    pub(in crate::parts::failover) fn is_busy(&self) -> bool {
        self.running().is_some()
    }

    fn running(&self) -> Option<(Turn, Runner)> {
        self.record.as_ref()?.running
    }

    /// The run that this agent has claimed and not started.
    fn claimed(&self) -> Option<Turn> {
        let (turn, runner) = self.running()?;
        (Some(runner) == self.runner && turn.number > self.started).then_some(turn)
    }

    /// The purpose of the next start. None: nothing is to start.
    pub(super) fn next_phase(&self, order: &SpecHash, now: Time) -> Option<Phase> {
        if self.phase != Phase::Idle || self.result.is_some() {
            return None;
        }
        let runs = self.claimed().map(|_| Phase::Runs { since: now, is_late: false });
        runs.or((self.prepared != Some(*order)).then_some(Phase::Preparing))
    }

    pub(super) fn enter(&mut self, phase: Phase) {
        if let (Phase::Runs { .. }, Some(turn)) = (phase, self.claimed()) {
            self.started = turn.number;
        }
        self.phase = phase;
    }

    /// Whether a program of the job was started, and has not ended.
    pub(super) fn has_program(&self) -> bool {
        matches!(self.phase, Phase::Runs { .. } | Phase::Found)
    }

    /// Why this board cannot compute the due times.
    fn fault(&self, ctx: &CallContext<'_>, schedule: Option<&Schedule>) -> Option<String> {
        let schedule = schedule?;
        match &self.calendar {
            _ if !ctx.time.has_clock() => Some("the clock of its board is not set".to_owned()),
            Some((asked, Err(why))) if asked.schedule == *schedule => Some(why.clone()),
            _ => None,
        }
    }
}

impl Assignment {
    /// Whether this is a job that is ready for its due times. Other boards see such a job as running, also between its
    /// runs.
    pub(super) fn is_prepared_job(&self) -> bool {
        self.job.prepared == Some(self.row.spec) && self.should_run()
    }

    /// Whether this is a job between two runs.
    pub(in crate::parts::failover) fn rests(&self) -> bool {
        self.is_prepared_job() && !self.has_shim()
    }

    fn runner(&mut self, ctx: &CallContext<'_>) -> Runner {
        let (epoch, life) = (self.row.epoch, ctx.me.record().incarnation);
        *self.job.runner.get_or_insert(Runner { epoch, life, appointed: self.appointed.0 })
    }

    /// The next step of an idle job that has no run in the table.
    fn begin_step(&mut self, ctx: &mut CallContext<'_>, record: &JobRecord) -> Option<JobStep> {
        let schedule = schedule_of(ctx.specs.get(&self.row.spec)?).cloned();
        if self.job.fault(ctx, schedule.as_ref()).is_some() {
            // The preparation fails with this reason.
            self.job.prepared = None;
            return None;
        }
        let (now, number) = (ctx.time.shown(ctx.now), record.next_number());
        if record.is_asked {
            let turn = Turn { number, due: now, started: now, missed: 0 };
            return Some(JobStep::Asked(turn, self.runner(ctx)));
        }
        let schedule = schedule?;
        if record.since == 0 || record.since > now.saturating_add(BEHIND_SECONDS_MAX) {
            return Some(JobStep::Anchor { before: record.since, since: now });
        }
        let question = Question { schedule, after: record.counts_after(now), now };
        let DueTimes { passed, latest, next } = self.due_times(ctx, question)?;
        let Some(missed) = passed.checked_sub(1) else {
            return (record.next != next).then_some(JobStep::Plan(next));
        };
        // A run that is nearer to the next due time than to its own one is of little use.
        let late_max = (next.saturating_sub(latest) / 2).max(LATE_SECONDS_MIN);
        let is_in_time = next == NEVER || now.saturating_sub(latest) <= late_max;
        let turn = Turn { number, due: latest, started: now, missed };
        Some(JobStep::Due { turn, runner: is_in_time.then(|| self.runner(ctx)), next })
    }

    /// The cached due times, if they still answer `question`. Otherwise asks the driver.
    fn due_times(&mut self, ctx: &mut CallContext<'_>, question: Question) -> Option<DueTimes> {
        if let Some((asked, Ok(due))) = &self.job.calendar
            && (&asked.schedule, asked.after) == (&question.schedule, question.after)
            && (asked.now.saturating_sub(JITTER_SECONDS)..due.next).contains(&question.now)
        {
            return Some(*due);
        }
        if self.job.asked_at.is_none_or(|at| ctx.now.since(at) >= QUERY_INTERVAL) {
            self.job.asked_at = Some(ctx.now);
            ctx.out.push(Effect::Calendar { instance: self.row.instance(), question });
        }
        None
    }

    /// Whether the result waits for the copy of what the run has written. A standby that takes over then never finds a
    /// success in the table and the state from before it.
    fn awaits_copy(&self, ctx: &CallContext<'_>, result: &RunResult) -> bool {
        let has_state = ctx.specs.get(&self.row.spec).is_some_and(|spec| spec.state.is_some());
        let is_copied = self.job.copied >= Some(result.at);
        let has_standby = self.row.standby.is_some_and(|standby| ctx.members.is_up(&standby));
        let may_come = has_standby && self.rests() && ctx.now.since(result.at) < COPY_TIMEOUT;
        result.outcome == Outcome::Succeeded && has_state && !is_copied && may_come
    }

    fn end_run(&mut self, now: Time, exit: &Exit) {
        let (since, is_late) = match core::mem::take(&mut self.job.phase) {
            Phase::Runs { since, is_late } => (since, is_late),
            Phase::Found | Phase::Idle | Phase::Preparing => (now, false),
        };
        let (outcome, why) = match outcome_of(exit) {
            (Outcome::Stopped, why) if is_late => (Outcome::TimedOut, why),
            (Outcome::Stopped, _) if self.is_giving_way() => {
                (Outcome::CutOff, "its disk failed".to_owned())
            }
            other => other,
        };
        self.job.result = Some(RunResult { outcome, why, took: now.since(since), at: now });
        // After a failed start, the preparation shows whether this board can run the job at all.
        self.job.prepared.take_if(|_| matches!(exit, Exit::Failed { .. }));
    }
}

impl Failover {
    /// Follows the records of a newer table, and reports the runs that have ended.
    pub(in crate::parts::failover) fn follow_jobs(&mut self, ctx: &mut CallContext<'_>) {
        let Some(newest) = ctx.directory.newest() else { return };
        for (instance, assignment) in &mut self.assignments {
            let record = newest.table.job(&instance.service);
            if record != assignment.job.record.as_ref() {
                (assignment.job.record, assignment.claim_at) = (record.cloned(), ctx.now);
            }
        }
        let records = &newest.table.jobs;
        let awaited = records.iter().map(|it| (it.service.clone(), it.next_number())).collect();
        let Some(before) = self.jobs.awaited.replace(awaited) else { return };
        for record in records {
            let awaited = before.get(&record.service).copied().unwrap_or_default();
            let Some(run) = record.last.as_ref().filter(|run| run.turn.number >= awaited) else {
                continue;
            };
            let is_here = self.assignments.keys().any(|it| it.service == record.service);
            if run.went_wrong() || run.turn.missed > 0 || is_here {
                let (instance, run) = (record.service.to_string(), run.clone());
                ctx.out.push(Effect::Event(Event::JobEnded { instance, run }));
            }
        }
    }

    /// Whether a job must not be prepared, because this board cannot compute its due times. That counts as a failed
    /// start.
    pub(super) fn refuses_job(&mut self, ctx: &mut CallContext<'_>, instance: &Instance) -> bool {
        let Some(assignment) = self.assignments.get_mut(instance) else { return false };
        let schedule = ctx.specs.get(&assignment.row.spec).and_then(schedule_of);
        let Some(why) = assignment.job.fault(ctx, schedule) else { return false };
        (assignment.job.calendar, assignment.workload.started_by) = (None, assignment.row.spec);
        self.on_ended(ctx, instance, Exit::Failed { why });
        true
    }

    /// Handles the end of a preparation or a run. Returns false if the caller must handle it like the exit of any
    /// service.
    pub(super) fn on_job_ended(
        &mut self,
        ctx: &mut CallContext<'_>,
        instance: &Instance,
        exit: &Exit,
    ) -> bool {
        let Some(assignment) = self.assignments.get_mut(instance) else { return false };
        if assignment.job.has_program() {
            assignment.end_run(ctx.now, exit);
            assignment.moves.has_settled |= *exit == Exit::Code { code: 0 };
        } else if core::mem::take(&mut assignment.job.phase) == Phase::Preparing
            && *exit == (Exit::Code { code: 0 })
        {
            (assignment.job.prepared, assignment.data.missing_since) =
                (Some(assignment.workload.started_by), None);
            assignment.forget_failures();
            assignment.record_began(ctx, instance);
        } else {
            return false;
        }
        (assignment.run, assignment.claim_at) = (Run::Idle, ctx.now);
        (assignment.workload.containers, assignment.data.capture_fault) = Default::default();
        self.announce_serving(ctx, instance, &List::new());
        self.notify_copies(instance);
        self.copy_what_was_saved(instance);
        self.hand_over(ctx, instance);
        true
    }

    /// As active: stops a run that takes too long, and tells the master the next step of a job.
    pub(in crate::parts::failover) fn advance_job(
        &mut self,
        ctx: &mut CallContext<'_>,
        snapshot: &AuthoritySnapshot,
        instance: &Instance,
    ) {
        self.watch_run(ctx, instance);
        let Some(assignment) = self.assignments.get_mut(instance) else { return };
        let (epoch, is_free) = (assignment.row.epoch, !assignment.is_moving() && !self.is_closed);
        let step = match assignment.job.record.clone() {
            Some(JobRecord { running: Some(running), .. }) => {
                self.result_of(ctx, instance, running).map(JobStep::End)
            }
            record => {
                assignment.job.result = None;
                let record = record.filter(|_| is_free && assignment.rests());
                record.and_then(|record| assignment.begin_step(ctx, &record))
            }
        };
        if self
            .assignments
            .get(instance)
            .is_some_and(|it| it.job.is_announced != it.is_prepared_job())
        {
            self.announce_serving(ctx, instance, &List::new());
            self.notify_copies(instance);
        }
        let Some(step) = step else { return };
        let claim = JobClaim { instance: instance.clone(), epoch, step };
        for master in snapshot.masters() {
            if master == ctx.me.id() {
                self.on_job_claim(ctx, snapshot, master, claim.clone());
            } else {
                ctx.links.want_until(master, ctx.now + LINK_HOLD_TIME, ctx.now);
                ctx.send(master, claim.clone());
            }
        }
    }

    fn watch_run(&mut self, ctx: &mut CallContext<'_>, instance: &Instance) {
        let Some(it) = self.assignments.get_mut(instance) else { return };
        match it.job.phase {
            // The state is lost, or its disk is missing.
            Phase::Preparing if !it.has_shim() => it.job.phase = Phase::Idle,
            Phase::Runs { .. } if !it.has_shim() => {
                let lost = || Exit::Failed { why: "its state is lost".to_owned() };
                it.end_run(ctx.now, &it.last_exit.clone().unwrap_or_else(lost));
            }
            Phase::Found => {
                let Some((turn, _)) = it.job.running() else { return };
                let ran = Duration::from_secs(ctx.time.shown(ctx.now).saturating_sub(turn.started));
                it.job.phase = Phase::Runs { since: ctx.now - ran, is_late: false };
                it.job.started = turn.number;
            }
            Phase::Runs { since, .. } if it.run != Run::Stopping => {
                let job = ctx.specs.get(&it.row.spec).and_then(|spec| spec.later.job.as_ref());
                let timeout = Duration::from_millis(job.map_or(0, |job| job.timeout_ms).into());
                if !timeout.is_zero() && ctx.now.since(since) >= timeout {
                    // The time to stop counts from `learnt`.
                    (it.job.phase, it.learnt) = (Phase::Runs { since, is_late: true }, ctx.now);
                    self.ask_to_end(ctx, instance);
                }
            }
            Phase::Idle | Phase::Preparing | Phase::Runs { .. } => {}
        }
    }

    /// The result of the run that the table names. None: it is not over.
    fn result_of(
        &mut self,
        ctx: &CallContext<'_>,
        instance: &Instance,
        (turn, runner): (Turn, Runner),
    ) -> Option<JobRun> {
        let it = self.assignments.get_mut(instance)?;
        let run = |(outcome, why): (Outcome, String), took: Duration| {
            let took_ms = u32::try_from(took.as_millis()).unwrap_or(u32::MAX);
            Some(JobRun { turn, outcome, took_ms, why: Text::capped(&why) })
        };
        if it.job.claimed().is_some() {
            it.job.result = None;
            if it.should_run() && !it.is_moving() && !self.is_closed {
                return None;
            }
            // The master may commit the claim of this result, so the run must never start.
            it.job.started = turn.number;
            let (outcome, why, at) = (Outcome::Stopped, "it had not begun".to_owned(), ctx.now);
            it.job.result = Some(RunResult { outcome, why, took: Duration::ZERO, at });
        }
        let is_own = runner.epoch == it.row.epoch && [0, turn.number].contains(&it.job.started);
        if let Some(result) = it.job.result.as_ref().filter(|_| is_own) {
            let reported = (result.outcome, result.why.clone());
            return run(reported, result.took).filter(|_| !it.awaits_copy(ctx, result));
        }
        // The shim of an earlier agent may not have been found yet.
        if it.job.has_program()
            || runner.epoch == it.row.epoch && ctx.now < it.switch.old_lease_until
        {
            return None;
        }
        match self.jobs.ended_offline.get(instance) {
            Some((epoch, number, exit, at)) if (*epoch, *number) == (runner.epoch, turn.number) => {
                run(outcome_of(exit), Duration::from_secs(at.saturating_sub(turn.started)))
            }
            _ if runner.epoch < it.row.epoch && !it.row.is_taken_over() => {
                let why = "its board failed, or its data was restored";
                run((Outcome::CutOff, why.to_owned()), Duration::ZERO)
            }
            _ => run((Outcome::CutOff, "its board failed".to_owned()), Duration::ZERO),
        }
    }

    /// Handles the due times that the driver has computed.
    pub(super) fn on_due_times(
        &mut self,
        now: Time,
        instance: &Instance,
        answer: (Question, Result<DueTimes, String>),
    ) {
        if let Some(it) = self.assignments.get_mut(instance) {
            (it.job.calendar, it.job.asked_at, it.claim_at) = (Some(answer), None, now);
        }
    }

    /// The runtime has found the exit of a run that no agent has seen.
    pub(super) fn on_ended_alone(&mut self, instance: &Instance, run: (Epoch, u64, Exit, u64)) {
        if self.jobs.ended_offline.len() < JOBS_MAX {
            self.jobs.ended_offline.insert(instance.clone(), run);
        }
    }

    /// Another board holds a state that was captured at this time.
    pub(crate) fn on_copied(&mut self, instance: &Instance, captured: Option<Time>) {
        if let Some(it) = self.assignments.get_mut(instance) {
            it.job.copied = captured;
        }
    }

    /// The run for which an instance is being started. None: it is not a job, or is only prepared.
    pub(crate) fn turn(&self, instance: &Instance) -> Option<Turn> {
        let job = &self.assignments.get(instance)?.job;
        job.running().filter(|_| job.has_program()).map(|(turn, _)| turn)
    }

    /// As master: decides about the claim of the active of a job.
    pub(crate) fn on_job_claim(
        &mut self,
        ctx: &CallContext<'_>,
        snapshot: &AuthoritySnapshot,
        from: NodeId,
        JobClaim { instance, epoch, step }: JobClaim,
    ) {
        let Some(newest) = ctx.directory.newest().filter(|_| snapshot.reign.is_some()) else {
            return;
        };
        let is_active = newest.table.row(&instance).is_some_and(|row| row.active == from);
        let (service, epoch) = (instance.service, Some(epoch));
        let fits = newest.table.job_after(&service, epoch, &step).is_some();
        if is_active && fits && !matches!(step, JobStep::Ask | JobStep::Revoke) {
            let what = ChangeOf::Job { service, epoch, step };
            self.notices.push(Notice::Change(Box::new(Change { id: 0, what, order: None })));
        } else if from != ctx.me.id() {
            self.notices.push(Notice::Tell(from));
        }
    }
}

fn schedule_of(spec: &ServiceSpec) -> Option<&Schedule> {
    spec.later.job.as_ref()?.schedule.as_ref()
}

fn outcome_of(exit: &Exit) -> (Outcome, String) {
    match exit {
        Exit::Code { code: 0 } => (Outcome::Succeeded, String::new()),
        Exit::Code { code } => (Outcome::Failed, format!("exit code {code}")),
        Exit::Error { why } => (Outcome::Failed, why.clone()),
        Exit::Stopped => (Outcome::Stopped, String::new()),
        Exit::Fenced => (Outcome::CutOff, "its lease ran out".to_owned()),
        Exit::Signal { .. } | Exit::Failed { .. } | Exit::Unhealthy { .. } => {
            (Outcome::Failed, exit.to_string())
        }
    }
}
