//! The metrics as topics, for an application. They are not published in the mesh: this board polls them for its subscriber.

use std::sync::Arc;
use std::time::Duration;

use hedgerow_core::wire::topics::is_match;
use hedgerow_sys::tasks::spawn;
use tokio::time::{MissedTickBehavior, interval};

use crate::agent::Client;
use crate::agent::topics::{Mailbox, Published};
use crate::telemetry::Telemetry;

const INTERVAL: Duration = Duration::from_secs(2);

impl Client {
    /// The fresh values whose topic `telemetry:BOARD:METRIC` matches `pattern`, until the receiver is dropped or the node stops.
    pub(crate) fn telemetry_topic(&self, pattern: String) -> Arc<Mailbox> {
        let (client, mailbox) = (self.clone(), Arc::<Mailbox>::default());
        let subscription = mailbox.clone();
        spawn(async move {
            client.poll_telemetry(&pattern, &mailbox).await;
            mailbox.close();
        });
        subscription
    }

    async fn poll_telemetry(&self, pattern: &str, mailbox: &Arc<Mailbox>) {
        let Ok(me) = self.query(|_, node| node.id()).await else { return };
        let mut ticks = interval(INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        ticks.tick().await;
        while Arc::strong_count(mailbox) > 1 {
            let Ok(all) = self.telemetry().await else { return };
            let fresh = all.boards.iter().filter(|it| it.stale.is_none());
            let boards = fresh.map(|it| (&*it.name, it.node, it.topics()));
            for (name, from, readings) in
                boards.chain([(Telemetry::MESH, me, all.service_topics())])
            {
                for (metric, value) in readings.values {
                    let topic = format!("telemetry:{name}:{metric}");
                    if is_match(pattern, &topic) {
                        let body = value.to_string().into_bytes().into();
                        let topic = topic.into();
                        mailbox.push(0, &[Published { topic, from, body, is_retained: false }]);
                    }
                }
            }
            ticks.tick().await;
        }
    }
}
