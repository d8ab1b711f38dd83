//! Dials a peer: first its own addresses, and a moment later one relay after the other.
//!
//! A NAT drops a dial without an answer, so the relays cannot wait until the direct dial has failed.

use std::collections::BTreeMap;
use std::time::Duration;

use hedgerow_core::base::id::NodeId;
use hedgerow_core::policy::paths::{PathEvent, ip_in, is_private};
use hedgerow_sys::tasks::SpawnTask as _;
use libp2p::swarm::dial_opts::{DialOpts, PeerCondition};
use libp2p::swarm::{ConnectionId, DialError};
use libp2p::{Multiaddr, Swarm};
use tokio::time::Instant;

use super::{JobResult, TickContext, relays};
use crate::swarm::gate::{describe_dial_error, without_peer};
use crate::swarm::task::Behaviour;
use crate::swarm::{DIAL_ADDRESSES_MAX, SwarmEvent, key, lookup};

/// How long the direct dial runs before a relay is tried. A LAN answers within this time.
const HEAD_START: Duration = Duration::from_millis(200);
/// The same if the peer is known to accept connections.
const HEAD_START_PUBLIC: Duration = Duration::from_secs(2);
/// The pause after a relay has refused, times the number of tries. The peer may be about to make its reservation.
const REFUSED_PAUSE: Duration = Duration::from_millis(200);
/// The next relay is tried if one is silent for this long.
const RELAY_TIMEOUT: Duration = Duration::from_secs(3);
/// How long relays are tried.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(8);

/// Why a peer is dialled.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum DialReason {
    /// The core wants a link.
    Link,
    /// The connection does not respond. The value is its relay, or None for a direct connection.
    Replace(Option<NodeId>),
    /// The connection works, but should leave this relay. One other relay is tried, once.
    Avoid(NodeId),
    /// The connection is relayed, and a direct dial may succeed by now.
    Improve,
    /// The connection to a relay uses TCP, and QUIC may work, too.
    Quic,
}

/// All dials that are in progress.
#[derive(Default)]
pub(super) struct Dials {
    attempts: BTreeMap<NodeId, Attempt>,
    /// The dials that libp2p is running. `gate` limits their number. A dial may outlive its attempt.
    pending: BTreeMap<ConnectionId, Pending>,
    /// Peers that need a hello, since their connection was replaced after the last tick.
    replaced: Vec<NodeId>,
    /// At most one DNS lookup for each peer, so an unresponsive DNS server blocks only a few threads.
    lookups: BTreeMap<NodeId, (DialReason, Lookup)>,
}

/// The state of the DNS lookup for the addresses of a peer.
enum Lookup {
    Due(Vec<Multiaddr>),
    Running,
    Ended(Result<Vec<Multiaddr>, String>),
}

struct Attempt {
    dial_reason: DialReason,
    begun: Instant,
    until: Instant,
    circuits: u32,
    next_circuit: Option<Instant>,
    direct_failure: String,
}

struct Pending {
    peer: NodeId,
    dial_reason: DialReason,
    /// Empty for a dial through a relay.
    direct: Vec<Multiaddr>,
}

impl Dials {
    /// Begins an attempt, unless an equal one is in progress.
    pub(super) fn start(
        &mut self,
        swarm: &mut Swarm<Behaviour>,
        peer: NodeId,
        addresses: &[String],
        dial_reason: DialReason,
    ) {
        if self.attempts.get(&peer).is_some_and(|attempt| attempt.dial_reason == dial_reason) {
            return;
        }
        let wanted = addresses.iter().filter(|it| match dial_reason {
            DialReason::Quic => it.contains("/quic"),
            DialReason::Avoid(_) => false,
            _ => true,
        });
        let direct = wanted.take(DIAL_ADDRESSES_MAX).filter_map(|it| it.parse().ok());
        let (named, direct): (Vec<_>, Vec<_>) =
            direct.filter(|it| !relays::is_circuit(it)).partition(lookup::has_name);
        if !named.is_empty() {
            // A lookup that runs already serves the new attempt.
            self.lookups.entry(peer).or_insert((dial_reason, Lookup::Due(named))).0 = dial_reason;
        }
        let failure = match direct.is_empty() {
            true if self.lookups.contains_key(&peer) => Some("DNS has not answered".to_owned()),
            true => Some(format!("no usable address in {addresses:?}")),
            false => self
                .dial(swarm, direct.clone(), Pending { peer, dial_reason, direct })
                .err()
                .map(|it| it.to_string()),
        };
        if matches!(dial_reason, DialReason::Link | DialReason::Replace(_) | DialReason::Avoid(_)) {
            let (begun, direct_failure) = (Instant::now(), failure.unwrap_or_default());
            let (until, next_circuit) = (begun + ATTEMPT_TIMEOUT, None);
            let new =
                Attempt { dial_reason, begun, until, circuits: 0, next_circuit, direct_failure };
            self.attempts.insert(peer, new);
        }
    }

    pub(super) fn abort(&mut self, peer: &NodeId) {
        if let Some(attempt) = self.attempts.get_mut(peer) {
            attempt.until = attempt.begun;
        }
    }

    /// `is_only`: the peer has no other connection.
    pub(super) fn on_established(&mut self, peer: NodeId, connection: ConnectionId, is_only: bool) {
        // A connection from the peer has ended the attempt, and has closed again. Each core now waits for the other's hello.
        let is_unexpected = self.attempts.remove(&peer).is_none() && is_only;
        let dial = self.pending.remove(&connection);
        if dial.is_some_and(|it| is_unexpected || it.dial_reason != DialReason::Link) {
            self.replaced.push(peer);
        }
    }

    /// Returns the peer and the reason if a direct dial has failed.
    pub(super) fn on_failure(
        &mut self,
        swarm: &mut Swarm<Behaviour>,
        connection: ConnectionId,
        error: &DialError,
    ) -> Option<(NodeId, String)> {
        let mut failed = self.pending.remove(&connection)?;
        let (peer, why) = (failed.peer, describe_dial_error(error));
        let attempt = self.attempts.get_mut(&peer);
        if failed.direct.is_empty() {
            tracing::debug!(peer = %peer.short(), why, "no connection through a relay");
            let attempt = attempt?;
            attempt.next_circuit = Some(Instant::now() + REFUSED_PAUSE * attempt.circuits);
            return None;
        }
        if let Some(attempt) = attempt {
            attempt.direct_failure.clone_from(&why);
        }
        // Two sites may use the same private address. The wrong board at this site answers first, and libp2p then drops
        // the other dials.
        let is_local = |address: &Multiaddr| ip_in(&without_peer(address)).is_none_or(is_private);
        if let DialError::WrongPeerId { address, .. } | DialError::LocalPeerId { address } = error
            && is_local(address)
        {
            failed.direct.retain(|address| !is_local(address));
            if !failed.direct.is_empty() {
                let _first_error_is_kept = self.dial(swarm, failed.direct.clone(), failed);
            }
        }
        Some((peer, why))
    }

    pub(super) fn on_resolved(&mut self, peer: NodeId, found: Result<Vec<Multiaddr>, String>) {
        self.lookups.entry(peer).and_modify(|(_, lookup)| *lookup = Lookup::Ended(found));
    }

    /// Starts the lookups that are due, and dials the results of finished lookups.
    fn poll_lookups(&mut self, cx: &mut TickContext<'_>) {
        for (peer, (dial_reason, lookup)) in std::mem::take(&mut self.lookups) {
            let found = match lookup {
                Lookup::Ended(found) => found,
                unfinished => {
                    if let Lookup::Due(named) = unfinished {
                        cx.jobs.spawn_boxed(async move {
                            JobResult::Resolved(peer, lookup::resolve(&named).await)
                        });
                    }
                    self.lookups.insert(peer, (dial_reason, Lookup::Running));
                    continue;
                }
            };
            if dial_reason == DialReason::Link && cx.hub.peer(&peer).is_some() {
                continue;
            }
            let dialled = found.and_then(|direct| {
                let pending = Pending { peer, dial_reason, direct: direct.clone() };
                self.dial(cx.swarm, direct, pending).map_err(|it| it.to_string())
            });
            if let (Err(why), Some(attempt)) = (dialled, self.attempts.get_mut(&peer)) {
                attempt.direct_failure = why;
            }
        }
    }

    /// Tries the relays that are due, and ends the attempts that have failed.
    pub(super) fn tick(&mut self, cx: &mut TickContext<'_>, relays: &[NodeId]) {
        self.replaced.drain(..).for_each(|peer| cx.notify(PathEvent::Replaced(peer)));
        self.poll_lookups(cx);
        for (peer, mut attempt) in std::mem::take(&mut self.attempts) {
            let mut usable: Vec<NodeId> = relays.iter().copied().filter(|it| *it != peer).collect();
            usable.sort_by_key(|relay| attempt.dial_reason == DialReason::Replace(Some(*relay)));
            if let DialReason::Avoid(avoided) = attempt.dial_reason {
                usable.retain(|relay| *relay != avoided && attempt.circuits == 0);
            }
            let can_retry = cx.now < attempt.until && !usable.is_empty();
            if can_retry && cx.now >= attempt.circuit_due(cx.plan.relays.contains(&peer)) {
                let circuit = relays::circuit(&usable[attempt.circuits as usize % usable.len()]);
                attempt.circuits += 1;
                attempt.next_circuit = Some(cx.now + RELAY_TIMEOUT);
                let pending =
                    Pending { peer, dial_reason: attempt.dial_reason, direct: Vec::new() };
                let _retried_later = self.dial(cx.swarm, circuit.into_iter().collect(), pending);
            }
            let is_own =
                |dial: &Pending| (dial.peer, dial.dial_reason) == (peer, attempt.dial_reason);
            let is_resolving = cx.now < attempt.until && self.lookups.contains_key(&peer);
            if can_retry || is_resolving || self.pending.values().any(is_own) {
                self.attempts.insert(peer, attempt);
            } else if attempt.dial_reason == DialReason::Link {
                let mut reason = attempt.direct_failure;
                if attempt.circuits > 0 {
                    reason.push_str("; no relay reaches the board");
                }
                cx.out.push_back(SwarmEvent::DialFailed { peer, reason });
            }
        }
    }

    fn dial(
        &mut self,
        swarm: &mut Swarm<Behaviour>,
        addresses: Vec<Multiaddr>,
        pending: Pending,
    ) -> Result<(), NotDialled> {
        let peer = key::peer_id(&pending.peer).ok_or(NotDialled::NoKey)?;
        let dial = DialOpts::peer_id(peer).condition(PeerCondition::Always).addresses(addresses);
        let dial = dial.build();
        let connection = dial.connection_id();
        swarm.dial(dial).map_err(|error| NotDialled::Swarm(Box::new(error)))?;
        self.pending.insert(connection, pending);
        Ok(())
    }
}

/// Why a dial did not begin.
#[derive(Debug, thiserror::Error)]
enum NotDialled {
    #[error("the node id is not an ed25519 key")]
    NoKey,
    #[error("{}", describe_dial_error(.0))]
    Swarm(#[source] Box<DialError>),
}

impl Attempt {
    fn circuit_due(&self, is_public: bool) -> Instant {
        let head_start = match self.dial_reason {
            DialReason::Replace(Some(_)) | DialReason::Avoid(_) => Duration::ZERO,
            _ if is_public => HEAD_START_PUBLIC,
            _ => HEAD_START,
        };
        self.next_circuit.unwrap_or(self.begun + head_start)
    }
}

#[cfg(test)]
mod tests {
    use hedgerow_core::base::id::PublicKey;

    use super::*;

    #[test]
    fn a_dial_that_outlives_a_connection_from_the_peer_gets_a_hello() {
        for has_closed in [false, true] {
            let (mut dials, peer) = (Dials::default(), PublicKey([1; 32]));
            let [outbound, inbound] = [1, 2].map(ConnectionId::new_unchecked);
            let dial = Pending { peer, dial_reason: DialReason::Link, direct: Vec::new() };
            dials.pending.insert(outbound, dial);
            dials.on_established(peer, inbound, true);
            assert_eq!(dials.replaced, []);
            dials.on_established(peer, outbound, has_closed);
            assert_eq!(dials.replaced.contains(&peer), has_closed);
        }
    }
}
