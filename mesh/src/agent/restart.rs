//! Starts a new swarm after one broke down: a bug in a library must not stop the node.
//!
//! A dedicated task does that, because the driver must renew and enforce leases meanwhile.

use std::time::Duration;

use hedgerow_network::swarm::{self, Swarm, SwarmConfig, SwarmEvent};
use hedgerow_sys::tasks::SpawnTask as _;
use tokio::sync::mpsc;
use tokio::task::JoinSet;

/// The pause after an attempt that failed.
const PAUSE: Duration = Duration::from_secs(1);

/// A swarm and its events.
type Started = (Swarm, mpsc::Receiver<SwarmEvent>);

/// A restart of the swarm. Dropping it ends the attempts.
pub(super) struct Restart {
    config: SwarmConfig,
    task: JoinSet<Started>,
}

impl Restart {
    pub(super) fn new(config: SwarmConfig) -> Self {
        Self { config, task: JoinSet::new() }
    }

    pub(super) fn is_running(&self) -> bool {
        !self.task.is_empty()
    }

    /// Begins the attempts, and returns at once.
    pub(super) fn begin(&mut self) {
        let config = self.config.clone();
        self.task.spawn_boxed(async move {
            loop {
                match swarm::start(config.clone()).await {
                    Ok(started) => return started,
                    Err(error) => {
                        tracing::error!(%error, "the network layer does not start; trying again");
                    }
                }
                tokio::time::sleep(PAUSE).await;
            }
        });
    }

    /// Waits for the new swarm. Returns `None` at once if no restart is running.
    pub(super) async fn finished(&mut self) -> Option<Started> {
        // After a panic of the task, the driver finds the old events closed, and begins again.
        self.task.join_next().await?.ok()
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use hedgerow_core::base::id::Keypair;
    use tokio::time::timeout;

    use super::*;

    #[tokio::test]
    async fn a_swarm_starts_again_when_its_port_is_free() {
        let taken = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = format!("/ip4/127.0.0.1/tcp/{}", taken.local_addr().unwrap().port());
        let mut restart = Restart::new(SwarmConfig {
            identity: Keypair::from_seed(&[1; 32]),
            listen: vec![address],
            mdns: false,
            agent: String::new(),
        });
        assert!(restart.finished().await.is_none());
        restart.begin();
        assert!(timeout(PAUSE / 2, restart.finished()).await.is_err(), "the port is taken");
        assert!(restart.is_running());
        drop(taken);
        assert!(timeout(PAUSE * 30, restart.finished()).await.unwrap().is_some());
        assert!(!restart.is_running());
    }
}
