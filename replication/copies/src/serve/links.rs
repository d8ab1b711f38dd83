//! Decides when a stream asks for a [link](crate::messages::link). A peer that cannot be reached is asked ever more rarely.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use hedgerow_core::base::id::NodeId;

use crate::locked;
use crate::messages::link::{self, PAUSE_MAX, PAUSE_MIN};
use crate::messages::{Incoming, Outgoing, SILENCE_TIMEOUT, WireError};

/// The first pause after a link has stalled. It outlasts the receiver's wait before its next attempt.
const PAUSE_AFTER_STALL: Duration = Duration::from_secs(120);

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
        if outgoing.has_link() || self.is_paused(peer) {
            return Ok(());
        }

        let linked = link::ask(incoming, outgoing, ip).await;
        if !matches!(linked, Ok(true)) {
            tracing::debug!(to = %peer.short(), %ip, "a transfer gets no direct link");
            self.pause(peer, PAUSE_MIN);
        }
        linked.map(drop)
    }

    /// Call this when a transfer on a link has ended. A path that drops long packets passes the handshake, and then stalls.
    pub(super) fn on_transfer(&self, peer: NodeId, is_finished: bool, idle_for: Duration) {
        if is_finished {
            locked(&self.0).remove(&peer);
        } else if idle_for > SILENCE_TIMEOUT / 2 {
            self.pause(peer, PAUSE_AFTER_STALL);
        }
    }

    fn is_paused(&self, peer: NodeId) -> bool {
        locked(&self.0).get(&peer).is_some_and(|last| last.at.elapsed() < last.pause)
    }

    fn pause(&self, peer: NodeId, at_least: Duration) {
        let mut failures = locked(&self.0);
        failures.retain(|_, failure| failure.at.elapsed() < 2 * PAUSE_MAX);

        let doubled = failures.get(&peer).map_or(Duration::ZERO, |last| 2 * last.pause);
        let pause = doubled.clamp(at_least, PAUSE_MAX);
        failures.insert(peer, Failure { at: Instant::now(), pause });
    }
}

#[cfg(test)]
mod tests {
    use hedgerow_core::base::id::PublicKey;

    use super::*;

    #[test]
    fn only_a_link_that_has_stalled_is_not_tried_again() {
        let (links, peer) = (Links::default(), PublicKey([1; 32]));
        for (is_finished, seconds, is_paused) in
            [(false, 1, false), (false, 15, true), (true, 15, false)]
        {
            links.on_transfer(peer, is_finished, Duration::from_secs(seconds));
            assert_eq!(links.is_paused(peer), is_paused);
        }
    }
}
