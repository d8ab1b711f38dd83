//! `/hedgerow/paths/1`: the queries that members send each other about paths. Each query has its own stream.
//!
//! libp2p's identify and AutoNAT answer similar queries, but they trust and serve unadmitted peers. AutoNAT also dials
//! back with the board's own key, and that connection would become a link of the mesh.

use std::io;
use std::net::IpAddr;
use std::time::Duration;

use futures::future::join_all;
use futures::{AsyncReadExt as _, AsyncWriteExt as _};
use hedgerow_core::base::bounded::List;
use hedgerow_core::base::codec;
use hedgerow_core::base::id::NodeId;
use hedgerow_core::policy::paths::ip_in;
use libp2p::core::transport::{DialOpts, PortUse};
use libp2p::core::{Endpoint, Transport as _};
use libp2p::identity;
use libp2p::swarm::ConnectionId;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, timeout};

use super::Nat;
use crate::swarm::peers::Hub;
use crate::swarm::protocol::StreamKind;
use crate::swarm::{BulkStream, key, transport};

/// The maximum number of ports in one check.
const PORTS_MAX: usize = 4;
/// A port that accepts no connection within this time counts as closed.
const CHECK_TIMEOUT: Duration = Duration::from_secs(3);
/// The time limit for a question and its answer.
const QUERY_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Serialize, Deserialize)]
enum Question {
    /// Answered by [`Nat`].
    Ping,
    /// "I see you at this address." Answered by [`Observation`].
    Observation(IpAddr),
    /// "Connect to these ports of mine." Answered by the open ones.
    Check(List<Port, PORTS_MAX>),
}

/// A connection as its other end sees it.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct Observation {
    /// The address of the asking board, as the answering board sees it.
    pub(super) observed: (IpAddr, Port),
    /// Whether the answering board has the address at which it is seen.
    pub(super) is_own: bool,
}

/// A port of one of the two transports.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub(super) enum Port {
    Quic(u16),
    Tcp(u16),
}

impl Port {
    /// The port in a multiaddr.
    pub(super) fn of(address: &str) -> Option<Self> {
        let mut parts = address.split('/').skip(3);
        match (parts.next()?, parts.next()?.parse().ok()?) {
            ("udp", number) => Some(Self::Quic(number)),
            ("tcp", number) => Some(Self::Tcp(number)),
            _ => None,
        }
    }

    /// The multiaddr of this port on a host.
    pub(super) fn at(self, ip: IpAddr) -> String {
        let family = if ip.is_ipv4() { "ip4" } else { "ip6" };
        match self {
            Self::Quic(number) => format!("/{family}/{ip}/udp/{number}/quic-v1"),
            Self::Tcp(number) => format!("/{family}/{ip}/tcp/{number}"),
        }
    }

    pub(super) fn number(self) -> u16 {
        let (Self::Quic(number) | Self::Tcp(number)) = self;
        number
    }

    pub(super) fn is_quic(self) -> bool {
        matches!(self, Self::Quic(_))
    }
}

/// One round trip on the connection that carries messages, and what the peer knows about its NAT.
pub(super) async fn ping(hub: &Hub, peer: NodeId) -> io::Result<(Duration, Nat)> {
    let stream = hub.open(peer, StreamKind::Paths).await.map_err(io::Error::other)?;
    let begun = Instant::now();
    let nat = ask(stream, Question::Ping).await?;
    Ok((begun.elapsed(), nat))
}

/// Asks how the peer sees a connection. `ip` is the peer's address as this board sees it.
pub(super) async fn observation(
    hub: &Hub,
    peer: NodeId,
    connection: ConnectionId,
    ip: IpAddr,
) -> Option<Observation> {
    let stream =
        hub.open(peer, StreamKind::Paths).await.ok().filter(|it| it.connection() == connection)?;
    ask(stream, Question::Observation(ip)).await.ok()
}

/// Asks the peer to connect to these ports. Returns the open ones.
pub(super) async fn check(hub: &Hub, peer: NodeId, mut ports: Vec<Port>) -> Option<Vec<Port>> {
    let stream = hub.open(peer, StreamKind::Paths).await.ok()?;
    let question = Question::Check(List::capped(ports.iter().copied()));
    let open: List<Port, PORTS_MAX> = ask(stream, question).await.ok()?;
    ports.retain(|port| open.contains(port));
    Some(ports)
}

/// Answers one question. `address` is the other end of the connection, unless it is relayed.
pub(super) async fn answer(
    hub: &Hub,
    peer: NodeId,
    address: Option<String>,
    mut stream: BulkStream,
) {
    let observed = address.and_then(|address| ip_in(&address).zip(Port::of(&address)));
    let work = async {
        match (read(&mut stream).await?, observed) {
            (Question::Ping, _) => {
                let nat = hub.seen.borrow().nat;
                write(&mut stream, &nat).await?;
            }
            (Question::Observation(ip), Some(observed)) => {
                let is_own = hub.plan.borrow().is_own(ip);
                write(&mut stream, &Observation { observed, is_own }).await?;
            }
            // The member chooses only the port, so it cannot make this board connect to other computers.
            (Question::Check(ports), Some((ip, _))) => {
                let open = join_all(ports.iter().map(|port| dial_back(peer, ip, *port))).await;
                write(&mut stream, &List::<_, PORTS_MAX>::capped(open.into_iter().flatten()))
                    .await?;
            }
            (Question::Observation(_) | Question::Check(_), None) => {}
        }
        stream.close().await
    };
    // The asking board notices a failure by itself.
    let _ignored = timeout(QUERY_TIMEOUT, work).await;
}

/// Returns the port if the peer's key answers there. A new key and a new socket keep this apart from the link.
async fn dial_back(peer: NodeId, ip: IpAddr, port: Port) -> Option<Port> {
    let keys = identity::Keypair::ed25519_from_bytes(*hedgerow_sys::random_seed()).ok()?;
    let mut transport = transport::build(&keys).ok()?;
    let options = DialOpts { role: Endpoint::Dialer, port_use: PortUse::New };
    let dial = transport.dial(port.at(ip).parse().ok()?, options).ok()?;
    let (found, _connection) = timeout(CHECK_TIMEOUT, dial).await.ok()?.ok()?;
    (key::node_id(&found) == Some(peer)).then_some(port)
}

async fn ask<T: DeserializeOwned>(mut stream: BulkStream, question: Question) -> io::Result<T> {
    let exchange = async {
        write(&mut stream, &question).await?;
        read(&mut stream).await
    };
    timeout(QUERY_TIMEOUT, exchange).await?
}

/// The length has one byte, which limits every message.
async fn write(stream: &mut BulkStream, message: &impl Serialize) -> io::Result<()> {
    let mut bytes = codec::encode(message).map_err(io::Error::other)?;
    bytes.insert(0, u8::try_from(bytes.len()).map_err(io::Error::other)?);
    stream.write_all(&bytes).await?;
    stream.flush().await
}

async fn read<T: DeserializeOwned>(stream: &mut BulkStream) -> io::Result<T> {
    let mut length = [0];
    stream.read_exact(&mut length).await?;
    let mut bytes = vec![0; length[0].into()];
    stream.read_exact(&mut bytes).await?;
    codec::decode(&bytes).map_err(io::Error::other)
}
