//! Decides when a stream asks for a [link](crate::messages::link). A peer that cannot be reached is asked ever more rarely.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use hedgerow_core::base::id::NodeId;

use crate::locked;
use crate::messages::link::{self, PAUSE_MAX, PAUSE_MIN};
use crate::messages::{Incoming, Outgoing, WireError};

/// The peers whose last attempt has failed.
#[derive(Debug, Default)]
pub(super) struct Links(Mutex<BTreeMap<NodeId, Failure>>);

#[derive(Clone, Copy, Debug)]
struct Failure {
    at: Instant,
    pause: Duration,
}

impl Links {
    /// Moves the stream to a link, unless it has one or the peer must not be asked yet.
    pub(super) async fn try_link(
        &self,
        (peer, ip): (NodeId, IpAddr),
        incoming: &mut Incoming,
        outgoing: &mut Outgoing,
    ) -> Result<(), WireError> {
        let last = locked(&self.0).get(&peer).copied();
        if outgoing.has_link() || last.is_some_and(|last| last.at.elapsed() < last.pause) {
            return Ok(());
        }

        let linked = link::ask(incoming, outgoing, ip).await;
        let mut failures = locked(&self.0);
        failures.retain(|of, failure| *of != peer && failure.at.elapsed() < 2 * PAUSE_MAX);
        if !matches!(linked, Ok(true)) {
            tracing::debug!(to = %peer.short(), %ip, "a transfer gets no direct link");
            let pause = last.map_or(PAUSE_MIN, |last| PAUSE_MAX.min(2 * last.pause));
            failures.insert(peer, Failure { at: Instant::now(), pause });
        }
        linked.map(drop)
    }
}
