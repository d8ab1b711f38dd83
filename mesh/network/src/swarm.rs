//! The libp2p swarm: connections to other nodes, and the protocols that are allowed on them.
//!
//! libp2p provides transport, security, multiplexing, relays and discovery on the LAN. The protocols in
//! [`protocol`] are our own. Hello and control carry frames: a u32 LE length and the bytes, which `proto::wire`
//! understands. The others are plain streams. [`paths`] crosses NATs.
//! No libp2p type leaves this module.
//!
//! A peer that is not admitted has no access. Until the driver (the caller of this module) calls [`Swarm::admit`], a
//! connection carries only hello frames, and it is closed if admission takes too long. An admission belongs to the
//! peer, and lasts as long as any connection to the peer is open. An unadmitted peer may instead open one stream as a
//! [`client`], and is then never admitted.
//!
//! ```text
//!   Swarm (handle) ──dial──▶ task ── owns ── libp2p::Swarm ── Gate (behaviour) ── one Handler per
//!      │                      │                                      │            connection
//!      │                 SwarmEvent ◀────────────────────────────────┘                │
//!      └── frames, admit, disconnect ──▶ Hub: one Peer per node ◀─────────────────────┘
//! ```
//!
//! Every queue is bounded. If a queue towards a peer is full, the newest frame is dropped and counted. Events
//! for the driver are never dropped: while the driver does not take them, connections are not read, and the
//! queues of the peers fill.
//!
//! A caller may rely on this: control frames to one peer arrive in order and at most once while one
//! connection is open. Only topics are overtaken by other frames; see [`receipts`].
//! When a connection or a substream breaks, frames that were written to it may be lost,
//! and frames on the next one may overtake frames that are still in the old one. The core decides which
//! peers are dialled, and when a failed dial is repeated.

mod bulk;
pub mod client;
mod compat;
mod frame;
mod gate;
mod handler;
mod key;
mod limits;
mod lookup;
mod paths;
mod peers;
mod protocol;
mod receipts;
mod sender;
mod task;
#[cfg(test)]
mod tests;
mod throttle;
mod transport;

use std::io;
use std::sync::Arc;
use std::time::Duration;

use hedgerow_core::base::id::{Keypair, NodeId};
use hedgerow_core::policy::paths::PathEvent;
use hedgerow_sys::tasks::spawn;
use tokio::sync::{mpsc, oneshot};

pub use self::bulk::{BulkError, BulkStream};
pub(crate) use self::compat::Compat;
#[doc(hidden)]
pub use self::frame::read_frame;
pub use self::paths::{
    Carrier, Contact, Nat, NatSettings, NetworkState, Path, Plan, Route, UpnpError,
};
use self::peers::{Claim, Hub, Lane};
use self::protocol::StreamKind;
use self::task::{Command, Task};
pub use self::transport::memory::cut::Cut;
pub use self::transport::memory::delay::Delay;
pub use self::transport::memory::fresh_address as fresh_memory_address;

#[doc(hidden)]
pub use self::NetworkState as Seen;

/// Longest frame, in bytes after the length.
pub(crate) const FRAME_BYTES_MAX: usize = 256 * 1024;
/// Longest hello frame, in bytes after the length.
pub(crate) const HELLO_BYTES_MAX: usize = 8 * 1024;
/// Hello frames per connection and direction.
pub(crate) const HELLO_FRAMES_MAX: usize = 4;
/// Control frames waiting for one peer.
pub(crate) const CONTROL_QUEUE_FRAMES: usize = 1024;
/// Bytes of control frames waiting for one peer, their lengths included.
pub(crate) const CONTROL_QUEUE_BYTES: usize = 1024 * 1024;
/// Topic messages waiting for one peer. They may have [`CONTROL_QUEUE_BYTES`] of their own.
const TOPIC_QUEUE_FRAMES: usize = 2048;

/// How long a connection may stay unadmitted.
const HELLO_TIMEOUT: Duration = Duration::from_secs(10);
/// How long `disconnect` waits for queued frames to be written and read.
const FLUSH_TIMEOUT: Duration = Duration::from_millis(300);
/// How long opening a hello or control substream may take.
const SUBSTREAM_OPEN_TIMEOUT: Duration = Duration::from_secs(5);
/// How long opening a bulk substream may take.
const BULK_OPEN_TIMEOUT: Duration = Duration::from_secs(10);
/// Inbound bulk substreams open at once, per peer.
const BULK_INBOUND_MAX: usize = 2;
/// Inbound remote commands at once, per peer. Those of all clients of a gateway come from that one peer.
const REMOTE_INBOUND_MAX: usize = 24;
/// Inbound substreams for image blobs open at once, per peer.
const BLOBS_INBOUND_MAX: usize = 4;
/// Inbound substreams for write logs open at once, per peer: one for each service.
const LOGS_INBOUND_MAX: usize = 64;
/// Inbound queries about paths that are answered at once, per peer.
const QUERIES_INBOUND_MAX: usize = 8;
/// Inbound tunnels open at once, per peer: one, and more while clients finish on former connections.
const TUNNELS_INBOUND_MAX: usize = ESTABLISHED_PER_PEER_MAX;
/// `open_bulk` and `open_parts` calls that wait for their connection, per peer.
const BULK_REQUESTS_MAX: usize = 8;
/// Connections that are not admitted yet.
const UNADMITTED_MAX: usize = 32;
/// Clients that have proven the key of an operator. Each running command is one.
const CLIENTS_MAX: usize = 64;
/// Outgoing connections in their handshake. A peer behind a NAT needs three: a direct dial, a relay and a hole punch.
const DIALS_MAX: usize = 128;
/// Incoming connections that are not admitted, and whose control substream waits unread for the admission.
const PARKED_MAX: usize = 4;
/// Established connections altogether.
const ESTABLISHED_MAX: usize = 512;
/// Established connections to one peer. Each side may dial one through a relay, each of these may lead to two
/// hole-punched connections, and two dead connections may still be open.
const ESTABLISHED_PER_PEER_MAX: usize = 8;
/// Events that wait for the driver. Frames are among them, so this also limits their memory.
const EVENTS_MAX: usize = 64;
/// Commands that wait for the swarm task. It takes them at once, whatever else it waits for.
const COMMANDS_MAX: usize = 256;
/// Addresses tried per dial; the others are ignored.
const DIAL_ADDRESSES_MAX: usize = 16;

/// How to start a swarm.
#[derive(Clone)]
pub struct SwarmConfig {
    /// The key that proves our identity on every connection.
    pub identity: Keypair,
    /// Multiaddrs to listen on, such as `/ip4/0.0.0.0/udp/4711/quic-v1` and `/ip4/0.0.0.0/tcp/4711`. With port 0, the
    /// system chooses the port. `/memory/N` works only inside this process, and cannot be combined with other
    /// addresses. With an empty list, the swarm only dials.
    pub listen: Vec<String>,
    /// Announce ourselves on the LAN, and emit [`SwarmEvent::Discovered`]. False: open no socket for mDNS.
    pub mdns: bool,
    /// Name and version, sent to every peer that connects, admitted or not.
    pub agent: String,
}

/// Why a swarm did not start.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
#[expect(missing_docs, reason = "each variant explains its fields")]
pub enum SwarmError {
    /// Correct the address.
    #[error("{address:?} is not an address to listen on: {cause}")]
    Address { address: String, cause: String },
    /// Stop the other process, or choose another port.
    #[error("cannot listen on {address}: the port is in use")]
    PortInUse { address: String },
    /// The system refused, for instance because the address is not one of this machine.
    #[error("cannot listen on {address}: {cause}")]
    Listen { address: String, cause: String },
    /// Switch mDNS off, or repair the machine's network interfaces.
    #[error("mDNS does not start: {0}")]
    Mdns(io::Error),
    /// The identity key could not be turned into transport keys.
    #[error("the transports do not start: {0}")]
    Transport(String),
}

impl SwarmError {
    /// What the operator can do next.
    pub fn advice(&self) -> &'static str {
        match self {
            Self::Address { .. } => {
                "an address looks like /ip4/0.0.0.0/udp/4711/quic-v1 or /ip4/0.0.0.0/tcp/4711"
            }
            Self::PortInUse { .. } => {
                "stop the program that uses it, or choose another port to listen on"
            }
            Self::Listen { .. } => "choose an address of this board to listen on",
            Self::Mdns(_) => "check the network interfaces, or switch mDNS off",
            Self::Transport(_) => "this is a bug in Hedgerow; please report it",
        }
    }
}

/// What happened on the network.
#[derive(Debug)]
#[expect(missing_docs, reason = "each variant explains its fields")]
pub enum SwarmEvent {
    /// We listen on this address, with its real port.
    Listening { address: String },
    /// We no longer listen on this address: its interface went away, or its listener broke.
    NotListening { address: String, reason: String },
    /// The first connection to a peer is open. The peer is authenticated, but not admitted.
    Connected { peer: NodeId, address: String },
    /// The last connection to a peer is gone, and so is all that was queued for it.
    Disconnected { peer: NodeId, reason: String },
    /// None of the addresses led to this peer.
    DialFailed { peer: NodeId, reason: String },
    /// A hello frame, at most [`HELLO_BYTES_MAX`].
    Hello { peer: NodeId, frame: Vec<u8> },
    /// A control frame of an admitted peer, at most [`FRAME_BYTES_MAX`].
    Control { peer: NodeId, frame: Vec<u8> },
    /// An admitted peer opened a bulk stream.
    Bulk { peer: NodeId, stream: BulkStream },
    /// An admitted peer opened a stream for a remote command.
    Remote { peer: NodeId, stream: BulkStream },
    /// An admitted peer opened a stream for an image blob.
    Parts { peer: NodeId, stream: BulkStream },
    /// An admitted peer opened a stream for messages about updates.
    Updates { peer: NodeId, stream: BulkStream },
    /// An admitted peer opened a stream for the write log of a service.
    Log { peer: NodeId, stream: BulkStream },
    /// An unadmitted peer claims to be a client. It sends no hello from now on. Its connection times out like any
    /// unadmitted one, unless [`Swarm::admit_client`] follows.
    Client { peer: NodeId, line: client::Line },
    /// A peer broke a rule; the connection is being closed.
    Misbehaved { peer: NodeId, what: String },
    /// The number of control frames to this peer that were dropped since the last such event.
    Dropped { peer: NodeId, frames: u64 },
    /// mDNS found this peer. Not authenticated: anyone on the LAN can send such an announcement.
    Discovered { peer: NodeId, address: String },
    /// An admitted peer opened a stream for clients of services.
    Tunnel { peer: NodeId, stream: BulkStream },
    /// An admitted peer has a query about paths. The swarm task answers the query, and does not emit this event.
    Asked { peer: NodeId, stream: BulkStream },
    /// A path event for the core.
    Paths(PathEvent),
    /// The reachability, the need for relays or the outside addresses in [`Swarm::seen`] have changed.
    Reachability,
    /// The swarm panicked and is gone with all its connections; start a new one. Always the last.
    Failed { reason: String },
}

/// A cheap handle to a running swarm. The swarm stops when the last handle or the event receiver is
/// dropped: peers see the connection close, and nothing is flushed.
#[derive(Clone)]
pub struct Swarm {
    me: NodeId,
    hub: Arc<Hub>,
    commands: mpsc::Sender<Command>,
}

/// Starts the swarm task on the current tokio runtime, and waits until the addresses it listens on
/// are known (a second at most, for machines without a network).
pub async fn start(config: SwarmConfig) -> Result<(Swarm, mpsc::Receiver<SwarmEvent>), SwarmError> {
    start_with(config, HELLO_TIMEOUT).await
}

async fn start_with(
    config: SwarmConfig,
    hello_timeout: Duration,
) -> Result<(Swarm, mpsc::Receiver<SwarmEvent>), SwarmError> {
    let hub = Arc::new(Hub::default());
    let (commands, command_inbox) = mpsc::channel(COMMANDS_MAX);
    let (events, event_outbox) = mpsc::channel(EVENTS_MAX);
    let mut task = Task::new(&config, hello_timeout, hub.clone(), command_inbox, events)?;
    task.listen(&config.listen).await?;
    spawn(task.supervise());
    Ok((Swarm { me: config.identity.public(), hub, commands }, event_outbox))
}

impl Swarm {
    /// Dials a peer at these addresses, several at once, and accepts no other peer there. The result is `Connected` or
    /// `DialFailed`. Nothing happens if the peer is connected, or if a dial to it is in progress. False: try again later.
    pub fn dial(&self, peer: NodeId, addresses: Vec<String>) -> bool {
        self.hub.peer(&peer).is_some()
            || self.commands.try_send(Command::Dial { peer, addresses }).is_ok()
    }

    /// Sends the queued frames, for 300 ms at most. Then closes all connections to the peer and stops
    /// dialling it. The result is `Disconnected` if it was connected. None of its frames are delivered any
    /// more.
    pub fn disconnect(&self, peer: NodeId) -> bool {
        match self.hub.peer(&peer) {
            Some(peer) => peer.leave(),
            None => return self.commands.try_send(Command::Abort { peer }).is_ok(),
        }
        true
    }

    /// Lets control frames and bulk streams pass, in both directions. False if it is not connected.
    ///
    /// Takes effect at once, on every connection that the peer has now. So an admission that was decided for
    /// an earlier connection also covers this one: the key is the same.
    pub fn admit(&self, peer: NodeId) -> bool {
        let connected = self.hub.peer(&peer);
        connected.as_deref().map(peers::Peer::admit).is_some()
    }

    /// Lets a client keep its one stream for as long as it wants. False if it has gone, or if there are too many.
    pub fn admit_client(&self, peer: NodeId) -> bool {
        let peers = self.hub.peers();
        let clients = peers.iter().filter(|it| it.peer_status().client == Some(Claim::Proven));
        clients.count() < CLIENTS_MAX && self.hub.peer(&peer).is_some_and(|it| it.admit_client())
    }

    /// Counts a control frame of this peer that cannot be read. Too many lead to a ban.
    pub fn note_garbled(&self, peer: NodeId) {
        self.hub.rate_limiter().note_garbled(peer, std::time::Instant::now());
    }

    /// Queues a hello frame. False if it is too long, if it is the fifth one, or if the peer is not
    /// connected.
    pub fn send_hello(&self, peer: NodeId, frame: Vec<u8>) -> bool {
        self.hub.peer(&peer).is_some_and(|peer| peer.push(Lane::Hello, frame))
    }

    /// Queues a control frame. False if it was dropped: the queue is full, the frame is too long, the peer is
    /// not admitted (a `Dropped` event counts these), or it is not connected.
    pub fn send_control(&self, peer: NodeId, frame: Vec<u8>) -> bool {
        self.hub.peer(&peer).is_some_and(|peer| peer.push(Lane::Control, frame))
    }

    /// As [`Swarm::send_control`], but the frame may wait until [`Swarm::flush`]. So several frames share a packet.
    pub fn queue_control(&self, peer: NodeId, frame: Vec<u8>) -> bool {
        self.hub.peer(&peer).is_some_and(|peer| peer.queue(Lane::Control, frame))
    }

    /// Starts to send the queued frames, and returns at once.
    pub fn flush(&self, peer: NodeId) {
        if let Some(peer) = self.hub.peer(&peer) {
            peer.flush();
        }
    }

    /// Opens a bulk stream to an admitted peer, within 10 s.
    pub async fn open_bulk(&self, peer: NodeId) -> Result<BulkStream, BulkError> {
        self.open(peer, StreamKind::States).await
    }

    /// Opens a stream for messages about updates to an admitted peer, within 10 s.
    pub async fn open_updates(&self, peer: NodeId) -> Result<BulkStream, BulkError> {
        self.open(peer, StreamKind::Updates).await
    }

    /// Opens a stream for the write log of a service to an admitted peer, within 10 s.
    pub async fn open_log(&self, peer: NodeId) -> Result<BulkStream, BulkError> {
        self.open(peer, StreamKind::Log).await
    }

    /// Opens a stream for a remote command to a member.
    pub async fn open_remote(&self, peer: NodeId) -> Result<BulkStream, BulkError> {
        self.reach(peer).await?;
        self.open(peer, StreamKind::Remote).await
    }

    /// Opens a stream for an image blob to an admitted peer, within 10 s. A board that does not know this protocol refuses at
    /// once.
    pub async fn open_parts(&self, peer: NodeId) -> Result<BulkStream, BulkError> {
        self.open(peer, StreamKind::Parts).await
    }

    async fn open(&self, peer: NodeId, kind: StreamKind) -> Result<BulkStream, BulkError> {
        self.hub.open(peer, kind).await
    }

    /// The address at which this board reaches a peer. None if the peer is relayed, or not connected.
    #[doc(hidden)]
    pub fn ip_of(&self, peer: NodeId) -> Option<std::net::IpAddr> {
        self.hub.peer(&peer)?.ip()
    }

    /// The addresses we listen on now, with their real ports.
    pub fn listen_addresses(&self) -> Vec<String> {
        self.hub.listening()
    }

    /// Disconnects from all peers, as [`Swarm::disconnect`] does, and stops the swarm. Events that were not
    /// taken yet are lost. Returns within a second, whatever the peers do.
    pub async fn shutdown(self) {
        let (done, stopped) = oneshot::channel();
        if self.commands.send(Command::Shutdown { done }).await.is_ok() {
            // An error means that the task has ended already.
            let _ignored = stopped.await;
        }
    }
}
