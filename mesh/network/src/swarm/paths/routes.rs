//! The connections to each peer, and what is known about each one. [`maintenance`] makes the decisions.

mod maintenance;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use hedgerow_core::base::id::{NodeId, PublicKey};
use hedgerow_core::policy::paths::ip_in;
use libp2p::Multiaddr;
use libp2p::core::ConnectedPoint;
use libp2p::swarm::ConnectionId;
use tokio::time::Instant;

use super::dials::DialReason;
use super::query::Observation;
use super::reach::ObservedAddress;
use super::{Path, Plan, Route, TickContext, relays};
use crate::swarm::gate::without_peer;
use crate::swarm::peers::Peer;

/// The time for two rounds of hole punches.
const PUNCH_DURATION: Duration = Duration::from_secs(30);

/// The connections of all peers.
#[derive(Default)]
pub(super) struct Routes(BTreeMap<NodeId, PeerConnections>);

/// The connections of one peer.
struct PeerConnections {
    peer: Arc<Peer>,
    all: BTreeMap<ConnectionId, Connection>,
    direct_failure: Option<String>,
    /// When the relayed peer was last dialled directly, and at which addresses.
    dialled: Option<(Instant, Vec<String>)>,
    replaced: Option<Instant>,
    /// When the connection last tried to move to a better relay, and the pause until the next try.
    changed_relay: Option<(Instant, Duration)>,
    was_relayed: bool,
}

struct Connection {
    relay: Option<NodeId>,
    address: String,
    ip: Option<IpAddr>,
    since: Instant,
    last_received: Instant,
    rtt: Duration,
    shortest_rtt: Option<Duration>,
    /// When the pending probe was sent.
    probed_at: Option<Instant>,
    observation: Option<Observation>,
    /// How often the peer was asked for this board's observed address, and the time of the next request.
    observations: (u32, Instant),
}

impl Routes {
    pub(super) fn on_established(
        &mut self,
        peer: Arc<Peer>,
        id: ConnectionId,
        at: &ConnectedPoint,
    ) {
        let relay = self.relay_of(match at {
            ConnectedPoint::Dialer { address, .. } => address,
            ConnectedPoint::Listener { local_addr, .. } => local_addr,
        });
        let address =
            relay.map_or_else(|| without_peer(at.get_remote_address()), |_| String::new());
        let (now, ip) = (Instant::now(), ip_in(&address));
        tracing::debug!(peer = %peer.id.short(), %id, address, ?relay, "a connection is open");
        let entry = self.0.entry(peer.id).or_insert_with(|| PeerConnections {
            peer,
            all: BTreeMap::new(),
            direct_failure: None,
            dialled: None,
            replaced: None,
            changed_relay: None,
            was_relayed: false,
        });
        entry.peer.set_ip(id, ip);
        if relay.is_some() {
            entry.was_relayed = true;
            entry.peer.set_relayed(id);
        }
        let new = Connection {
            relay,
            address,
            ip,
            since: now,
            last_received: now,
            rtt: Duration::ZERO,
            shortest_rtt: None,
            probed_at: None,
            observation: None,
            observations: (0, now),
        };
        entry.all.insert(id, new);
    }

    /// The relay of a connection with this address. None if the connection is direct.
    fn relay_of(&self, address: &Multiaddr) -> Option<NodeId> {
        // If the relay has dialled this board, libp2p names only the relay's address.
        relays::relay_in(address).or_else(|| {
            let address = address.to_string();
            let (outer, _) = address.split_once("/p2p-circuit")?;
            let has_address =
                |entry: &&PeerConnections| entry.all.values().any(|it| it.address == outer);
            // If that connection has just closed, this one closes next.
            Some(self.0.values().find(has_address).map_or(PublicKey([0; 32]), |it| it.peer.id))
        })
    }

    pub(super) fn on_closed(&mut self, id: ConnectionId) {
        self.0.retain(|_, entry| entry.all.remove(&id).is_none() || !entry.all.is_empty());
    }

    pub(super) fn on_pong(&mut self, id: ConnectionId, rtt: Duration) {
        if let Some(it) = self.0.values_mut().find_map(|entry| entry.all.get_mut(&id)) {
            it.rtt = rtt;
            it.shortest_rtt = Some(it.shortest_rtt.map_or(rtt, |known| known.min(rtt)));
            it.mark_alive(Instant::now());
        }
    }

    pub(super) fn on_alive(&mut self, peer: &NodeId, id: ConnectionId) {
        if let Some(it) = self.0.get_mut(peer).and_then(|entry| entry.all.get_mut(&id)) {
            it.mark_alive(Instant::now());
        }
    }

    pub(super) fn on_observation(
        &mut self,
        peer: &NodeId,
        id: ConnectionId,
        observation: Observation,
    ) {
        if let Some(it) = self.0.get_mut(peer).and_then(|entry| entry.all.get_mut(&id)) {
            it.observation = Some(observation);
        }
    }

    pub(super) fn on_direct_failure(&mut self, peer: &NodeId, why: String) {
        if let Some(entry) = self.0.get_mut(peer) {
            entry.direct_failure = Some(why);
        }
    }

    /// Maintains the connections of all members. Returns the members to dial.
    pub(super) fn tick(&mut self, cx: &mut TickContext<'_>) -> Vec<(NodeId, DialReason)> {
        let mut dials = Vec::new();
        for (peer, entry) in &mut self.0 {
            let peer_status = entry.peer.peer_status();
            if !peer_status.admitted || peer_status.leaving {
                continue;
            }
            if cx.plan.has_relays() || entry.was_relayed {
                entry.choose_primary(cx);
                entry.close_spares(cx);
                let dial_reason = entry.probe(cx).or_else(|| entry.change_relay(cx));
                let dial_reason = dial_reason.or_else(|| entry.improve(cx));
                dials.extend(dial_reason.map(|dial_reason| (*peer, dial_reason)));
            }
            entry.request_observation(cx);
            if cx.is_report_due {
                entry.report_needed_link(cx);
            }
        }
        dials
    }

    pub(super) fn direct_address(&self, peer: &NodeId, id: ConnectionId) -> Option<String> {
        let it = self.0.get(peer)?.all.get(&id)?;
        it.relay.is_none().then(|| it.address.clone())
    }

    pub(super) fn is_relayed(&self, peer: &NodeId) -> bool {
        self.0
            .get(peer)
            .and_then(PeerConnections::primary)
            .is_some_and(|(_, it)| it.relay.is_some())
    }

    /// Whether a connection is still relayed after its first hole punches.
    pub(super) fn stays_relayed(&self, now: Instant) -> bool {
        let mut primaries = self.0.values().filter_map(PeerConnections::primary);
        primaries.any(|(_, it)| it.relay.is_some() && now >= it.since + PUNCH_DURATION)
    }

    /// Whether a member answers directly, and has reported this board's observed address. DCUtR reads the addresses for
    /// a hole punch when a relayed connection opens, so they must be known by then.
    pub(super) fn can_relay(&self, peer: &NodeId, now: Instant) -> bool {
        let primary = self.0.get(peer).and_then(PeerConnections::primary);
        primary.is_some_and(|(_, it)| it.observation.is_some() && !it.is_silent(now))
    }

    /// Where members in other networks see this board, the newest connection first.
    pub(super) fn observed_addresses(&self, plan: &Plan) -> Vec<ObservedAddress> {
        let primaries = self.0.iter().filter_map(|(peer, it)| Some((*peer, it.primary()?.1)));
        let mut remote: Vec<_> = primaries.filter(|(_, it)| !it.is_lan(plan)).collect();
        remote.sort_by_key(|(_, it)| std::cmp::Reverse(it.since));
        remote.into_iter().filter_map(|(peer, it)| Some((peer, it.observation?.observed))).collect()
    }

    pub(super) fn seen(&self, plan: &Plan) -> BTreeMap<NodeId, Route> {
        let route = |(peer, entry): (&NodeId, &PeerConnections)| {
            let (_, it) = entry.primary()?;
            let is_public = plan.is_public || plan.contacts.get(peer).is_some_and(|c| c.is_public);
            let path = match it.relay {
                Some(relay) => Path::Relay(relay),
                None if it.is_lan(plan) => Path::Lan,
                None if entry.was_relayed && !is_public => Path::Punched,
                None => Path::Direct,
            };
            let (address, direct_failure) = (it.address.clone(), entry.direct_failure.clone());
            let ends_at_nat = it.observation.is_none_or(|observation| !observation.is_own);
            let (punches, shortest_rtt) = (0, it.shortest_rtt);
            Some((
                *peer,
                Route { path, address, ends_at_nat, direct_failure, punches, shortest_rtt },
            ))
        };
        self.0.iter().filter_map(route).collect()
    }
}
