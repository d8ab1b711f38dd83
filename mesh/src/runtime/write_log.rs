//! Decides whether a start gets a file server for the write log.

use hedgerow_copies::folder::{is_own_folder, links};
use hedgerow_core::service::spec::{Engine, Fsync, ServiceSpec};
use hedgerow_files::embedded::{Embedded, Files};
use hedgerow_shim::file_server::{SOCKET, WriteLog};

use super::backend::{Job, Run};
use super::error::StartError;

const ON_OWN_DISK: &str =
    "its state folder is a link or has a mounted disk: set `replicate.engine` to \"log\"";

/// Fails if the service has `fsync = "strict"` and this board cannot write the log. Any other service runs without the
/// log instead.
pub(super) fn check(spec: &ServiceSpec) -> Result<(), StartError> {
    match spec.later.log {
        Some(Fsync::Strict) => hedgerow_files::check().map_err(StartError::NoLog),
        _ => Ok(()),
    }
}

/// The log of this run. Call it when the state folder is ready.
pub(super) fn of(job: &Job, run: &Run) -> Result<Option<WriteLog>, StartError> {
    let Some((fsync, folder)) = job.spec.later.log.zip(run.log.as_ref()) else { return Ok(None) };
    check(&job.spec)?;
    if !is_on(job) {
        // The next agent must know that the standby lacks the fsyncs of this run (rule `giving-way-keeps-data`).
        let recorded = folder.record_off(run.epoch);
        recorded.map_err(|source| StartError::Io { path: folder.path().to_owned(), source })?;
        tracing::info!("service {} runs without the write log: {}", job.instance, why_off());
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

/// Starts the file server of a hosted service, if that has the log. Call it when the state folder is ready.
pub(super) fn start_embedded(
    job: &Job,
    run: &Run,
) -> Result<Option<(Embedded, Files)>, StartError> {
    let Some((fsync, folder)) = job.spec.later.log.zip(run.log.as_ref()) else { return Ok(None) };
    let state = links::started_in(&job.folder).ok_or(StartError::NoStartMark)?;
    let settings = hedgerow_files::Settings {
        state,
        log: folder.segments(),
        socket: folder.path().join(SOCKET),
        waits: fsync != Fsync::Local,
        every_ms: job.spec.replicate.every_ms,
    };
    let started = Embedded::start(&settings);
    started.map(Some).map_err(|source| StartError::Io { path: settings.state, source })
}

/// Whether a run gets a file server with a mount.
pub(super) fn is_on(job: &Job) -> bool {
    let can_mount = || hedgerow_files::check().is_ok() && may_serve_folder(job);
    job.spec.later.log.is_some() && !job.spec.is_hosted() && can_mount()
}

/// Only a file that asks for the log puts a file server over a user's link or disk.
fn may_serve_folder(job: &Job) -> bool {
    let link = job.folder.join(job.spec.state.as_deref().unwrap_or_default());
    job.spec.later.engine == Engine::Folder || is_own_folder(&job.folder, &link)
}

/// Why a service on this board has no file server, and what to do.
pub(crate) fn why_off() -> String {
    hedgerow_files::check().err().unwrap_or_else(|| ON_OWN_DISK.to_owned())
}
