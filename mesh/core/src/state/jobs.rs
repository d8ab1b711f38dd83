//! The record of a job in the placement table: which due times are used up, which run is in progress, and how the last
//! one ended.
//!
//! The record is separate from the row of the job, so that a run changes no revision. So a run does not interrupt a
//! move or the replacement of a standby.

use serde::{Deserialize, Serialize};

use super::table::Table;
use crate::base::bounded::{List, Text};
use crate::base::id::{Digest16, Epoch, Incarnation};
use crate::service::job::{Job, JobRun, NEVER, Outcome, READS_MAX, Turn};
use crate::trust::record::Name;

/// The most jobs of one mesh.
pub const JOBS_MAX: usize = 128;
/// The most spans of used due times. Each jump of a clock to a far time needs one.
const SPANS_MAX: usize = 8;

/// What the mesh knows about the runs of one job. Times are unix seconds.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct JobRecord {
    /// The job.
    pub service: Name,
    /// The start of the schedule. 0: the active has not reported it yet.
    pub since: u64,
    /// The next due time, or [`NEVER`]. 0: the active has not reported it yet.
    pub next: u64,
    /// The first and the last time of each span whose due times are used up, in their order.
    used: List<(u64, u64), SPANS_MAX>,
    /// Whether an extra run was requested, outside the schedule.
    pub is_asked: bool,
    /// The run in progress, and the only agent that may start it.
    pub running: Option<(Turn, Runner)>,
    /// The last run that is over.
    pub last: Option<JobRun>,
    /// From the order: hashes of the names that the job reads.
    reads: List<u64, READS_MAX>,
    /// From the order: see [`Job::reads_all`].
    pub reads_all: bool,
}

/// Identifies one agent process of an active, within one epoch.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Runner {
    pub(crate) epoch: Epoch,
    pub(crate) life: Incarnation,
    /// When it got the job, on its lease clock.
    pub(crate) appointed: u64,
}

/// A change of a record.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub enum JobStep {
    /// The schedule counts from this time on.
    Anchor {
        /// The value that this step replaces.
        before: u64,
        /// The time.
        since: u64,
    },
    /// This is the next due time.
    Plan(u64),
    /// Uses a due time up.
    Due {
        /// The run.
        turn: Turn,
        /// The agent that starts it. None: it is too late for that.
        runner: Option<Runner>,
        /// The next due time.
        next: u64,
    },
    /// An operator wants a run.
    Ask,
    /// That run begins.
    Asked(Turn, Runner),
    /// The run in progress is over.
    End(JobRun),
    /// The job reads nothing any more, because its operator is revoked.
    Revoke,
}

impl JobRecord {
    /// The number of the next run.
    pub(crate) fn next_number(&self) -> u64 {
        self.last.as_ref().map_or(0, |last| last.turn.number).saturating_add(1)
    }

    /// The time after which due times count, for a clock that shows `now`. Spans in its future do not matter: they may come from
    /// a clock that was years ahead.
    pub(crate) fn counts_after(&self, now: u64) -> u64 {
        let begun = self.used.iter().filter(|(first, _)| *first <= now);
        begun.map(|(_, last)| *last).fold(self.since, u64::max)
    }

    /// Whether the order of the job lets it read this service or instance.
    pub(crate) fn reads(&self, name: &str) -> bool {
        self.reads.contains(&hash_of(name))
    }

    /// Whether the job may read any other service.
    pub(crate) fn reads_any(&self) -> bool {
        self.reads_all || !self.reads.is_empty()
    }

    /// The record after a step. None: the step does not fit, or changes nothing (rule `due-time-claimed-first`).
    pub(crate) fn after(&self, step: &JobStep) -> Option<Self> {
        let mut new = self.clone();
        let is_next = |turn: &Turn| self.running.is_none() && turn.number == self.next_number();
        match step {
            JobStep::Anchor { before, since } if *before == self.since => new.since = *since,
            JobStep::Plan(next) if self.since != 0 => new.next = *next,
            JobStep::Due { turn, runner, next } if is_next(turn) && self.is_free(turn.due) => {
                new.use_up(turn);
                new.next = *next;
                new.running = runner.map(|runner| (*turn, runner));
                if runner.is_none() {
                    let (outcome, why) = (Outcome::Missed, Text::default());
                    new.last = Some(JobRun { turn: *turn, outcome, took_ms: 0, why });
                }
            }
            JobStep::Revoke => (new.reads, new.reads_all) = (List::new(), false),
            JobStep::Ask => new.is_asked = true,
            JobStep::Asked(turn, runner) if is_next(turn) && self.is_asked => {
                (new.is_asked, new.running) = (false, Some((*turn, *runner)));
            }
            JobStep::End(run) if self.running.is_some_and(|(turn, _)| turn == run.turn) => {
                (new.running, new.last) = (None, Some(run.clone()));
            }
            _ => return None,
        }
        (new != *self || *step == JobStep::Ask).then_some(new)
    }

    fn is_free(&self, due: u64) -> bool {
        self.since != 0 && !self.used.iter().any(|(first, last)| (*first..=*last).contains(&due))
    }

    /// A span grows from each due time to the next one. The time over which a clock has jumped stays free (rule
    /// `leaps-block-nothing`).
    fn use_up(&mut self, Turn { due, missed, .. }: &Turn) {
        let mut spans = self.used.to_vec();
        let at = spans.partition_point(|(first, _)| first < due);
        match spans[..at].last_mut() {
            Some((_, last)) if *missed == 0 && *last >= self.since => *last = *due,
            _ => spans.insert(at, (*due, *due)),
        }
        let gap = |at: &usize| spans[*at].0.saturating_sub(spans[*at - 1].1);
        if let Some(at) = (1..spans.len()).min_by_key(gap).filter(|_| spans.len() > SPANS_MAX) {
            spans[at - 1].1 = spans.remove(at).1;
        }
        self.used = List::capped(spans);
    }

    /// Applies the settings of an order. `before` is the job of the previous order.
    fn follow(&mut self, job: &Job, before: Option<&Job>, is_stopped: bool) {
        self.reads = List::capped(job.reads.iter().map(|read| hash_of(&read.service)));
        self.reads_all = job.reads_all;
        let is_new = before.is_none_or(|before| before.schedule != job.schedule);
        if is_new || is_stopped {
            // The due times of a stopped job, and those before a new schedule, are not missed.
            (self.since, self.next) = (0, if job.schedule.is_some() { 0 } else { NEVER });
        }
        match job.schedule {
            Some(_) => self.is_asked &= !is_stopped,
            None => self.is_asked |= is_new && self.last.is_none() && self.running.is_none(),
        }
    }
}

impl Table {
    /// The record of a job. None: the service is not a job.
    pub fn job(&self, service: &str) -> Option<&JobRecord> {
        self.place_of_job(service).ok().map(|at| &self.jobs[at])
    }

    fn place_of_job(&self, service: &str) -> Result<usize, usize> {
        self.jobs.binary_search_by(|record| (*record.service).cmp(service))
    }

    /// The record after a step of the active of this epoch, or of an operator. None: the step does not count.
    pub(crate) fn job_after(
        &self,
        service: &str,
        epoch: Option<Epoch>,
        step: &JobStep,
    ) -> Option<JobRecord> {
        let row = self.rows_of(service).first()?;
        let may = !row.retiring || matches!(step, JobStep::End(_) | JobStep::Revoke);
        let counts = may && epoch.is_none_or(|epoch| epoch == row.epoch);
        self.job(service).filter(|_| counts)?.after(step)
    }

    /// Adds or replaces a record.
    pub(crate) fn put_job(&mut self, record: JobRecord) {
        match self.place_of_job(&record.service) {
            Ok(at) => self.jobs[at] = record,
            Err(at) => self.jobs.insert(at, record),
        }
    }

    /// The first row of a service has changed. `before` and `job` are the jobs of its old and its new order.
    pub(crate) fn follow_job(&mut self, service: &Name, before: Option<&Job>, job: Option<&Job>) {
        let (Some(row), Some(job)) = (self.rows_of(service).first(), job) else {
            return self.jobs.retain(|record| record.service != *service);
        };
        let new = || JobRecord { service: service.clone(), ..JobRecord::default() };
        let mut record = self.job(service).cloned().unwrap_or_else(new);
        record.follow(job, before, row.retiring);
        self.put_job(record);
    }
}

fn hash_of(name: &str) -> u64 {
    let Digest16(digest) = Digest16::of(name.as_bytes());
    u64::from_le_bytes(*digest.first_chunk().expect("it has 16 bytes"))
}
