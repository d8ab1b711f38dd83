//! Drives the stream while the receiver works on its disk, and tells the sender whether that work advances.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::time::{Instant, timeout_at};

use crate::fetch::{Channel, FetchError};
use crate::messages::{PULLS_MAX, Progress, Pull, Request, WireError, items};

/// The time between two [`Request::Working`].
const REPORT_INTERVAL: Duration = Duration::from_secs(1);

type Answer = Result<Vec<u8>, FetchError>;

/// Requests and their answers, in order. At most [`PULLS_MAX`] may be open. Dropping it ends the transfer.
pub(super) struct Link {
    pulls: mpsc::Sender<Pull>,
    answers: mpsc::Receiver<Answer>,
}

/// What the receiver does.
#[derive(Default)]
pub(super) struct Activity {
    /// The thread that works, below `/proc`.
    thread: Mutex<Option<PathBuf>>,
    progress: Mutex<Option<Progress>>,
}

impl Link {
    /// The first answer needs no request. The future gives whether the stream can be used again.
    pub(super) fn new(
        channel: &mut Channel,
        activity: &Activity,
    ) -> (Self, impl Future<Output = bool>) {
        let ((pulls, asked), (answered, answers)) =
            (mpsc::channel(PULLS_MAX), mpsc::channel(PULLS_MAX));
        let driver = async move {
            let Err(error) = drive(channel, activity, asked, &answered).await else { return true };
            // The error comes after the frames that have arrived. If no frame is missing, the state is still stored.
            let _ = answered.send(Err(error)).await;
            false
        };
        (Self { pulls, answers }, driver)
    }

    pub(super) async fn ask(&self, pull: Pull) {
        // If the stream has broken, the answer says so.
        let _ = self.pulls.send(pull).await;
    }

    pub(super) async fn answer(&mut self) -> Answer {
        self.answers.recv().await.unwrap_or_else(|| Err(WireError::Silent.into()))
    }
}

async fn drive(
    channel: &mut Channel,
    activity: &Activity,
    mut asked: mpsc::Receiver<Pull>,
    answered: &mpsc::Sender<Answer>,
) -> Result<(), FetchError> {
    let (mut open, mut report_at, mut counters) = (1, Instant::now() + REPORT_INTERVAL, None);
    loop {
        if Instant::now() >= report_at {
            let before = std::mem::replace(&mut counters, activity.counters());
            let advances = open > 0 || before != counters;
            let progress = *activity.progress.lock().unwrap_or_else(PoisonError::into_inner);
            channel.outgoing.send(&Request::Working { advances, progress }).await?;
            report_at = Instant::now() + REPORT_INTERVAL;
        }
        if open > 0 && asked.is_empty() {
            let frame = channel.frame(items::PACKED_BYTES_MAX).await?;
            // An error means that the fetch has failed. Then this future is dropped.
            let _ = answered.send(Ok(frame)).await;
            open -= 1;
            continue;
        }
        match timeout_at(report_at, asked.recv()).await {
            Ok(Some(pull)) => {
                channel.outgoing.send(&Request::Pull(pull)).await?;
                open += 1;
            }
            Ok(None) => return Ok(channel.outgoing.send(&Request::Finished).await?),
            Err(_elapsed) => {}
        }
    }
}

impl Activity {
    pub(super) fn watch_this_thread(&self) {
        let thread = fs::read_link("/proc/thread-self").ok().map(|it| Path::new("/proc").join(it));
        *self.thread.lock().unwrap_or_else(PoisonError::into_inner) = thread;
    }

    pub(super) fn set_progress(&self, progress: Progress) {
        *self.progress.lock().unwrap_or_else(PoisonError::into_inner) = Some(progress);
    }

    /// Changes unless the thread is blocked. Renames and syncs count no bytes, but each answer of the disk wakes it.
    fn counters(&self) -> Option<String> {
        let thread = self.thread.lock().unwrap_or_else(PoisonError::into_inner).clone()?;
        let mut counters = fs::read_to_string(thread.join("io")).unwrap_or_default();
        let status = fs::read_to_string(thread.join("status")).ok()?;
        counters.extend(status.lines().filter(|it| it.contains("ctxt_switches")));
        Some(counters)
    }
}
