//! The keys of a service file that make a job.

use std::ops::Range;

use hedgerow_core::service::job::{Job, JobError};
use toml::Spanned;

use super::File;
use crate::orders::jobs::{JobKeys, KeyError};

/// The job of a file, if the file describes one. An error has its position in the file.
pub(super) fn of(file: &File) -> Result<Option<Job>, (Range<usize>, String)> {
    let keys = JobKeys {
        schedule: file.schedule.as_ref().map(|it| it.get_ref().as_str()),
        time_zone: file.time_zone.as_ref().map(|it| it.get_ref().as_str()),
        timeout: file.timeout.as_ref().map(|it| *it.get_ref()),
        reads: file.reads.as_ref().map(Spanned::get_ref),
    };
    let mut job =
        keys.job().map_err(|error| (Spans::of(file).of_key(error.key()), error.to_string()))?;
    match (&mut job, &file.reads_all) {
        (Some(job), Some(value)) => job.reads_all = *value.get_ref(),
        (None, Some(value)) => {
            return Err((value.span(), KeyError::NoSchedule("reads_all").to_string()));
        }
        (_, None) => {}
    }
    Ok(job)
}

/// The positions of the keys in the file.
pub(super) struct Spans([(&'static str, Option<Range<usize>>); 4]);

impl Spans {
    pub(super) fn of(file: &File) -> Self {
        Self([
            ("schedule", file.schedule.as_ref().map(Spanned::span)),
            ("time_zone", file.time_zone.as_ref().map(Spanned::span)),
            ("timeout", file.timeout.as_ref().map(Spanned::span)),
            ("reads", file.reads.as_ref().map(Spanned::span)),
        ])
    }

    pub(super) fn of_error(&self, error: &JobError) -> Range<usize> {
        self.of_key(if matches!(error, JobError::Setting(_)) { "schedule" } else { "reads" })
    }

    fn of_key(&self, key: &str) -> Range<usize> {
        let found = self.0.iter().find(|(known, _)| *known == key);
        found.and_then(|(_, span)| span.clone()).unwrap_or_default()
    }
}
