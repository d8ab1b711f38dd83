//! The runs of jobs, as sentences.

use core::fmt;

use super::plain::date;
use crate::interface::views::JobView;
use crate::service::job::{JobRun, Outcome, PASSED_MAX};

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Succeeded => "succeeded",
            Self::Failed => "failed",
            Self::TimedOut => "timed out",
            Self::Stopped => "was stopped",
            Self::CutOff => "was cut off",
            Self::Missed => "was missed",
        })
    }
}

impl JobRun {
    /// How long it took, for people. None: that is not known.
    pub fn took(&self) -> Option<String> {
        Some(match (self.took_ms, self.took_ms / 1000) {
            (0, _) => return None,
            (ms, 0) => format!("{ms} ms"),
            (_, seconds @ ..120) => format!("{seconds} s"),
            (_, seconds @ ..7200) => format!("{} min", seconds / 60),
            (_, seconds) => format!("{} h {} min", seconds / 3600, seconds / 60 % 60),
        })
    }
}

impl fmt::Display for JobRun {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the run of {} UTC {}", date(self.turn.due), self.outcome)?;
        if let Some(took) = self.took() {
            write!(f, " after {took}")?;
        }
        if !self.why.is_empty() {
            write!(f, " ({})", self.why)?;
        }
        match self.turn.missed {
            0 => Ok(()),
            1 => f.write_str("; the due time before it was missed"),
            missed if missed >= PASSED_MAX - 1 => {
                write!(f, "; {missed} or more due times before it were missed")
            }
            missed => write!(f, "; {missed} due times before it were missed"),
        }
    }
}

impl fmt::Display for JobView {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a job")?;
        if !self.schedule.is_empty() {
            write!(f, " with the schedule `{}` in {}", self.schedule, self.time_zone)?;
        }
        if let Some(turn) = self.running {
            write!(f, "; it runs since {} UTC", date(turn.started))?;
        }
        match &self.last {
            Some(last) => write!(f, "; {last}")?,
            None if self.running.is_none() => f.write_str("; it has not run yet")?,
            None => {}
        }
        match self.next {
            Some(next) => write!(f, "; it is due at {} UTC", date(next)),
            None => Ok(()),
        }
    }
}
