//! The topics, queues, maps and leaders of one board. A [`Mesh`](super::Mesh) and the control socket share them.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use hedgerow_core::base::promises::Preset;
use tokio::sync::watch;

use super::map::Session;
use super::queue::Queues;
use super::{MeshError, NodeId, Topic};
use crate::agent::Client;

/// How long a shutdown waits for the release of its leaderships, and for the cache of the maps.
const STOP_TIMEOUT: Duration = Duration::from_secs(2);
const RESUME_RETRY_DELAY: Duration = Duration::from_secs(30);
/// It outlasts a takeover of the maps on a quiet network, and both together stay below 3 s.
const AUTO_LEADER_LEASE: Duration = Duration::from_millis(1800);

/// A node must have only one, because each outbox has one writer. Cheap to clone.
#[derive(Clone, Debug)]
pub(super) struct Messaging {
    pub(super) client: Client,
    pub(super) me: NodeId,
    pub(super) home: PathBuf,
    pub(super) maps: Arc<Session>,
    pub(super) queues: Arc<Queues>,
    pub(super) leader_lease: Duration,
    /// Each candidate has a receiver, until it has released its leadership.
    pub(super) is_stopping: watch::Sender<bool>,
}

impl Messaging {
    pub(super) fn new(client: Client, me: NodeId, home: &Path, leader_lease: Duration) -> Self {
        let maps = Arc::new(Session::new(client.clone(), home));
        let (queues, is_stopping) = Default::default();
        Self { client, me, home: home.to_owned(), maps, queues, leader_lease, is_stopping }
    }

    pub(super) fn topic<T>(&self, name: &str) -> Result<Topic<T>, MeshError> {
        Topic::new(self.client.clone(), name)
    }

    /// Sends what earlier runs have left in the outboxes.
    pub(super) fn resume_queues(&self) {
        let this = self.clone();
        self.client.spawn(async move {
            let names = loop {
                match this.client.queues_with_backlog().await {
                    Ok(names) => break names,
                    Err(error) => {
                        tracing::warn!("the outboxes of queues cannot be read yet: {error}")
                    }
                }
                tokio::time::sleep(RESUME_RETRY_DELAY).await;
            };

            for name in names {
                if let Err(error) = this.queue::<()>(&name) {
                    tracing::warn!("the outbox of the queue `{name}` is not sent: {error}");
                }
            }
        });
    }

    /// Ends the leaderships of this board, and saves its cache. Call it before the services move.
    pub(super) async fn prepare_stop(&self) {
        self.is_stopping.send_replace(true);
        let both = async { tokio::join!(self.is_stopping.closed(), self.maps.flush()) };
        let _in_time = tokio::time::timeout(STOP_TIMEOUT, both).await;
    }
}

/// A leader should outlast a takeover of the service that renews its lease, also one with an election.
pub(super) fn leader_lease(preset: Preset) -> Duration {
    if preset == Preset::AUTO {
        AUTO_LEADER_LEASE
    } else {
        2 * preset.lease + Duration::from_secs(2)
    }
}
