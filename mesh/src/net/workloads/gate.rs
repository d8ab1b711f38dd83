//! The trial of a new version that has no `health`: its report `Started` waits until all its parts have worked for a moment.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::task::AbortHandle;
use tokio::time::{Instant, sleep};

use super::runtime::{Runtime, STEADY};
use super::worker::Thread;

const LOOK_AGAIN: Duration = Duration::from_millis(50);

/// A report that waits is lost when this is dropped.
pub(super) struct Gate(AbortHandle);

impl Gate {
    pub(super) fn close(
        thread: &Thread,
        runtime: Arc<dyn Runtime>,
        folder: PathBuf,
        tasks: &Handle,
    ) -> Self {
        let (sender, started) = oneshot::channel();
        thread.gate.set(Some(sender));
        let (instance, reports) = (thread.instance.clone(), thread.reports.clone());
        let task = tasks.spawn(async move {
            let Ok(started) = started.await else { return };
            let mut since = Instant::now();
            while since.elapsed() < STEADY {
                sleep(LOOK_AGAIN).await;
                if !runtime.works(&folder) {
                    since = Instant::now();
                }
            }
            // An error means that the driver is gone.
            let _ = reports.send((instance, started)).await;
        });
        Self(task.abort_handle())
    }
}

impl Drop for Gate {
    fn drop(&mut self) {
        self.0.abort();
    }
}
