//! The keys and options that make a service a job.

use std::collections::BTreeMap;
use std::path::Path;

use hedgerow_core::base::bounded::{List, Text};
use hedgerow_core::service::job::{Job, NEVER, READS_MAX, Read, Schedule};
use hedgerow_sys::clock::unix_now;
use jiff::tz::TimeZone;

use super::{Error, Millis, Result};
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
