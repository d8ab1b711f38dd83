//! The copies of other services' data that a job gets for one run.

#![warn(clippy::disallowed_methods)]

use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::mpsc::{RecvTimeoutError, sync_channel};
use std::time::{Duration, Instant};

use futures::future::BoxFuture;
use hedgerow_core::interface::io::ReplyError;
use hedgerow_core::service::job::{READS, Read};
use hedgerow_shim::owner::Owner;
use hedgerow_sys::beneath::Folder;
use hedgerow_sys::tasks::SpawnTask as _;
use tokio::runtime::Handle;

use crate::runtime::backend::Job;
use crate::runtime::error::StartError;
use crate::runtime::ownership;
use crate::runtime::worker::Thread;

/// How long a run waits for a fresh copy: longer than a takeover of the service that it reads.
const TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// How often a wait checks whether the run was stopped.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Why a copy may lack the newest writes, or why there is none.
type Copied = Result<Option<String>, ReplyError>;
type Copier = dyn Fn(Read, PathBuf) -> BoxFuture<'static, Copied> + Send + Sync;

/// Replaces a folder with the current data of a service.
#[derive(Clone)]
pub(crate) struct Reader(pub(crate) Arc<Copier>);

impl fmt::Debug for Reader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Reader")
    }
}

/// The copies of a job, each with its folder below that of the job.
pub(in crate::runtime) fn places(job: &Job) -> impl Iterator<Item = (&Read, String)> {
    let reads = job.spec.later.job.iter().flat_map(|it| &it.reads).enumerate();
    reads.map(|(number, read)| match job.spec.later.containers.is_empty() {
        true => (read, format!("{READS}/{}", read.target)),
        false => (read, format!("{READS}/{number}")),
    })
}

/// Removes the copies from the folder of a job that reads some. Nothing of the job may run.
pub(super) fn remove(job: &Job) {
    if places(job).next().is_some() {
        // If something is left, the next run fails to start and reports that.
        let _ = Folder::open(&job.folder).and_then(|folder| folder.remove_tree(READS));
    }
}

/// Gets all copies. Returns false if the run was stopped meanwhile.
pub(super) fn fetch(
    reader: Option<&Reader>,
    (thread, tasks): (&Thread, &Handle),
    job: &Job,
) -> Result<bool, StartError> {
    if places(job).next().is_none() {
        return Ok(true);
    }
    let reader = reader.ok_or(StartError::NoStore)?;
    // The job may have left a link there.
    remove(job);
    let made = Folder::open(&job.folder).and_then(|folder| folder.create_folder(READS, 0o755));
    made.map_err(|source| StartError::Io { path: job.folder.join(READS), source })?;
    let owner = Owner::find(&job.spec.later.user, &job.spec.later.group)?;
    for (read, place) in places(job) {
        let (answer, answered) = sync_channel(1);
        let copied = reader.clone().copy(read.clone(), job.folder.join(&place));
        let task = tasks.spawn_boxed(async move { answer.try_send(copied.await) });
        let copied = loop {
            match answered.recv_timeout(POLL_INTERVAL) {
                Ok(copied) => break copied,
                Err(RecvTimeoutError::Timeout) if !thread.was_stopped() => {}
                Err(_) => {
                    task.abort();
                    return Ok(false);
                }
            }
        };
        let service = read.service.to_string();
        match copied {
            Ok(None) => {}
            Ok(Some(why)) => {
                tracing::warn!("{}: its copy of {service} may be old: {why}", job.instance)
            }
            Err(why) => return Err(StartError::NotRead { service, why }),
        }
        ownership::hand_over(&job.folder, &place, owner.as_ref())?;
    }
    Ok(true)
}

impl Reader {
    async fn copy(self, read: Read, into: PathBuf) -> Copied {
        let (begun, mut best) = (Instant::now(), None);
        loop {
            let copied = self.0(read.clone(), into.clone()).await;
            // A failure leaves the previous copy in place.
            best = copied.clone().ok().or(best);
            if copied == Ok(None) || begun.elapsed() > TIMEOUT {
                return best.map_or(copied, Ok);
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }
}
