//! The metrics as topics, for an application. They are not published in the mesh: this board polls them for its subscriber.

use std::time::Duration;

use tokio::sync::broadcast;
use tokio::time::{MissedTickBehavior, interval};

use crate::agent::observe::is_wanted;
use crate::agent::{Client, Published};
use crate::telemetry::Telemetry;

const INTERVAL: Duration = Duration::from_secs(2);
/// The messages that a listener may lag behind: all metrics of 50 boards with 200 services.
const LAG_MAX: usize = 4096;

impl Client {
    /// The fresh values whose topic `telemetry:BOARD:METRIC` matches `pattern`, until the receiver is dropped or the node stops.
    pub(crate) fn telemetry_topic(&self, pattern: String) -> broadcast::Receiver<Published> {
        let (client, (listener, subscription)) = (self.clone(), broadcast::channel(LAG_MAX));
        tokio::spawn(async move {
            let Ok(me) = client.query(|_, node| node.id()).await else { return };
            let mut ticks = interval(INTERVAL);
            ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
            ticks.tick().await;
            while listener.receiver_count() > 0 {
                let Ok(all) = client.telemetry().await else { return };
                let fresh = all.boards.iter().filter(|it| it.stale.is_none());
                let boards = fresh.map(|it| (&*it.name, it.node, it.topics()));
                for (name, from, readings) in
                    boards.chain([(Telemetry::MESH, me, all.service_topics())])
                {
                    for (metric, value) in readings.values {
                        let topic = format!("telemetry:{name}:{metric}");
                        if is_wanted(&pattern, &topic) {
                            let body = value.to_string().into_bytes().into();
                            // An error only means that the listener has gone.
                            let _ = listener.send(Published { topic: topic.into(), from, body });
                        }
                    }
                }
                ticks.tick().await;
            }
        });
        subscription
    }
}
