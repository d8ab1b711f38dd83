//! Decides whether a start gets a file server for the write log.

use hedgerow_core::service::spec::{Fsync, ServiceSpec};
use hedgerow_shim::file_server::WriteLog;

use super::backend::{Job, Run};
use super::error::StartError;
use super::worker::Thread;
use crate::copies::folder::links;

/// Fails if this board cannot keep what the service is promised. Any other service rather runs without the log than not at all.
pub(super) fn check(spec: &ServiceSpec) -> Result<(), StartError> {
    match spec.later.log {
        Some(Fsync::Strict) => hedgerow_files::check().map_err(StartError::NoLog),
        _ => Ok(()),
    }
}

/// The log of this run. Call it when the state folder is ready.
pub(super) fn of(thread: &Thread, job: &Job, run: &Run) -> Result<Option<WriteLog>, StartError> {
    let Some((fsync, folder)) = job.spec.later.log.zip(run.log.as_ref()) else { return Ok(None) };
    check(&job.spec)?;
    if let Err(why) = hedgerow_files::check() {
        thread.remark(format!(
            "it runs without the write log, so a takeover can lose what it has synced: {why}"
        ));
        return Ok(None);
    }
    let state = links::started_in(&job.folder).ok_or(StartError::NoStartMark)?;
    Ok(Some(WriteLog {
        state,
        folder: folder.path().to_owned(),
        waits: fsync != Fsync::Local,
        every_ms: job.spec.replicate.every_ms,
    }))
}
