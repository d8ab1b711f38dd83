//! The gate: which peers may connect, and what happens to a connection from its start to its end.
//!
//! A libp2p behaviour that gives every connection a [`Handler`], turns what the handlers report into
//! [`SwarmEvent`]s, and folds the connections of one peer into one `Connected` and one
//! `Disconnected`. All events of peers leave through one queue, so they keep their order.
//!
//! The gate also limits connections. libp2p's own connection-limits behaviour (0.7.0) keeps an empty entry for every
//! peer id that ever connected, so unadmitted peers with new keys could fill the memory. That behaviour also cannot
//! count the connections that are not admitted.
//!
//! Duplicate connections (both sides dialled) are kept here; in a mesh with relays, `paths` closes the spare ones.
//! There is one exception. If an unadmitted peer loses the connection on which our hello was sent, its other
//! connections are closed too, because we do not know whether the hello arrived. `Disconnected` then leads to a new
//! attempt.

mod boots;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use hedgerow_core::base::id::NodeId;
use libp2p::core::transport::PortUse;
use libp2p::core::{ConnectedPoint, Endpoint};
use libp2p::swarm::behaviour::ConnectionEstablished;
use libp2p::swarm::{
    CloseConnection, ConnectionClosed, ConnectionDenied, ConnectionId, DialError, DialFailure,
    FromSwarm, NetworkBehaviour, ToSwarm,
};
use libp2p::{Multiaddr, PeerId};
use tokio::sync::Semaphore;

use self::boots::Boot;
use super::handler::{Handler, MoveTo, Report};
use super::limits::{BAN, Source, Verdict};
use super::peers::{Hub, Peer};
use super::protocol::StreamKind;
use super::{
    DIALS_MAX, ESTABLISHED_MAX, ESTABLISHED_PER_PEER_MAX, PARKED_MAX, SwarmEvent, UNADMITTED_MAX,
    key,
};

/// The gate; see the module.
pub(super) struct Gate {
    hub: Arc<Hub>,
    /// How long a connection may stay unadmitted.
    hello_timeout: Duration,
    connections: BTreeMap<ConnectionId, Connection>,
    parking: Arc<Semaphore>,
    /// Outgoing connections in their handshake, at most [`DIALS_MAX`].
    outgoing: BTreeSet<ConnectionId>,
    /// At most a few per connection: libp2p drains it before it polls the connections again.
    queue: VecDeque<ToSwarm<SwarmEvent, MoveTo>>,
    waker: Option<Waker>,
}

struct Connection {
    peer_id: PeerId,
    peer: Arc<Peer>,
    boot: Boot,
    /// None if this node has dialled.
    source: Option<Source>,
    /// Set when we decided to close the connection.
    closing: Option<String>,
}

#[derive(Debug, thiserror::Error)]
enum Denied {
    #[error("the peer is banned, because it has misbehaved")]
    Banned,
    #[error("at most {DIALS_MAX} dials are under way at the same time")]
    Dials,
    #[error("at most {ESTABLISHED_MAX} connections are open at the same time")]
    Established,
    #[error("at most {ESTABLISHED_PER_PEER_MAX} connections per peer are open at the same time")]
    PerPeer,
    #[error("at most {UNADMITTED_MAX} connections may be unadmitted")]
    Unadmitted,
    #[error("the last connection to this peer is still closing")]
    Leaving,
    #[error("a client has a new key for each connection")]
    Client,
    #[error("the peer has no ed25519 key")]
    Key,
}

impl Gate {
    /// `hello_timeout`: how long a connection may stay unadmitted.
    pub(super) fn new(hub: Arc<Hub>, hello_timeout: Duration) -> Self {
        Self {
            hub,
            hello_timeout,
            connections: BTreeMap::new(),
            parking: Arc::new(Semaphore::new(PARKED_MAX)),
            outgoing: BTreeSet::new(),
            queue: VecDeque::new(),
            waker: None,
        }
    }

    fn push(&mut self, item: ToSwarm<SwarmEvent, MoveTo>) {
        self.queue.push_back(item);
        if let Some(waker) = self.waker.take() {
            waker.wake();
        }
    }

    fn emit(&mut self, event: SwarmEvent) {
        self.push(ToSwarm::GenerateEvent(event));
    }

    fn close(&mut self, connection: ConnectionId, reason: String) {
        let Some(known) = self.connections.get_mut(&connection) else { return };
        if known.closing.is_some() {
            return;
        }
        known.closing = Some(reason);
        let peer_id = known.peer_id;
        let connection = CloseConnection::One(connection);
        self.push(ToSwarm::CloseConnection { peer_id, connection });
    }

    fn establish(
        &mut self,
        connection: ConnectionId,
        peer_id: PeerId,
        source: Option<Source>,
    ) -> Result<Handler, Denied> {
        let node = key::node_id(&peer_id).ok_or(Denied::Key)?;
        if self.hub.rate_limiter().is_banned(&node, Instant::now()) {
            return Err(Denied::Banned);
        }
        let known = self.hub.peer(&node).map(|peer| peer.peer_status());
        if known.is_some_and(|peer_status| peer_status.leaving) {
            return Err(Denied::Leaving);
        }
        if known.is_some_and(|peer_status| peer_status.client.is_some()) {
            return Err(Denied::Client);
        }
        if self.connections.len() >= ESTABLISHED_MAX {
            return Err(Denied::Established);
        }
        let same = self.connections.values().filter(|known| known.peer_id == peer_id);
        if same.count() >= ESTABLISHED_PER_PEER_MAX {
            return Err(Denied::PerPeer);
        }
        if !known.is_some_and(|peer_status| peer_status.admitted) {
            self.evict_unadmitted()?;
        }

        let peer = self.hub.attach(node, connection);
        let entry =
            Connection { peer_id, peer: peer.clone(), boot: Boot::Awaited, source, closing: None };
        self.connections.insert(connection, entry);
        Ok(Handler::new(peer, connection, self.hello_timeout, source.map(|_| self.parking.clone())))
    }

    /// Frees a slot for one more unadmitted connection, by closing the oldest one of the busiest source. If the newest
    /// were refused, unadmitted peers that hold all slots could keep new peers out.
    fn evict_unadmitted(&mut self) -> Result<(), Denied> {
        let unadmitted =
            |known: &Connection| known.closing.is_none() && known.peer.peer_status().is_untrusted();
        if self.connections.values().filter(|known| unadmitted(known)).count() < UNADMITTED_MAX {
            return Ok(());
        }
        let candidates = self.connections.iter().filter(|(_, known)| unadmitted(known));
        let incoming: Vec<_> =
            candidates.filter_map(|(id, known)| Some((known.source?, *id))).collect();
        let oldest = incoming[Source::first_of_busiest(&incoming).ok_or(Denied::Unadmitted)?].1;
        self.close(oldest, Denied::Unadmitted.to_string());
        Ok(())
    }

    fn on_control(&mut self, peer: NodeId, frames: Vec<Vec<u8>>) {
        for frame in frames {
            let verdict = self.hub.rate_limiter().check_frame(peer, &frame, Instant::now());
            match verdict {
                Verdict::Pass => self.emit(SwarmEvent::Control { peer, frame }),
                Verdict::Drop => {
                    tracing::trace!(peer = %peer.short(), "a message above the rate is dropped")
                }
                Verdict::Violation(what) => return self.ban(peer, what),
            }
        }
    }

    /// Closes all connections of a member, and refuses new ones for a while.
    fn ban(&mut self, peer: NodeId, violation: &str) {
        self.hub.rate_limiter().ban(peer, Instant::now());
        let what = format!("{violation}; banned for {} s", BAN.as_secs());
        let of_peer = self.connections.iter().filter(|(_, known)| known.peer.id == peer);
        for connection in of_peer.map(|(id, _)| *id).collect::<Vec<_>>() {
            self.close(connection, format!("misbehaved: {what}"));
        }
        self.emit(SwarmEvent::Misbehaved { peer, what });
    }

    fn on_established(&mut self, established: &ConnectionEstablished<'_>) {
        let Some(known) = self.connections.get(&established.connection_id) else { return };
        if known.peer.is_held(established.connection_id) {
            return;
        }
        let peer = known.peer.id;
        let address = match established.endpoint {
            ConnectedPoint::Dialer { address, .. } => address,
            ConnectedPoint::Listener { send_back_addr, .. } => send_back_addr,
        };
        self.emit(SwarmEvent::Connected { peer, address: without_peer(address) });
    }

    fn on_closed(&mut self, closed: &ConnectionClosed<'_>) {
        let Some(known) = self.connections.remove(&closed.connection_id) else { return };
        let detached = self.hub.detach(&known.peer, closed.connection_id);
        if detached.remaining.is_empty() {
            let reason = known.closing.unwrap_or_else(|| match closed.cause {
                Some(cause) => chain(cause),
                None => "closed".into(),
            });
            self.emit(SwarmEvent::Disconnected { peer: known.peer.id, reason });
        } else if detached.was_primary && !known.peer.peer_status().admitted {
            for other in detached.remaining {
                self.close(other, "the connection that the hello went over closed".into());
            }
        }
        self.sort_held(known.peer.id);
    }

    fn on_dial_failure(&mut self, failure: &DialFailure<'_>) {
        self.outgoing.remove(&failure.connection_id);
        // A board with a new SD card has a new key and its old address. Perhaps it is a member by now.
        if let DialError::WrongPeerId { obtained, address } = failure.error
            && let Some(peer) = key::node_id(obtained)
        {
            self.emit(SwarmEvent::Discovered { peer, address: without_peer(address) });
        }
    }
}

impl NetworkBehaviour for Gate {
    type ConnectionHandler = Handler;
    type ToSwarm = SwarmEvent;

    fn handle_pending_outbound_connection(
        &mut self,
        connection: ConnectionId,
        _: Option<PeerId>,
        _: &[Multiaddr],
        _: Endpoint,
    ) -> Result<Vec<Multiaddr>, ConnectionDenied> {
        if self.outgoing.len() >= DIALS_MAX {
            return Err(ConnectionDenied::new(Denied::Dials));
        }
        self.outgoing.insert(connection);
        Ok(Vec::new())
    }

    // This behaviour is the last one of the swarm: once it has agreed, the connection is established.
    fn handle_established_inbound_connection(
        &mut self,
        connection: ConnectionId,
        peer: PeerId,
        _: &Multiaddr,
        remote: &Multiaddr,
    ) -> Result<Handler, ConnectionDenied> {
        self.establish(connection, peer, Some(Source::of(remote))).map_err(ConnectionDenied::new)
    }

    fn handle_established_outbound_connection(
        &mut self,
        connection: ConnectionId,
        peer: PeerId,
        _: &Multiaddr,
        _: Endpoint,
        _: PortUse,
    ) -> Result<Handler, ConnectionDenied> {
        self.outgoing.remove(&connection);
        self.establish(connection, peer, None).map_err(ConnectionDenied::new)
    }

    fn on_swarm_event(&mut self, event: FromSwarm<'_>) {
        match event {
            FromSwarm::ConnectionEstablished(established) => self.on_established(&established),
            FromSwarm::ConnectionClosed(closed) => self.on_closed(&closed),
            FromSwarm::DialFailure(failure) => self.on_dial_failure(&failure),
            _ => {}
        }
    }

    fn on_connection_handler_event(&mut self, _: PeerId, connection: ConnectionId, report: Report) {
        let Some(known) = self.connections.get(&connection) else { return };
        if known.closing.is_some() {
            return;
        }
        let peer = known.peer.id;
        let peer_status = known.peer.peer_status();
        match report {
            Report::HelloTimeout => {
                let reason = format!("not admitted within {:?}", self.hello_timeout);
                self.close(connection, reason);
            }
            Report::Drained => self.close(connection, "disconnected by this node".into()),
            Report::Oversize(what) => self.ban(peer, &what),
            Report::Misbehaved(what) => {
                self.close(connection, format!("misbehaved: {what}"));
                self.emit(SwarmEvent::Misbehaved { peer, what });
            }
            // The peer is being disconnected. Its frames are read, so that it can finish, but ignored.
            _ if peer_status.leaving => {}
            Report::Client(line) => self.emit(SwarmEvent::Client { peer, line }),
            Report::Hello(_) if peer_status.client.is_some() => {}
            Report::Hello(frame) => self.emit(SwarmEvent::Hello { peer, frame }),
            Report::Control(frames) => self.on_control(peer, frames),
            Report::Bulk(StreamKind::States, stream) => {
                self.emit(SwarmEvent::Bulk { peer, stream })
            }
            Report::Bulk(StreamKind::Remote, stream) => {
                self.emit(SwarmEvent::Remote { peer, stream })
            }
            Report::Bulk(StreamKind::Updates, stream) => {
                self.emit(SwarmEvent::Updates { peer, stream })
            }
            Report::Bulk(StreamKind::Parts, stream) => {
                self.emit(SwarmEvent::Parts { peer, stream })
            }
            Report::Bulk(StreamKind::Log, stream) => self.emit(SwarmEvent::Log { peer, stream }),
            Report::Bulk(StreamKind::Paths, stream) => {
                self.emit(SwarmEvent::Asked { peer, stream })
            }
            Report::Bulk(StreamKind::Tunnel, stream) => {
                self.emit(SwarmEvent::Tunnel { peer, stream })
            }
        }
    }

    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<ToSwarm<SwarmEvent, MoveTo>> {
        match self.queue.pop_front() {
            Some(item) => Poll::Ready(item),
            None => {
                self.waker = Some(cx.waker().clone());
                Poll::Pending
            }
        }
    }
}

/// An address without the `/p2p/…` at its end: the event names the peer already.
pub(super) fn without_peer(address: &Multiaddr) -> String {
    let mut address = address.clone();
    if let Some(libp2p::multiaddr::Protocol::P2p(_)) = address.iter().last() {
        address.pop();
    }
    address.to_string()
}

/// Why a dial failed, for users: each address that was tried, with the innermost error.
pub(super) fn describe_dial_error(error: &DialError) -> String {
    match error {
        DialError::Transport(attempts) => {
            let lines = attempts.iter().map(|(address, error)| {
                format!("{}: {}", without_peer(address), root_cause(error))
            });
            lines.collect::<Vec<_>>().join("; ")
        }
        DialError::WrongPeerId { address, .. } => {
            format!("{}: another board answers there", without_peer(address))
        }
        error => chain(error),
    }
}

fn root_cause(error: &(dyn std::error::Error + 'static)) -> String {
    error.source().map_or_else(|| error.to_string(), root_cause)
}

/// An error with its causes: libp2p keeps the important part innermost.
pub(super) fn chain(error: &(dyn std::error::Error + 'static)) -> String {
    let mut text = error.to_string();
    let mut source = error.source();
    while let Some(cause) = source {
        let cause_text = cause.to_string();
        if !text.contains(&cause_text) {
            text.push_str(": ");
            text.push_str(&cause_text);
        }
        source = cause.source();
    }
    text
}
