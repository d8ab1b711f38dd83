//! Jobs: their keys, the order to run one now, and the wait for a result.

use std::collections::BTreeMap;
use std::path::Path;

use hedgerow_core::base::bounded::{List, Text};
use hedgerow_core::interface::io::InstanceView;
use hedgerow_core::interface::views::{JobView, ServiceState};
use hedgerow_core::service::job::{Job, NEVER, READS_MAX, Read, Schedule};
use hedgerow_core::service::order::Action;
use hedgerow_core::trust::record::Name;
use hedgerow_core::wire::WIRE_JOBS;
use hedgerow_sys::clock::unix_now;
use jiff::tz::TimeZone;
use tokio::time::sleep;

use super::{Error, Millis, Orders, POLL_INTERVAL, Progress, Result};
use crate::runtime::calendar::{Calendar, CalendarError, UTC};

/// The schedule of a job that runs once.
pub(super) const ONCE: &str = "once";

/// The keys of a file, or the options of `run`, that make a job.
#[derive(Debug, Default)]
pub(super) struct JobKeys<'a> {
    pub(super) schedule: Option<&'a str>,
    pub(super) time_zone: Option<&'a str>,
    pub(super) timeout: Option<Millis>,
    pub(super) reads: Option<&'a BTreeMap<String, String>>,
}

/// Why keys describe no job.
#[derive(Debug, thiserror::Error)]
pub(super) enum KeyError {
    #[error("`{0}` belongs to jobs: add a `schedule`")]
    NoSchedule(&'static str),
    #[error("a job that runs once has no `time_zone`: remove it")]
    ZoneOfOnce,
    #[error(
        "the time zone of this computer has no name: set `time_zone`, such as \"Europe/Berlin\""
    )]
    UnnamedZone,
    #[error(transparent)]
    Calendar(#[from] CalendarError),
    #[error("`{0}` is never due: check its day, month and year")]
    NeverDue(String),
    #[error("`{1}` is too long")]
    TooLong(&'static str, String),
    #[error("a job reads {READS_MAX} copies at most")]
    TooManyReads,
}

impl KeyError {
    /// The key that is wrong.
    pub(super) fn key(&self) -> &'static str {
        match self {
            Self::NoSchedule(key) | Self::TooLong(key, _) => key,
            Self::ZoneOfOnce | Self::Calendar(CalendarError::Zone(_)) => "time_zone",
            Self::UnnamedZone | Self::Calendar(_) | Self::NeverDue(_) => "schedule",
            Self::TooManyReads => "reads",
        }
    }
}

impl JobKeys<'_> {
    /// None: the service is not a job.
    pub(super) fn job(&self) -> Result<Option<Job>, KeyError> {
        let Some(cron) = self.schedule else {
            let set_keys = [
                ("time_zone", self.time_zone.is_some()),
                ("timeout", self.timeout.is_some()),
                ("reads", self.reads.is_some()),
            ];
            let set_keys = set_keys.into_iter().find(|(_, is_given)| *is_given);
            return set_keys.map_or(Ok(None), |(key, _)| Err(KeyError::NoSchedule(key)));
        };
        let mut job = Job::default();
        job.schedule = match cron {
            ONCE if self.time_zone.is_some() => return Err(KeyError::ZoneOfOnce),
            ONCE => None,
            cron => Some(self.schedule_of(cron)?),
        };
        job.timeout_ms = self.timeout.map_or(0, |timeout| timeout.0);
        let reads = self.reads.into_iter().flatten().map(|(target, source)| read(target, source));
        let reads = reads.collect::<Result<Vec<_>, _>>()?;
        job.reads = List::try_from(reads).map_err(|_| KeyError::TooManyReads)?;
        Ok(Some(job))
    }

    fn schedule_of(&self, cron: &str) -> Result<Schedule, KeyError> {
        let zone = self.time_zone.map(str::to_owned).or_else(own_zone);
        let zone = zone.ok_or(KeyError::UnnamedZone)?;
        let zone = if zone == "Etc/UTC" { UTC } else { &zone };
        let schedule = Schedule::new(text("schedule", cron)?, text("time_zone", zone)?);
        match Calendar::of(&schedule)?.next_after(unix_now()) {
            NEVER => Err(KeyError::NeverDue(cron.to_owned())),
            _ => Ok(schedule),
        }
    }
}

/// The schedule for a cron expression. Without a time zone, that of this computer counts.
///
/// # Errors
/// The expression is wrong or never due, or the time zone has no name.
pub fn schedule(cron: &str, time_zone: Option<&str>) -> Result<Schedule> {
    let keys = JobKeys { time_zone, ..JobKeys::default() };
    keys.schedule_of(cron).map_err(|why| Error::Usage(why.to_string()))
}

fn read(target: &str, source: &str) -> Result<Read, KeyError> {
    let (service, volume) = source.split_once('/').unwrap_or((source, ""));
    let mut read = Read::default();
    read.target = text("reads", target)?;
    (read.service, read.volume) = (text("reads", service)?, text("reads", volume)?);
    Ok(read)
}

fn text<const MAX: usize>(key: &'static str, text: &str) -> Result<Text<MAX>, KeyError> {
    text.try_into().map_err(|_| KeyError::TooLong(key, text.to_owned()))
}

/// The name of the time zone of this computer.
fn own_zone() -> Option<String> {
    let is_set = std::env::var_os("TZ").is_some() || Path::new("/etc/localtime").exists();
    match TimeZone::try_system() {
        Ok(zone) => zone.iana_name().map(str::to_owned),
        // The C library takes UTC then.
        Err(_) => (cfg!(unix) && !is_set).then(|| UTC.to_owned()),
    }
}

impl Orders {
    /// `start` of a job: lets a stopped one follow its schedule again. Any other one runs now, unless it does already. Waits for
    /// the end of that run.
    ///
    /// # Errors
    /// As for [`Orders::start`] and [`Orders::run_job`].
    pub async fn start_job(&self, name: &Name) -> Result<InstanceView> {
        let it = self.find(name).await?.unwrap_or_default();
        if matches!(it.service_state(), ServiceState::Stopped | ServiceState::Stopping) {
            return Ok(self.start(name).await?.into_iter().next().unwrap_or(it));
        }
        match it.job.and_then(|job| job.running) {
            Some(turn) => self.await_run(name, turn.number).await,
            None => self.run_job(name).await,
        }
    }

    /// Stops the run of a job that is in progress, and runs the job again.
    ///
    /// # Errors
    /// As for [`Orders::run_job`].
    pub async fn restart_job(&self, name: &Name) -> Result<InstanceView> {
        if self.find(name).await?.is_some_and(|it| it.service_state() == ServiceState::Running) {
            self.stop(name).await?;
            self.start(name).await?;
        }
        self.run_job(name).await
    }

    /// Runs a job now, beside its schedule, and waits for the end of that run. It follows a run that is in progress.
    ///
    /// # Errors
    /// There is no such job, it is stopped, this folder has no operator's key, or the run does not succeed.
    pub async fn run_job(&self, name: &Name) -> Result<InstanceView> {
        self.require_wire(WIRE_JOBS, "run a job").await?;
        let job = self.find(name).await?.and_then(|it| it.job).unwrap_or_default();
        self.order(Action::RunJob(name.clone())).await?;
        self.await_run(name, runs_of(&job) + 1).await
    }

    /// `run` of a job that runs once: waits for its result. Only a run that went wrong `before` the order is repeated.
    pub(super) async fn finish_once(
        &self,
        name: &Name,
        before: Option<&JobView>,
    ) -> Result<InstanceView> {
        let is_over = |job: &&JobView| job.running.is_none() && !job.is_asked;
        match before.filter(is_over).and_then(|job| job.last.as_ref()) {
            Some(last) if last.went_wrong() => return self.run_job(name).await,
            Some(_) => {
                let start = format!("{} start {name}", self.program);
                let note = format!(
                    "{name} has succeeded before, and is not repeated. `{start}` runs it again."
                );
                self.report(Progress::Note(&note));
            }
            None => {}
        }
        let begun = before.map_or(0, |job| runs_of(job) + u64::from(job.is_asked));
        self.await_run(name, begun.max(1)).await
    }

    /// Waits until the run with this number is over, and no other one is asked for.
    async fn await_run(&self, name: &str, number: u64) -> Result<InstanceView> {
        let _step = self.step(Progress::Began(&format!("{name} runs")));
        let not_running = |message, it: Option<InstanceView>| Error::NotRunning {
            message,
            instance: it.map(Box::new),
        };
        loop {
            let Some(it) = self.find(name).await? else {
                return Err(not_running(format!("{name} was removed"), None));
            };
            let job = it.job.as_ref().filter(|job| !job.is_asked);
            let last = job.and_then(|job| job.last.as_ref());
            match last.filter(|run| run.turn.number >= number) {
                Some(run) if run.went_wrong() => {
                    let logs = format!("{} logs {name}", self.program);
                    return Err(Error::JobFailed(format!(
                        "{name}: {run}. `{logs}` shows its output"
                    )));
                }
                Some(_) => return Ok(it),
                None if it.job.is_none() || it.service_state() == ServiceState::Stopped => {
                    return Err(not_running(format!("{name} was stopped before its run"), None));
                }
                None => self.report(Progress::Instance(&it)),
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}

/// How many runs have begun.
fn runs_of(job: &JobView) -> u64 {
    let last = job.last.as_ref().map(|run| run.turn);
    job.running.or(last).map_or(0, |turn| turn.number)
}
