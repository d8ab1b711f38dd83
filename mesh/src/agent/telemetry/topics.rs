//! The metrics of boards as topics, for an application. They never pass the mesh as messages: this board asks, and tells its listener.

use std::time::Duration;

use tokio::sync::broadcast;
use tokio::time::{MissedTickBehavior, interval};

use crate::agent::observe::is_wanted;
use crate::agent::{Client, Published};

const INTERVAL: Duration = Duration::from_secs(2);
/// The messages that a listener may lag behind: all metrics of 70 boards.
const LAG_MAX: usize = 1024;

impl Client {
    /// The fresh values whose topic `telemetry:BOARD:METRIC` matches `pattern`, until the receiver is dropped or the node stops.
    pub(crate) fn telemetry_topic(&self, pattern: String) -> broadcast::Receiver<Published> {
        let (client, (listener, heard)) = (self.clone(), broadcast::channel(LAG_MAX));
        tokio::spawn(async move {
            let mut ticks = interval(INTERVAL);
            ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
            ticks.tick().await;
            while listener.receiver_count() > 0 {
                let Ok(all) = client.telemetry().await else { return };
                for board in all.boards.iter().filter(|it| it.stale.is_none()) {
                    for (metric, value) in &board.readings.values {
                        let topic = format!("telemetry:{}:{metric}", board.name);
                        if is_wanted(&pattern, &topic) {
                            let body = value.to_string().into_bytes().into();
                            // An error only means that the listener has gone.
                            let _ = listener.send(Published {
                                topic: topic.into(),
                                from: board.node,
                                body,
                            });
                        }
                    }
                }
                ticks.tick().await;
            }
        });
        heard
    }
}
