//! Lets the log on this disk serve as history while no board receives it: syncs it, and asks for its states.
//!
//! The node captures only for its targets. It cannot tell whether a state would be in place, and only those are cheap.

use std::fs::File;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use hedgerow_core::service::order::Instance;
use hedgerow_replication::log::{self, Position};
use hedgerow_sys::tasks::spawn_blocking;
use tokio::sync::broadcast;
use tokio::time::{Instant, sleep, timeout_at};

use super::{Feed, ledger_time};
use crate::log::ends::for_log;

/// The time between two looks at a log that changes. A power cut costs the history about this much.
const PAUSE: Duration = Duration::from_secs(1);
/// The delay before the next request doubles up to this while no state comes, as during a trial.
const RETRY_DELAY_MAX: Duration = Duration::from_secs(60);
/// The state after bulk data waits so many pauses for the end of the upload.
const UPLOAD_PAUSES_MAX: u32 = 10;
/// A log with changes gets a state after this time.
const STATE_INTERVAL: Duration = Duration::from_secs(3600);

/// The log of a running service that no board receives.
#[derive(Clone, Copy)]
struct LoneLog {
    /// None: the log is broken, or follows no state.
    end: Option<Position>,
    is_bypassed: bool,
    /// Whether the open segment is long, or lacks records.
    wants_state: bool,
}

impl Feed {
    pub(super) async fn keep_lone_log(self: Arc<Self>, requests: broadcast::Sender<Instance>) {
        let (mut last_end, mut due) = (None, Instant::now() + STATE_INTERVAL);
        let (mut retry_at, mut retry_delay, mut upload_pauses) = (Instant::now(), PAUSE, 0);
        loop {
            sleep(PAUSE).await;
            let Some(LoneLog { end, is_bypassed, wants_state }) = self.lone_log() else {
                self.alone.notified().await;
                (retry_at, retry_delay) = (Instant::now(), PAUSE);
                continue;
            };

            let before = std::mem::replace(&mut last_end, end);
            if end.is_some_and(|end| before.is_none_or(|it| it.state != end.state)) {
                let now = Instant::now();
                (due, retry_at, retry_delay, upload_pauses) = (now + STATE_INTERVAL, now, PAUSE, 0);
            }
            if end != before {
                let history = self.folder.history();
                // After an error, a power cut costs more of the history.
                let _ = spawn_blocking(move || sync_segments(&history, before)).await;
            }

            let (has_changes, now) = (end.is_some_and(|end| end.offset > 0), Instant::now());
            let is_wanted = wants_state || is_bypassed || has_changes && now >= due;
            if is_bypassed && end != before && upload_pauses < UPLOAD_PAUSES_MAX {
                upload_pauses += 1;
            } else if is_wanted && now >= retry_at {
                // An error means that the agent is stopping.
                let _ = requests.send(self.instance.clone());
                retry_delay = RETRY_DELAY_MAX.min(2 * retry_delay);
                retry_at = now + retry_delay;
            } else if is_wanted || has_changes {
                let until = if is_wanted { retry_at } else { due };
                let _ = timeout_at(until, self.alone.notified()).await;
            } else {
                self.alone.notified().await;
            }
        }
    }

    fn lone_log(&self) -> Option<LoneLog> {
        let shared = self.shared();
        let (ledger, end) = (&shared.ledger, shared.ledger.end().map(for_log));
        let has_holes =
            end.is_some_and(|end| end.offset > 0 && Some(end.state) == shared.in_memory);
        let wants_state = has_holes || ledger.report(ledger_time()).wants_state;
        shared.is_alone().then_some(LoneLog { end, is_bypassed: ledger.is_bypassed(), wants_state })
    }
}

/// Syncs the segments that may have grown since the log has ended at `before`. A service without a history has none.
fn sync_segments(history: &Path, before: Option<Position>) -> io::Result<()> {
    let all = log::segments(history)?;
    let first = before.map(|end| end.state).or(all.last().map(|(id, _)| *id));
    let mut grown = all.iter().filter(|(id, bytes)| Some(*id) >= first && *bytes > 0);
    grown.try_for_each(|(id, _)| File::open(history.join(id.to_string()))?.sync_data())
}
