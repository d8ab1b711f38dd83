//! Asks for states while no board receives the log, so that the log on this disk serves as history.
//!
//! The node captures only for its targets. It cannot tell whether a state would be in place, and only those are cheap.

use std::sync::Arc;
use std::time::Duration;

use hedgerow_core::service::order::Instance;
use hedgerow_replication::log::Position;
use tokio::sync::broadcast;
use tokio::time::{Instant, sleep, timeout_at};

use super::{Feed, ledger_time};
use crate::log::ends::for_log;

/// The time between two looks at a log that changes. A standby mostly connects sooner after a start.
const PAUSE_MIN: Duration = Duration::from_secs(2);
/// The pause doubles up to this while no state comes, as during a trial or for a service without history.
const PAUSE_MAX: Duration = Duration::from_secs(60);
/// The state after bulk data waits so many pauses for the end of the upload.
const UPLOAD_PAUSES_MAX: u32 = 5;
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
    pub(super) async fn ask_for_states(self: Arc<Self>, requests: broadcast::Sender<Instance>) {
        let (mut pause, mut upload_pauses) = (PAUSE_MIN, 0);
        let (mut last_end, mut due) = (None, Instant::now() + STATE_INTERVAL);
        loop {
            sleep(pause).await;
            let Some(LoneLog { end, is_bypassed, wants_state }) = self.lone_log() else {
                self.alone.notified().await;
                pause = PAUSE_MIN;
                continue;
            };

            let before = std::mem::replace(&mut last_end, end);
            let is_new_segment =
                end.is_some_and(|end| before.is_none_or(|it| it.state != end.state));
            if is_new_segment {
                (pause, due) = (PAUSE_MIN, Instant::now() + STATE_INTERVAL);
            }

            let has_changes = end.is_some_and(|end| end.offset > 0);
            if is_bypassed && end != before && upload_pauses < UPLOAD_PAUSES_MAX {
                upload_pauses += 1;
            } else if wants_state || is_bypassed || has_changes && Instant::now() >= due {
                // An error means that the agent is stopping.
                let _ = requests.send(self.instance.clone());
                upload_pauses = 0;
                pause = if end == before { PAUSE_MAX.min(2 * pause) } else { pause };
            } else if has_changes {
                let _ = timeout_at(due, self.alone.notified()).await;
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
