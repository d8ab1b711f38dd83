//! Hole punching with libp2p's DCUtR: over a relayed connection, two boards agree to dial each other at the same moment.
//!
//! Each round gets a new `dcutr::Behaviour`. A long-lived one (0.15) keeps old addresses, accepts addresses from
//! unadmitted peers, keeps an entry for each dial and for each refused connection, and gives up permanently after three
//! tries in a row. Its events are ignored: only a direct connection counts as success.

use std::collections::{BTreeMap, VecDeque};
use std::convert::Infallible;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use hedgerow_core::base::id::NodeId;
use libp2p::core::Endpoint;
use libp2p::core::transport::PortUse;
use libp2p::swarm::{
    ConnectionDenied, ConnectionId, DialError, DialFailure, FromSwarm, NetworkBehaviour,
    NewExternalAddrCandidate, THandler, THandlerInEvent, THandlerOutEvent, ToSwarm,
};
use libp2p::{Multiaddr, PeerId, dcutr};
use tokio::time::Instant;

use crate::swarm::key;

/// The seconds from one round to the next. A NAT forgets a failed round after about a minute.
const PAUSES: [u64; 5] = [10, 70, 300, 900, 3600];
/// DCUtR counts the rounds of a connection in one byte.
const ROUNDS_MAX: u32 = 200;
/// The shortest time between two dials that a peer can trigger.
const PAUSE_MIN: Duration = Duration::from_secs(5);

/// The behaviour; see the module.
pub(in crate::swarm) struct Punch {
    me: PeerId,
    /// The addresses at which a peer may get through to this board.
    candidates: Vec<String>,
    /// The last round on each relayed connection.
    rounds: BTreeMap<ConnectionId, Round>,
    queue: VecDeque<ToSwarm<Infallible, THandlerInEvent<dcutr::Behaviour>>>,
}

struct Round {
    peer: (NodeId, PeerId),
    dcutr: dcutr::Behaviour,
    dial: ConnectionId,
    begun: Instant,
    number: u32,
    /// The number of pauses that have expired, and the start of the current pause.
    pause: (u32, Instant),
}

impl Punch {
    pub(in crate::swarm) fn new(me: PeerId) -> Self {
        Self { me, candidates: Vec::new(), rounds: BTreeMap::new(), queue: VecDeque::new() }
    }

    /// Begins the next round with peers that are still relayed. Poll the swarm afterwards.
    pub(super) fn tick(
        &mut self,
        now: Instant,
        candidates: Vec<String>,
        is_relayed: impl Fn(&NodeId) -> bool,
    ) {
        self.candidates = candidates;
        for round in self.rounds.values_mut() {
            let (count, since) = round.pause;
            let pause = Duration::from_secs(PAUSES[(count as usize).min(PAUSES.len() - 1)]);
            if now < since + pause || count >= ROUNDS_MAX || !is_relayed(&round.peer.0) {
                continue;
            }
            round.pause = (count + 1, now);
            // On the side that begins the rounds, DCUtR answers a failed dial with the next round.
            round.dcutr.on_swarm_event(FromSwarm::DialFailure(DialFailure {
                peer_id: Some(round.peer.1),
                error: &DialError::Aborted,
                connection_id: round.dial,
            }));
            if let Poll::Ready(ToSwarm::NotifyHandler { peer_id, handler, event }) =
                round.dcutr.poll(&mut Context::from_waker(Waker::noop()))
            {
                self.queue.push_back(ToSwarm::NotifyHandler { peer_id, handler, event });
            }
        }
    }

    /// The rounds on the open relayed connections to a peer.
    pub(super) fn rounds(&self, peer: &NodeId) -> u32 {
        self.rounds.values().filter(|it| it.peer.0 == *peer).map(|it| it.number).sum()
    }

    fn new_dcutr(&self) -> dcutr::Behaviour {
        let mut dcutr = dcutr::Behaviour::new(self.me);
        for addr in self.candidates.iter().filter_map(|address| address.parse().ok()) {
            let candidate = NewExternalAddrCandidate { addr: &addr };
            dcutr.on_swarm_event(FromSwarm::NewExternalAddrCandidate(candidate));
        }
        dcutr
    }
}

impl NetworkBehaviour for Punch {
    type ConnectionHandler = THandler<dcutr::Behaviour>;
    type ToSwarm = Infallible;

    fn handle_established_inbound_connection(
        &mut self,
        connection: ConnectionId,
        peer: PeerId,
        local: &Multiaddr,
        remote: &Multiaddr,
    ) -> Result<THandler<Self>, ConnectionDenied> {
        self.new_dcutr().handle_established_inbound_connection(connection, peer, local, remote)
    }

    fn handle_established_outbound_connection(
        &mut self,
        connection: ConnectionId,
        peer: PeerId,
        address: &Multiaddr,
        role: Endpoint,
        port: PortUse,
    ) -> Result<THandler<Self>, ConnectionDenied> {
        self.new_dcutr()
            .handle_established_outbound_connection(connection, peer, address, role, port)
    }

    fn on_swarm_event(&mut self, event: FromSwarm<'_>) {
        if let FromSwarm::ConnectionClosed(closed) = event {
            self.rounds.remove(&closed.connection_id);
        }
    }

    fn on_connection_handler_event(
        &mut self,
        peer: PeerId,
        connection: ConnectionId,
        event: THandlerOutEvent<Self>,
    ) {
        let (begun, last) = (Instant::now(), self.rounds.get(&connection));
        let Some(node) = key::node_id(&peer) else { return };
        if last.is_some_and(|last| begun < last.begun + PAUSE_MIN) {
            return;
        }
        let (number, pause) = last.map_or((1, (0, begun)), |last| (last.number + 1, last.pause));
        let mut dcutr = dcutr::Behaviour::new(self.me);
        dcutr.on_connection_handler_event(peer, connection, event);
        let step = dcutr.poll(&mut Context::from_waker(Waker::noop()));
        if let Poll::Ready(ToSwarm::Dial { opts }) = step {
            let (peer, dial) = ((node, peer), opts.connection_id());
            self.rounds.insert(connection, Round { peer, dcutr, dial, begun, number, pause });
            self.queue.push_back(ToSwarm::Dial { opts });
        }
    }

    fn poll(&mut self, _: &mut Context<'_>) -> Poll<ToSwarm<Infallible, THandlerInEvent<Self>>> {
        self.queue.pop_front().map_or(Poll::Pending, Poll::Ready)
    }
}
