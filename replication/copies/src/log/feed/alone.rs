//! Keeps the history while no board receives the log: drives the [recorder](crate::site::recorder), and asks for states.
//!
//! The node captures only for its targets. It cannot tell whether a state would be in place, and only those are cheap.

use std::sync::Arc;
use std::time::Duration;

use hedgerow_core::service::order::Instance;
use hedgerow_replication::log::{self, Position};
use hedgerow_sys::tasks::spawn_blocking;
use tokio::sync::broadcast;
use tokio::time::{Instant, sleep, timeout_at};

use super::{Feed, ledger_time};
use crate::log::ends::for_log;
use crate::site::recorder::Recorded;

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
    /// Whether the open segment is long, or the log is broken.
    wants_state: bool,
}

impl Feed {
    pub(super) async fn keep_lone_log(self: Arc<Self>, requests: broadcast::Sender<Instance>) {
        let (mut last_end, mut due) = (None, Instant::now() + STATE_INTERVAL);
        let (mut retry_at, mut retry_delay, mut upload_pauses) = (Instant::now(), PAUSE, 0);
        let mut recorded = Recorded::All;
        loop {
            sleep(PAUSE).await;
            let Some(LoneLog { end, is_bypassed, wants_state }) = self.lone_log() else {
                self.alone.notified().await;
                (retry_at, retry_delay, last_end) = (Instant::now(), PAUSE, None);
                continue;
            };

            let before = std::mem::replace(&mut last_end, end);
            if end.is_some_and(|end| before.is_none_or(|it| it.state != end.state)) {
                let now = Instant::now();
                (due, retry_at, retry_delay, upload_pauses) = (now + STATE_INTERVAL, now, PAUSE, 0);
            }
            // The history may have become possible since.
            if end != before || recorded == Recorded::Off {
                let feed = self.clone();
                recorded = spawn_blocking(move || feed.record_and_release())
                    .await
                    .unwrap_or(Recorded::Off);
            }

            let (has_changes, now) = (end.is_some_and(|end| end.offset > 0), Instant::now());
            let has_gap = recorded == Recorded::Gap;
            let is_wanted = wants_state || has_gap || is_bypassed || has_changes && now >= due;
            if is_bypassed && end != before && upload_pauses < UPLOAD_PAUSES_MAX {
                upload_pauses += 1;
            } else if is_wanted && now >= retry_at {
                // An error means that the agent is stopping.
                let _ = requests.send(self.instance.clone());
                retry_delay = RETRY_DELAY_MAX.min(2 * retry_delay);
                retry_at = now + retry_delay;
            } else if is_wanted || has_changes {
                let until = match recorded {
                    _ if is_wanted => retry_at,
                    Recorded::Off => due.min(now + RETRY_DELAY_MAX),
                    Recorded::All | Recorded::Gap => due,
                };
                let _ = timeout_at(until, self.alone.notified()).await;
            } else {
                self.alone.notified().await;
            }
        }
    }

    fn lone_log(&self) -> Option<LoneLog> {
        let shared = self.shared();
        let (ledger, end) = (&shared.ledger, shared.ledger.end().map(for_log));
        let wants_state = ledger.report(ledger_time()).wants_state;
        shared.is_alone().then_some(LoneLog { end, is_bypassed: ledger.is_bypassed(), wants_state })
    }

    /// Moves the new records from the memory into the history. Blocks.
    fn record_and_release(&self) -> Recorded {
        let Some(end) = self.shared().ledger.sendable_end().map(for_log) else {
            return Recorded::Off;
        };
        let recorded = self.record(end);

        // A standby that is away may still ask for them.
        if !self.shared().has_standby() {
            // After an error, the memory stays full, and the log continues on the disk.
            let _ = log::memory::release(&self.folder.segments(), end);
        }
        recorded
    }

    /// Blocks.
    pub(super) fn record(&self, end: Position) -> Recorded {
        self.site.as_ref().map_or(Recorded::Off, |site| site.record_log(end))
    }
}
