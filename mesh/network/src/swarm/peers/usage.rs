//! What each connection of a peer is used for, so that `paths` can choose between the connections.

use std::net::IpAddr;
use std::sync::Arc;

use libp2p::swarm::ConnectionId;
use tokio::time::Instant;

use super::Peer;
use crate::swarm::protocol::StreamKind;
use crate::swarm::throttle::Throttle;

/// The use of one connection.
#[derive(Default)]
pub(in crate::swarm) struct Usage {
    /// When the last control frame arrived.
    pub(in crate::swarm) read_at: Option<Instant>,
    /// A stream for states, images or releases is open. Such a stream begins again if it breaks.
    pub(in crate::swarm) has_transfers: bool,
    /// Another stream is open, for example a tunnel. A user notices if it breaks.
    pub(in crate::swarm) has_sessions: bool,
}

/// Marks a connection as used by one bulk stream, and holds the bandwidth limit of that stream.
pub(in crate::swarm) struct Share {
    pub(in crate::swarm) connection: ConnectionId,
    /// For reading and for writing, if the operator's limit applies.
    pub(in crate::swarm) throttles: Option<[Throttle; 2]>,
    _counted: Option<Arc<()>>,
}

impl Peer {
    /// The connection that writes our frames.
    pub(in crate::swarm) fn primary(&self) -> Option<ConnectionId> {
        self.lock().primary
    }

    /// Lets this connection write our frames from now on.
    pub(in crate::swarm) fn set_primary(&self, connection: ConnectionId) {
        let mut state = self.lock();
        if state.links.get(&connection).is_some_and(|link| !link.is_held) {
            state.primary = Some(connection);
            self.wake_all(state);
        }
    }

    /// When the last control frame was queued.
    pub(in crate::swarm) fn sent_at(&self) -> Option<Instant> {
        self.lock().sent_at
    }

    /// A control frame has arrived on this connection.
    pub(in crate::swarm) fn on_read(&self, connection: ConnectionId) {
        if let Some(link) = self.lock().links.get_mut(&connection) {
            link.read_at = Some(Instant::now());
        }
    }

    pub(in crate::swarm) fn set_relayed(&self, connection: ConnectionId) {
        if let Some(link) = self.lock().links.get_mut(&connection) {
            link.is_relayed = true;
        }
    }

    pub(in crate::swarm) fn set_ip(&self, connection: ConnectionId, ip: Option<IpAddr>) {
        if let Some(link) = self.lock().links.get_mut(&connection) {
            link.ip = ip;
        }
    }

    /// The address at the other end of the primary connection.
    pub(in crate::swarm) fn ip(&self) -> Option<IpAddr> {
        let state = self.lock();
        state.links.get(&state.primary?)?.ip
    }

    pub(in crate::swarm) fn usage(&self, connection: ConnectionId) -> Usage {
        self.lock().links.get(&connection).map_or_else(Usage::default, |link| Usage {
            read_at: link.read_at,
            has_transfers: Arc::strong_count(&link.transfers) > 1,
            has_sessions: Arc::strong_count(&link.sessions) > 1,
        })
    }

    /// Counts a new bulk stream, until the share is dropped.
    pub(in crate::swarm) fn share(&self, connection: ConnectionId, kind: StreamKind) -> Share {
        let (state, is_transfer) = (
            self.lock(),
            matches!(
                kind,
                StreamKind::States | StreamKind::Parts | StreamKind::Updates | StreamKind::Log
            ),
        );
        let link = state.links.get(&connection);
        let is_limited = is_transfer && link.is_some_and(|link| link.is_relayed);
        let throttles = is_limited.then(|| [(); 2].map(|()| self.relay_limit.throttle()));
        let counted = link.map(|link| if is_transfer { &link.transfers } else { &link.sessions });
        Share { connection, throttles, _counted: counted.cloned() }
    }
}
