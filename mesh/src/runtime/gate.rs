//! The trial of a new version that has no `health`: its report `Started` waits until all its parts have worked for a moment.

use std::sync::Arc;
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::task::AbortHandle;
use tokio::time::{Instant, sleep};

use super::backend::{Backend, FailureTimer, Job, STEADY};
use super::worker::Thread;
use super::workers::{Order, Workers};

const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The trial fails after this time plus the longest start period of a container.
const TRIAL_MAX: Duration = Duration::from_secs(120);

/// Holds back the report `Started`. Dropping the gate discards that report.
pub(super) struct Gate(AbortHandle);

impl Gate {
    pub(super) fn close(
        thread: &Thread,
        backend: Arc<dyn Backend>,
        job: &Job,
        workers: Workers,
        tasks: &Handle,
    ) -> Self {
        let (sender, started) = oneshot::channel();
        thread.gate.set(Some(sender));
        let (instance, reports) = (thread.instance.clone(), thread.reports.clone());
        let (folder, longest) = (job.folder.clone(), longest(job));
        let task = tasks.spawn(async move {
            let Ok(started) = started.await else { return };
            let (began, mut since) = (Instant::now(), Instant::now());
            let mut failure_timer = FailureTimer::default();
            while since.elapsed() < STEADY {
                sleep(POLL_INTERVAL).await;
                if !backend.works(&folder) {
                    since = Instant::now();
                }
                let late = (since - began > longest)
                    .then(|| format!("its containers did not all work within {longest:?}"));
                if let Some(why) = failure_timer.poll(&*backend, &folder).or(late) {
                    workers.send(&instance, Order::Unhealthy(why));
                    return;
                }
            }
            // An error means that the driver is gone.
            let _ = reports.send((instance, started)).await;
        });
        Self(task.abort_handle())
    }
}

fn longest(job: &Job) -> Duration {
    let containers = job.spec.containers().unwrap_or_default().containers;
    let checks = containers.into_iter().filter_map(|container| container.health);
    let start_ms = checks.map(|it| it.start_ms).max().unwrap_or(0);
    TRIAL_MAX.saturating_add(Duration::from_millis(start_ms))
}

impl Drop for Gate {
    fn drop(&mut self) {
        self.0.abort();
    }
}
