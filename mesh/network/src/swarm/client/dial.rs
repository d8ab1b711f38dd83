//! The client's side: it reaches a board at one of its addresses, and finds boards on the LAN.
//!
//! Each address gets a swarm and a key of its own. So a board never has two connections of one client, and another board at one
//! of the addresses does not end the other dials.

#![expect(unreachable_code, reason = "the derived behaviour wraps an event that cannot exist")]

use std::convert::Infallible;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::future::{ready, select_ok};
use futures::{FutureExt as _, Stream, StreamExt as _};
use hedgerow_core::base::id::{Keypair, NodeId};
use hedgerow_core::policy::paths::{ip_in, is_private};
use hedgerow_sys::tasks::SpawnTask as _;
use libp2p::core::transport::PortUse;
use libp2p::core::upgrade::DeniedUpgrade;
use libp2p::core::{Endpoint, Transport as _};
use libp2p::swarm::dial_opts::DialOpts;
use libp2p::swarm::handler::{ConnectionEvent, StreamUpgradeError};
use libp2p::swarm::{
    Config, ConnectionDenied, ConnectionHandler, ConnectionHandlerEvent, ConnectionId, FromSwarm,
    NetworkBehaviour, SubstreamProtocol, Swarm, SwarmEvent, ToSwarm,
};
use libp2p::{Multiaddr, PeerId, identity, mdns, noise, ping};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::sleep;

use super::Line;
use crate::swarm::compat::Compat;
use crate::swarm::gate::{describe_dial_error, without_peer};
use crate::swarm::protocol::{Outbound, Protocol};
use crate::swarm::{DIAL_ADDRESSES_MAX, key, lookup, transport};

/// On a LAN, the QUIC dial waits this long, so that TCP wins. The kernel closes a TCP connection when either process is
/// killed, and refuses a connection to a closed port at once.
const TCP_HEAD_START: Duration = Duration::from_millis(150);

/// Why a client could not connect to a board.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum DialError {
    /// The board answers, but its version does not support clients.
    #[error("its version of Hedgerow serves no clients")]
    Old,
    /// No address leads to the board.
    #[error("{0}")]
    Unreachable(String),
}

/// A connection to a board.
#[derive(Debug)]
#[non_exhaustive]
pub struct Dialled {
    /// The only stream of the connection.
    pub line: Line,
    /// The key that the board sees.
    pub key: NodeId,
    /// The address at which the board was reached. Empty after [`dial_over`].
    pub address: String,
}

/// A board closes a connection that does not answer its pings.
#[derive(NetworkBehaviour)]
struct Behaviour {
    ping: ping::Behaviour,
    opener: Opener,
}

type Opened = Result<libp2p::Stream, StreamUpgradeError<Infallible>>;

/// Opens the one stream of the connection.
#[derive(Default)]
struct Opener {
    has_asked: bool,
    opened: Option<Opened>,
}

/// Connects to a board. Accepts only a peer with the key of that board.
///
/// # Errors
/// No address leads to that board, or it serves no clients.
pub async fn dial(board: NodeId, addresses: &[String]) -> Result<Dialled, DialError> {
    let has_tcp = addresses.iter().any(|address| address.contains("/tcp/"));
    let attempts = addresses.iter().take(DIAL_ADDRESSES_MAX).map(|address| {
        let waits = has_tcp && address.contains("/quic") && ip_in(address).is_some_and(is_private);
        Box::pin(async move {
            if waits {
                sleep(TCP_HEAD_START).await;
            }
            match dial_one(board, address).await {
                Err(DialError::Unreachable(why)) => Err(why),
                answered => Ok(answered),
            }
        })
    });
    if addresses.is_empty() {
        return Err(DialError::Unreachable("it has no address".to_owned()));
    }
    select_ok(attempts).await.map_err(DialError::Unreachable)?.0
}

async fn dial_one(board: NodeId, address: &str) -> Result<Dialled, DialError> {
    let failed = |why: &dyn ToString| DialError::Unreachable(why.to_string());
    let parsed: Multiaddr = address.parse().map_err(|error| failed(&error))?;
    let found = match lookup::has_name(&parsed) {
        true => lookup::resolve(&[parsed]).await.map_err(DialError::Unreachable)?,
        false => vec![parsed],
    };
    open(board, found, address, transport::build).await
}

/// As [`dial`], over a stream that leads to the TCP port of the board. A proxy that forwards the stream can neither
/// read nor change it.
///
/// # Errors
/// The stream leads to another board, or that board serves no clients.
pub async fn dial_over(
    board: NodeId,
    stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
) -> Result<Dialled, DialError> {
    open(board, vec![Multiaddr::empty()], "", |keys| transport::over(Compat(stream), keys)).await
}

async fn open(
    board: NodeId,
    found: Vec<Multiaddr>,
    address: &str,
    transport: impl FnOnce(&identity::Keypair) -> Result<transport::Connections, noise::Error>,
) -> Result<Dialled, DialError> {
    let failed = |why: &dyn ToString| DialError::Unreachable(why.to_string());
    let board = key::peer_id(&board).ok_or_else(|| failed(&"its id is not a key"))?;
    let ephemeral = Keypair::from_seed(&hedgerow_sys::random_seed());
    let keys = key::to_libp2p(&ephemeral);
    let me = keys.public().to_peer_id();
    let transport = transport(&keys).map_err(|error| failed(&error))?;
    let behaviour = Behaviour { ping: ping::Behaviour::default(), opener: Opener::default() };
    let mut swarm = Swarm::new(transport, behaviour, me, Config::with_tokio_executor());
    let dial = DialOpts::peer_id(board).addresses(found).build();
    swarm.dial(dial).map_err(|error| failed(&describe_dial_error(&error)))?;
    let stream = loop {
        match swarm.select_next_some().await {
            SwarmEvent::Behaviour(BehaviourEvent::Opener(opened)) => match opened {
                Ok(stream) => break stream,
                Err(StreamUpgradeError::NegotiationFailed) => return Err(DialError::Old),
                Err(error) => return Err(failed(&error)),
            },
            SwarmEvent::OutgoingConnectionError { error, .. } => {
                return Err(failed(&describe_dial_error(&error)));
            }
            SwarmEvent::ConnectionClosed { .. } => return Err(failed(&"it closed the connection")),
            _ => {}
        }
    };
    let mut line = Line::new(stream);
    line.tasks.spawn_boxed(swarm.for_each(|_| ready(())));
    Ok(Dialled { line, key: ephemeral.public(), address: address.to_owned() })
}

/// The boards that announce themselves on the LAN, each with one address. Not authenticated: anyone on the LAN can send
/// such an announcement. The stream is empty if mDNS does not start.
pub fn discover() -> impl Stream<Item = (NodeId, String)> + Send {
    let start = async {
        let ephemeral = Keypair::from_seed(&hedgerow_sys::random_seed());
        let me = key::to_libp2p(&ephemeral).public().to_peer_id();
        let mdns = mdns::tokio::Behaviour::new(mdns::Config::default(), me).ok();
        let no_transport = libp2p::core::transport::dummy::DummyTransport::new().boxed();
        let swarm = mdns.map(|it| Swarm::new(no_transport, it, me, Config::with_tokio_executor()));
        futures::stream::iter(swarm).flatten()
    };
    start.flatten_stream().flat_map(|event| {
        let found = match event {
            SwarmEvent::Behaviour(mdns::Event::Discovered(found)) => found,
            _ => Vec::new(),
        };
        let known = |(peer, address): (PeerId, Multiaddr)| {
            Some((key::node_id(&peer)?, without_peer(&address)))
        };
        futures::stream::iter(found.into_iter().filter_map(known).collect::<Vec<_>>())
    })
}

impl NetworkBehaviour for Opener {
    type ConnectionHandler = Self;
    type ToSwarm = Opened;

    fn handle_established_inbound_connection(
        &mut self,
        _: ConnectionId,
        _: PeerId,
        _: &Multiaddr,
        _: &Multiaddr,
    ) -> Result<Self, ConnectionDenied> {
        Err(ConnectionDenied::new("a client does not listen"))
    }

    fn handle_established_outbound_connection(
        &mut self,
        _: ConnectionId,
        _: PeerId,
        _: &Multiaddr,
        _: Endpoint,
        _: PortUse,
    ) -> Result<Self, ConnectionDenied> {
        Ok(Self::default())
    }

    fn on_swarm_event(&mut self, _: FromSwarm<'_>) {}

    fn on_connection_handler_event(&mut self, _: PeerId, _: ConnectionId, opened: Opened) {
        self.opened = Some(opened);
    }

    // libp2p polls again after each event of a handler.
    fn poll(&mut self, _: &mut Context<'_>) -> Poll<ToSwarm<Opened, Infallible>> {
        self.opened.take().map_or(Poll::Pending, |it| Poll::Ready(ToSwarm::GenerateEvent(it)))
    }
}

impl ConnectionHandler for Opener {
    type FromBehaviour = Infallible;
    type ToBehaviour = Opened;
    type InboundProtocol = DeniedUpgrade;
    type OutboundProtocol = Outbound;
    type InboundOpenInfo = ();
    type OutboundOpenInfo = ();

    fn listen_protocol(&self) -> SubstreamProtocol<DeniedUpgrade> {
        SubstreamProtocol::new(DeniedUpgrade, ())
    }

    // The connection ends with its swarm.
    fn connection_keep_alive(&self) -> bool {
        true
    }

    fn on_behaviour_event(&mut self, event: Infallible) {
        match event {}
    }

    fn poll(&mut self, _: &mut Context<'_>) -> Poll<ConnectionHandlerEvent<Outbound, (), Opened>> {
        if !std::mem::replace(&mut self.has_asked, true) {
            let protocol = SubstreamProtocol::new(Outbound(Protocol::Client), ());
            return Poll::Ready(ConnectionHandlerEvent::OutboundSubstreamRequest { protocol });
        }
        let opened = self.opened.take().map(ConnectionHandlerEvent::NotifyBehaviour);
        opened.map_or(Poll::Pending, Poll::Ready)
    }

    fn on_connection_event(&mut self, event: ConnectionEvent<'_, DeniedUpgrade, Outbound, (), ()>) {
        match event {
            ConnectionEvent::FullyNegotiatedOutbound(done) => self.opened = Some(Ok(done.protocol)),
            ConnectionEvent::DialUpgradeError(failed) => self.opened = Some(Err(failed.error)),
            _ => {}
        }
    }
}
