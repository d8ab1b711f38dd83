//! The two network transports: QUIC, and TCP with Noise and Yamux. Both authenticate the peer by its key.
//!
//! [`FreshPorts`] corrects two behaviours of libp2p's TCP transport. First, it dials from the port on which it
//! listens: two nodes that dial each other at once then collide in a TCP simultaneous open, and a dial soon
//! after a close fails because of `TIME_WAIT`. Second, it listens with `SO_REUSEPORT`: a second process of
//! the same user then binds the same port without an error, and gets half of the connections.

pub(super) mod memory;
mod once;

use std::error::Error;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::future::{BoxFuture, Either};
use hedgerow_core::policy::paths::is_private;
use libp2p::core::Transport;
use libp2p::core::muxing::StreamMuxerBox;
use libp2p::core::transport::{
    Boxed, DialOpts, ListenerId, PortUse, TransportError, TransportEvent,
};
use libp2p::core::upgrade::Version;
use libp2p::multiaddr::Protocol;
use libp2p::{Multiaddr, PeerId, identity, noise, quic, relay, tcp, yamux};

use super::BULK_INBOUND_MAX;
use super::limits::Backoff;

/// The time from the first packet until the peer is authenticated.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(8);
/// A TCP dial to another network waits this long. Only a QUIC connection reveals the external port that a hole punch
/// needs.
const QUIC_HEAD_START: Duration = Duration::from_millis(300);
/// A QUIC connection without any packet for this long is dead.
const QUIC_IDLE_TIMEOUT: Duration = Duration::from_secs(12);
/// QUIC sends a keep-alive this often; at least two fit into the idle timeout.
const QUIC_KEEP_ALIVE: Duration = Duration::from_secs(4);
/// Bytes that a peer may have sent us on one QUIC stream, and that we have not read yet.
const QUIC_STREAM_WINDOW_BYTES: u32 = 512 * 1024;
/// The same for all streams of a QUIC connection together. While a disk stalls, nobody reads the bulk streams, two in each
/// direction. Capacity for one more stream is left then, so that leases do not wait for the disk.
const QUIC_CONNECTION_WINDOW_BYTES: u32 =
    QUIC_STREAM_WINDOW_BYTES * (2 * BULK_INBOUND_MAX as u32 + 1);
/// Substreams of one connection: hello and control in each direction, bulk, logs, remote commands, identify and ping.
/// On Yamux, both directions count together. Yamux has windows only for single streams. A window starts at 256 KiB, and
/// grows if more than that is sent and read within two round trips.
const STREAMS_MAX: u32 = 80 + 2 * super::LOGS_INBOUND_MAX as u32;
/// A direct connection to a relay also has one stream for each relayed peer. Yamux ends the connection at its limit.
const TCP_STREAMS_MAX: u32 = 256 + 2 * super::LOGS_INBOUND_MAX as u32;
/// The same for QUIC, in each direction. The window of the connection limits their memory.
const QUIC_STREAMS_MAX: u32 = 128 + super::LOGS_INBOUND_MAX as u32;

/// A transport whose connections are authenticated and multiplexed.
pub(super) type Connections = Boxed<(PeerId, StreamMuxerBox)>;

/// Builds both transports for this identity.
pub(super) fn build(keys: &identity::Keypair) -> Result<Connections, noise::Error> {
    let mut quic = quic::Config::new(keys);
    quic.handshake_timeout = HANDSHAKE_TIMEOUT;
    quic.max_idle_timeout = QUIC_IDLE_TIMEOUT.as_millis() as u32;
    quic.keep_alive_interval = QUIC_KEEP_ALIVE;
    quic.max_concurrent_stream_limit = QUIC_STREAMS_MAX;
    quic.max_stream_data = QUIC_STREAM_WINDOW_BYTES;
    quic.max_connection_data = QUIC_CONNECTION_WINDOW_BYTES;
    let quic = quic::tokio::Transport::new(quic)
        .map_err(quic_error)
        .map(|(peer, connection), _| (peer, StreamMuxerBox::new(connection)));

    let tcp = FreshPorts(tcp::tokio::Transport::new(tcp::Config::new().nodelay(true)))
        .map_err(SocketError)
        .upgrade(Version::V1)
        .authenticate(noise::Config::new(keys)?)
        .multiplex(yamux_config(TCP_STREAMS_MAX))
        .timeout(HANDSHAKE_TIMEOUT)
        .map(|(peer, connection), _| (peer, StreamMuxerBox::new(connection)));

    let either = Backoff::new(quic.boxed()).or_transport(tcp).map(|output, _| match output {
        Either::Left(output) | Either::Right(output) => output,
    });
    Ok(either.boxed())
}

/// A transport for one connection, over a stream that leads to a TCP port.
pub(super) fn over(
    stream: impl futures::AsyncRead + futures::AsyncWrite + Send + Unpin + 'static,
    keys: &identity::Keypair,
) -> Result<Connections, noise::Error> {
    let secured = once::Once(Some(stream))
        .upgrade(Version::V1Lazy)
        .authenticate(noise::Config::new(keys)?)
        .multiplex(yamux_config(STREAMS_MAX))
        .timeout(HANDSHAKE_TIMEOUT);
    Ok(secured.map(|(peer, connection), _| (peer, StreamMuxerBox::new(connection))).boxed())
}

/// Adds connections through relays. They have Noise and Yamux of their own, so a relay can neither read nor forge.
pub(super) fn with_relays(
    direct: Connections,
    relayed: relay::client::Transport,
    keys: &identity::Keypair,
) -> Result<Connections, noise::Error> {
    // Lazy negotiation saves two round trips, and a lease may wait for this connection.
    let relayed = relayed
        .upgrade(Version::V1Lazy)
        .authenticate(noise::Config::new(keys)?)
        .multiplex(yamux_config(STREAMS_MAX))
        .timeout(HANDSHAKE_TIMEOUT)
        .map(|(peer, connection), _| (peer, StreamMuxerBox::new(connection)));
    let direct = direct.map_err(SocketError);
    Ok(relayed.or_transport(direct).map(|output, _| output.into_inner()).boxed())
}

fn yamux_config(streams_max: u32) -> yamux::Config {
    let mut yamux = yamux::Config::default();
    yamux.set_max_num_streams(streams_max as usize);
    yamux
}

/// The system's error, as a cause of its own. libp2p's QUIC error and the `Either`s around its transports
/// skip the innermost error when they are asked for their source.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct SocketError(#[source] io::Error);

fn quic_error(error: quic::Error) -> SocketError {
    match error {
        quic::Error::Io(error) => SocketError(error),
        other => SocketError(io::Error::other(other)),
    }
}

/// True if the error means that the port is taken.
pub(super) fn is_port_in_use(error: &(dyn Error + 'static)) -> bool {
    has_cause(error, |io| io.kind() == io::ErrorKind::AddrInUse)
}

/// True if the error means that this system has no IPv6, or no IPv4.
pub(super) fn is_family_missing(error: &(dyn Error + 'static)) -> bool {
    let missing = rustix::io::Errno::AFNOSUPPORT.raw_os_error();
    has_cause(error, |io| io.raw_os_error() == Some(missing))
}

/// Whether the chain of causes has a matching I/O error, at any depth.
fn has_cause(error: &(dyn Error + 'static), predicate: impl Fn(&io::Error) -> bool) -> bool {
    let mut next = Some(error);
    while let Some(error) = next {
        let io = error.downcast_ref::<io::Error>();
        if io.is_some_and(&predicate) {
            return true;
        }
        // `source` of an `io::Error` skips the error that it wraps.
        next = match io.and_then(io::Error::get_ref) {
            Some(wrapped) => Some(wrapped),
            None => error.source(),
        };
    }
    false
}

/// TCP that dials from a fresh port and does not share the one it listens on.
struct FreshPorts(tcp::tokio::Transport);

impl Transport for FreshPorts {
    type Output = <tcp::tokio::Transport as Transport>::Output;
    type Error = io::Error;
    type ListenerUpgrade = <tcp::tokio::Transport as Transport>::ListenerUpgrade;
    type Dial = BoxFuture<'static, io::Result<Self::Output>>;

    fn listen_on(
        &mut self,
        id: ListenerId,
        address: Multiaddr,
    ) -> Result<(), TransportError<io::Error>> {
        if let Some(socket) = tcp_socket(&address)
            && socket.port() != 0
        {
            check_free(socket).map_err(TransportError::Other)?;
        }
        self.0.listen_on(id, address)
    }

    fn remove_listener(&mut self, id: ListenerId) -> bool {
        self.0.remove_listener(id)
    }

    fn dial(
        &mut self,
        address: Multiaddr,
        options: DialOpts,
    ) -> Result<Self::Dial, TransportError<io::Error>> {
        let is_public = tcp_socket(&address).is_some_and(|socket| !is_private(socket.ip()));
        let dial = self.0.dial(address, DialOpts { port_use: PortUse::New, ..options })?;
        Ok(Box::pin(async move {
            if is_public {
                tokio::time::sleep(QUIC_HEAD_START).await;
            }
            dial.await
        }))
    }

    fn poll(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<TransportEvent<Self::ListenerUpgrade, io::Error>> {
        Pin::new(&mut self.0).poll(cx)
    }
}

fn tcp_socket(address: &Multiaddr) -> Option<SocketAddr> {
    let mut parts = address.iter();
    let ip = match parts.next()? {
        Protocol::Ip4(ip) => ip.into(),
        Protocol::Ip6(ip) => ip.into(),
        _ => return None,
    };
    match parts.next()? {
        Protocol::Tcp(port) => Some(SocketAddr::new(ip, port)),
        _ => None,
    }
}

/// Binds the address for a moment, the way libp2p would but without `SO_REUSEPORT`.
fn check_free(address: SocketAddr) -> io::Result<()> {
    use rustix::net::{AddressFamily, SocketType, bind, socket, sockopt};
    let family = match address {
        SocketAddr::V4(_) => AddressFamily::INET,
        SocketAddr::V6(_) => AddressFamily::INET6,
    };
    let probe = socket(family, SocketType::STREAM, None)?;
    if address.is_ipv6() {
        sockopt::set_ipv6_v6only(&probe, true)?;
    }
    sockopt::set_socket_reuseaddr(&probe, true)?;
    bind(&probe, &address)?;
    Ok(())
}
