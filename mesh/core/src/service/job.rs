//! Jobs: services whose program runs at due times, and ends.
//!
//! The core cannot read a schedule, because that needs the database of time zones. It asks its driver a [`Question`].

use serde::{Deserialize, Serialize};

use super::spec::{OnIsolation, ServiceSpec, is_service_name};
use crate::base::bounded::{List, Text};
use crate::trust::record::Name;

/// The most states or volumes that one job reads.
pub const READS_MAX: usize = 8;
/// The folder with the copies that a job reads, in the folder of the job.
pub const READS: &str = "reads";
/// The most past due times that one answer counts.
pub const PASSED_MAX: u32 = 1000;
/// The next due time of a job that has none.
pub const NEVER: u64 = u64::MAX;

/// The part of a specification that makes a service a job.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Job {
    /// The due times. None: the job runs once.
    pub schedule: Option<Schedule>,
    /// A run is stopped after this time, milliseconds. 0: never.
    pub timeout_ms: u32,
    /// The copies that each run gets.
    pub reads: List<Read, READS_MAX>,
    /// Whether the board of the job may ask for the states, the revisions and the images of every service.
    pub reads_all: bool,
}

/// The due times of a job.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Schedule {
    /// A cron expression, such as `0 3 * * *`.
    pub cron: Text<128>,
    /// The name of a time zone, such as `Europe/Berlin`.
    pub time_zone: Text<64>,
}

/// A copy of the data of another service.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Read {
    /// Where the job finds it: a path in its containers, or for a process the name of a folder in [`READS`].
    pub target: Text<255>,
    /// The service, or an instance such as `db.2`.
    pub service: Name,
    /// The volume. Empty: the whole state.
    pub volume: Text<255>,
}

/// Asks for the due times of a schedule. Times are unix seconds.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Question {
    /// The schedule.
    pub schedule: Schedule,
    /// Only later due times count.
    pub after: u64,
    /// The present time.
    pub now: u64,
}

/// The answer to a [`Question`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct DueTimes {
    /// How many due times are later than `after` and not later than `now`, up to [`PASSED_MAX`].
    pub passed: u32,
    /// The latest of the passed due times.
    pub latest: u64,
    /// The first due time that is later than both `after` and `now`, or [`NEVER`].
    pub next: u64,
}

/// A run that has begun.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct Turn {
    /// Counts the runs of the job, from 1.
    pub number: u64,
    /// The due time, unix seconds. Equals `started` if the job has no schedule, or if an operator requested the run.
    pub due: u64,
    /// When it began by the clock of its board, unix seconds.
    pub started: u64,
    /// How many due times before this one had no run.
    pub missed: u32,
}

/// A finished run.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct JobRun {
    /// Its number and its times.
    pub turn: Turn,
    /// How it ended.
    pub outcome: Outcome,
    /// How long it took, milliseconds. 0: not known.
    pub took_ms: u32,
    /// What went wrong, for people.
    pub why: Text<200>,
}

/// How a run ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum Outcome {
    /// Its program ended with exit code 0.
    Succeeded,
    /// Its program ended in another way, or could not be started.
    Failed,
    /// It took longer than its timeout.
    TimedOut,
    /// An operator or a move has stopped the run.
    Stopped,
    /// The board failed or lost its lease. The run may have done all, part or none of its work.
    CutOff,
    /// No board could run the job in time.
    Missed,
}

/// Why a job cannot be run.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum JobError {
    /// A setting is for services that run all the time.
    #[error("a job has no {0}: remove that, or the schedule")]
    Setting(&'static str),
    /// The source of a copy is not valid.
    #[error("a job cannot read `{0}`: write the name of another service, or SERVICE/VOLUME")]
    Source(String),
    /// The place of a copy in a container is not valid.
    #[error(
        "`{0}` is not a valid place for a copy: write a path of its own in the container, such as /backup/db"
    )]
    Path(String),
    /// The folder of a copy is not valid.
    #[error(
        "`{0}` is not a valid name for a copy: use lower-case letters, digits, `-`, `_` and `.`"
    )]
    Folder(String),
    /// The copies would be a part of the state.
    #[error("the folder `{READS}` holds the copies that the job reads: choose another `state`")]
    State,
}

impl Schedule {
    /// The schedule is not checked.
    pub fn new(cron: Text<128>, time_zone: Text<64>) -> Self {
        Self { cron, time_zone }
    }
}

impl Question {
    /// The answer, if `next_after` gives the first due time after a time.
    pub fn answer(&self, next_after: impl Fn(u64) -> u64) -> DueTimes {
        let (mut passed, mut latest, mut next) = (0, 0, next_after(self.after));
        while next <= self.now && passed < PASSED_MAX {
            (passed, latest, next) = (passed + 1, next, next_after(next));
        }
        // Years may have passed, so the latest due time is found by bisection.
        let mut above = self.now;
        while next <= self.now {
            let middle = next + above.saturating_sub(next) / 2;
            match next_after(middle) {
                found if found <= self.now => next = found,
                found if middle == next => (latest, next) = (next, found),
                _ => above = middle,
            }
        }
        DueTimes { passed, latest, next }
    }

    /// A question about this schedule.
    pub fn new(schedule: Schedule, after: u64, now: u64) -> Self {
        Self { schedule, after, now }
    }
}

impl JobRun {
    /// Whether the run has not succeeded.
    pub fn went_wrong(&self) -> bool {
        self.outcome != Outcome::Succeeded
    }
}

impl ServiceSpec {
    pub(super) fn check_job(&self) -> Result<(), JobError> {
        let Some(job) = &self.later.job else { return Ok(()) };
        let (later, containers) = (&self.later, self.containers());
        let settings = [
            ("published ports", !later.publish.is_empty()),
            ("`address`", !later.addresses.is_empty()),
            ("`health`", later.health.is_given()),
            ("drill", later.drill_ms.is_some_and(|ms| ms > 0)),
            ("update = \"move\"", later.update_by_move),
            ("replicas and no shards", later.placement.count > 1 || later.placement.is_sharded),
            ("on_isolation = \"keep-running\"", self.on_isolation != OnIsolation::Fence),
            ("keep = \"memory\"", containers.as_ref().is_some_and(|all| all.memory)),
            ("hosted program", self.is_hosted()),
        ];
        if let Some((setting, _)) = settings.into_iter().find(|(_, is_given)| *is_given) {
            return Err(JobError::Setting(setting));
        }
        let state = self.state.as_ref().and_then(|state| state.split('/').next());
        if !job.reads.is_empty() && state == Some(READS) {
            return Err(JobError::State);
        }
        job.reads.iter().try_for_each(|read| read.check(&self.name, containers.is_some()))
    }
}

impl Read {
    fn check(&self, job: &Name, has_containers: bool) -> Result<(), JobError> {
        let Self { target, service, volume } = self;
        let is_name = |part: &str| !matches!(part, "" | "." | "..") && !part.contains(['/', '\0']);
        if !is_service_name(service) || service == job || !(volume.is_empty() || is_name(volume)) {
            let source = format!("{service}/{volume}");
            return Err(JobError::Source(source.trim_end_matches('/').to_owned()));
        }
        let is_path = target.strip_prefix('/').is_some_and(|rest| rest.split('/').all(is_name));
        match has_containers {
            true if !is_path => Err(JobError::Path(target.to_string())),
            false if !is_service_name(target) => Err(JobError::Folder(target.to_string())),
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn the_latest_due_time_is_found_after_any_time(every in 1..100_000_u64, after in 0..1_u64 << 20, now in 0..1_u64 << 32) {
            let due = Question::new(Schedule::default(), after, now).answer(|at| at - at % every + every);
            let passed = (now / every).saturating_sub(after / every);
            prop_assert_eq!(u64::from(due.passed), passed.min(PASSED_MAX.into()));
            prop_assert!(passed == 0 || due.latest == now - now % every);
            prop_assert_eq!(due.next, (now.max(after) / every + 1) * every);
        }
    }
}
