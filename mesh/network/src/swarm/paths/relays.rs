//! Relays (libp2p's circuit relay, version 2): this board's reservations, and its own service for members.
//!
//! A board makes a reservation at the first two candidates that answer, so the second one is ready when the first one
//! dies. A relay sees only encrypted bytes: the two boards authenticate each other and exchange `hello`, as on any
//! connection.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use hedgerow_core::base::id::NodeId;
use hedgerow_core::policy::paths::PathEvent;
use libp2p::core::transport::ListenerId;
use libp2p::multiaddr::Protocol;
use libp2p::swarm::behaviour::ExternalAddrConfirmed;
use libp2p::swarm::{FromSwarm, NetworkBehaviour as _};
use libp2p::{Multiaddr, PeerId, relay};
use tokio::time::Instant;

use super::TickContext;
use super::routes::Routes;
use crate::swarm::peers::Hub;
use crate::swarm::{ESTABLISHED_MAX, key};

/// The number of relays that a board uses.
const RELAYS: usize = 2;
/// The next candidate is asked, too, if one has given no reservation for this long.
const RESERVATION_TIMEOUT: Duration = Duration::from_secs(3);
/// The pause after a reservation has ended. It doubles with each refusal, up to 64 times this.
const RETRY_MIN: Duration = Duration::from_millis(250);
/// The maximum number of relayed connections through this board.
const CIRCUITS_MAX: usize = 1024;
/// The same for one member.
const CIRCUITS_PER_MEMBER_MAX: usize = 96;
/// The protocol demands a limit. A relayed path may stay in use permanently.
const CIRCUIT_AGE_MAX: Duration = Duration::from_secs(365 * 24 * 3600);

/// This board's reservations at relays, and the reservations of other members at this board.
#[derive(Default)]
pub(super) struct Relays {
    own: BTreeMap<NodeId, Reservation>,
    /// The connected members that have a reservation here.
    clients: BTreeSet<NodeId>,
    ready: Vec<NodeId>,
}

/// A reservation ends with its connection. libp2p renews it until then.
struct Reservation {
    listener: Option<ListenerId>,
    is_accepted: bool,
    /// When the reservation was last usable, or first needed.
    last_ready: Instant,
    retry_at: Instant,
    refusals: u32,
}

/// The relay service of this board. It serves admitted peers only, and only while the plan names this board.
pub(in crate::swarm) fn server(me: PeerId, hub: &Arc<Hub>) -> relay::Behaviour {
    let members_only = || -> Vec<Box<dyn relay::RateLimiter>> {
        let (hub, me) = (hub.clone(), key::node_id(&me));
        vec![Box::new(move |peer: PeerId, _: &Multiaddr, _: std::time::Instant| {
            let peer = key::node_id(&peer).and_then(|node| hub.peer(&node));
            let is_relay = me.is_some_and(|me| hub.plan.borrow().relays.contains(&me));
            is_relay && peer.is_some_and(|peer| peer.peer_status().admitted)
        })]
    };
    let config = relay::Config {
        max_reservations: ESTABLISHED_MAX,
        reservation_rate_limiters: members_only(),
        max_circuits: CIRCUITS_MAX,
        max_circuits_per_peer: CIRCUITS_PER_MEMBER_MAX,
        max_circuit_duration: CIRCUIT_AGE_MAX,
        max_circuit_bytes: 0,
        circuit_src_rate_limiters: members_only(),
        ..relay::Config::default()
    };
    let mut server = relay::Behaviour::new(me, config);
    // The status never changes: libp2p-relay 0.22 panics at a change while a relayed connection is open.
    server.set_status(Some(relay::Status::Enable));
    let addr = &dummy_address();
    server.on_swarm_event(FromSwarm::ExternalAddrConfirmed(ExternalAddrConfirmed { addr }));
    server
}

/// The address that leads through a relay.
pub(in crate::swarm) fn circuit(relay: &NodeId) -> Option<Multiaddr> {
    Some(dummy_address().with(Protocol::P2p(key::peer_id(relay)?)).with(Protocol::P2pCircuit))
}

pub(in crate::swarm) fn is_circuit(address: &Multiaddr) -> bool {
    address.iter().any(|part| part == Protocol::P2pCircuit)
}

/// The relay in the address of a relayed connection.
pub(super) fn relay_in(address: &Multiaddr) -> Option<NodeId> {
    address.iter().zip(address.iter().skip(1)).find_map(|pair| match pair {
        (Protocol::P2p(relay), Protocol::P2pCircuit) => key::node_id(&relay),
        _ => None,
    })
}

/// libp2p requires an address for the relay, but must not dial it: only a link that has passed `hello` is usable.
fn dummy_address() -> Multiaddr {
    Protocol::Memory(0).into()
}

impl Relays {
    pub(super) fn on_reserved(&mut self, listener: ListenerId) {
        if let Some(it) = self.own.values_mut().find(|it| it.listener == Some(listener)) {
            (it.is_accepted, it.refusals) = (true, 0);
        }
    }

    pub(super) fn on_closed(&mut self, listener: ListenerId) {
        if let Some(it) = self.own.values_mut().find(|it| it.listener == Some(listener)) {
            it.retry_at = Instant::now() + RETRY_MIN * (1 << it.refusals);
            (it.listener, it.is_accepted, it.refusals) = (None, false, (it.refusals + 1).min(6));
        }
    }

    pub(super) fn on_client(&mut self, client: &PeerId) {
        self.clients.extend(key::node_id(client));
    }

    /// Makes the reservations that are missing. Returns the relays that can be used now.
    pub(super) fn tick(&mut self, cx: &mut TickContext<'_>, routes: &Routes) -> Vec<NodeId> {
        self.report_clients(cx);
        let (now, mut requested, mut ready, mut pending_count) =
            (cx.now, Vec::new(), Vec::new(), 0);
        for relay in &cx.plan.relays {
            if pending_count == RELAYS {
                break;
            }
            if *relay == cx.me {
                pending_count += 1;
                continue;
            }
            if cx.is_report_due || !self.own.contains_key(relay) {
                cx.notify(PathEvent::Wanted(*relay));
            }
            let it = self.own.entry(*relay).or_insert(Reservation {
                listener: None,
                is_accepted: false,
                last_ready: now,
                retry_at: now,
                refusals: 0,
            });
            let is_reachable = routes.can_relay(relay, now);
            if is_reachable && it.listener.is_none() && now >= it.retry_at {
                it.listener = circuit(relay).and_then(|at| cx.swarm.listen_on(at).ok());
            }
            if is_reachable && it.is_accepted {
                it.last_ready = now;
                ready.push(*relay);
            }
            pending_count += usize::from(now < it.last_ready + RESERVATION_TIMEOUT);
            requested.push(*relay);
        }
        self.own.retain(|relay, it| requested.contains(relay) || it.listener.is_some());
        if ready.iter().any(|relay| !self.ready.contains(relay)) {
            cx.notify(PathEvent::Changed);
        }
        ready.sort_by_key(|relay| cx.plan.cost_of_relay(relay));
        self.ready.clone_from(&ready);
        ready
    }

    fn report_clients(&mut self, cx: &mut TickContext<'_>) {
        if cx.is_report_due {
            self.clients.retain(|client| cx.hub.peer(client).is_some());
            self.clients.iter().for_each(|client| cx.notify(PathEvent::InUse(*client)));
        }
    }
}
