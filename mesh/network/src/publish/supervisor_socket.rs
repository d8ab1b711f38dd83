//! The Unix socket on which the supervisor of containers answers its agent. Connections are passed as open sockets, so the
//! supervisor copies no bytes.
//!
//! ```text
//! agent ── Open ─────▶ supervisor: a socket in the network of the containers, connected from the client's address
//!       ── Join ─────▶ then, for as long as both run:  ── neighbours ──▶   ◀── Outgoing, with the container's socket ──
//! ```
//!
//! A frame is its length (u32, little endian) and JSON. A socket is passed with the first byte. Supervisors outlive
//! their agent, so a change that older supervisors cannot read needs a socket with another name.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, IoSlice, IoSliceMut};
use std::mem::MaybeUninit;
use std::net::SocketAddr;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::time::Duration;

use hedgerow_core::service::networks::{Member, Protocol};
use hedgerow_sys::{frame, os};
use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, SendAncillaryBuffer, SendAncillaryMessage, recvmsg,
    sendmsg,
};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::Interest;
use tokio::net::{UnixListener, UnixStream};
use tokio::time::timeout;

const SOCKET: &str = "door-1.sock";
/// The longest frame: the neighbours of a proxy, with all their labels.
const FRAME_BYTES_MAX: usize = 16 << 20;
/// The time limit for a request and its answer. A supervisor is paused while its state is captured.
pub const ANSWER_MAX: Duration = Duration::from_secs(2);

/// The first frame.
#[derive(Debug, Serialize, Deserialize)]
pub struct Request {
    /// The instance that the agent wants to reach. A symlink in the folder of a service must not lead clients to
    /// another service.
    pub instance: String,
    /// The requested operation.
    pub wish: Operation,
}

/// An operation that an agent requests. Each answer is a `Result` with a text as its error.
#[derive(Debug, Serialize, Deserialize)]
pub enum Operation {
    /// A socket to a container. A TCP socket may still be connecting.
    Open(Call, Protocol),
    /// The [`Descriptions`] of the containers in these networks.
    Describe(Vec<String>),
    /// Whether a client or a neighbour (a service in the same network) is connected to a container.
    HasClients,
    /// The agent offers to forward the calls of the containers. The answer tells whether the supervisor wants descriptions of its
    /// neighbours.
    Join,
    /// A [`ContainerView`] of each container.
    List,
    /// Restarts this container. The answer comes at once, and is its number of restarts so far.
    Restart(String),
}

/// The status of a container. Boards of different releases read it, so each field has a default.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(default)]
#[non_exhaustive]
pub struct ContainerView {
    /// Its name within its service.
    pub name: String,
    /// The name of its image.
    pub image: String,
    /// What the container is doing.
    pub state: ContainerState,
    /// Whether it has passed its health check since its start. None: it has no check, or does not run.
    pub healthy: Option<bool>,
    /// Whether it ends repeatedly, or has failed permanently.
    pub failing: bool,
    /// How often it was started again since its service started.
    pub restarts: u32,
    /// The time since its last start, if it runs.
    pub uptime_ms: Option<u64>,
    /// Its exit code, if it is not started again.
    pub exit_code: Option<u8>,
}

/// What a container is doing.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum ContainerState {
    /// The container waits for its first start.
    Waiting,
    /// The container runs.
    Running,
    /// The container has exited, and will restart.
    Restarting,
    /// The container has exited, and will not restart.
    Exited,
    /// The container's service does not run.
    Stopped,
    /// The container's supervisor does not answer.
    #[default]
    #[serde(other)]
    Unknown,
}

/// A connection request: who wants to reach which port of an instance.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Call {
    /// A client wants the port with this name. None: a program of a board, or the client of an older board.
    Port(String, Option<Client>),
    /// A neighbour wants a port of a container or process in a shared network.
    Visit(NeighbourCall),
}

/// A client of a published port.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Client {
    /// The client's address.
    pub from: SocketAddr,
    /// The address to which the client has connected.
    pub at: SocketAddr,
}

/// A connection request between two members (containers or processes) of one network.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct NeighbourCall {
    /// The source instance.
    pub from_instance: String,
    /// The source member, within that instance.
    pub from_member: String,
    /// The network of both members.
    pub network: String,
    /// The destination member.
    pub member: String,
    /// The port of that member.
    pub port: u16,
}

#[doc(hidden)]
pub use self::NeighbourCall as Visit;

/// A container connects to a neighbour. The container's socket is passed with the frame.
#[derive(Debug, Serialize, Deserialize)]
pub struct Outgoing {
    /// The destination instance.
    pub instance: String,
    /// The connection request.
    pub visit: NeighbourCall,
    /// For UDP: the datagrams that arrived before the socket existed.
    pub datagrams: Option<Vec<Vec<u8>>>,
}

/// In place of a network, this asks for [`Descriptions`] with the CPU time, memory and traffic of each container.
/// [`Operation`] and [`Outgoing`] are released, and cannot grow. An older release finds no such network.
pub const WITH_USAGE: &str = "\0usage";

impl Outgoing {
    /// Asks for the descriptions of a neighbour [`WITH_USAGE`]. The agent sends them as one frame to the Unix socket that
    /// is passed, or closes it.
    pub fn usage_of(instance: String) -> Self {
        let (from_instance, from_member, member, port) = Default::default();
        let network = WITH_USAGE.to_owned();
        let visit = NeighbourCall { from_instance, from_member, network, member, port };
        Self { instance, visit, datagrams: None }
    }
}

/// What the Docker API shows of each container, by its name. Only supervisors read it.
pub type Descriptions = BTreeMap<String, serde_json::Value>;

/// A neighbour: another instance in a network of the containers.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct NeighbourView {
    /// The instance.
    pub instance: String,
    /// The name of its service.
    pub service: String,
    /// Its containers, or its process.
    pub members: Vec<Member>,
    /// Whether it takes clients now.
    pub runs: bool,
    /// Whether an operator has stopped it.
    pub is_stopped: bool,
    /// The last descriptions that were received from the instance. They are kept during a takeover.
    pub descriptions: Descriptions,
}

#[doc(hidden)]
pub use self::NeighbourView as Seen;

/// One end of a connection to the supervisor socket.
#[derive(Debug)]
pub struct SupervisorSocket(UnixStream);

/// Opens the socket in the folder of a supervisor.
pub fn listen(folder: &Path) -> io::Result<UnixListener> {
    let folder = File::open(folder)?;
    UnixListener::bind(short_path(&folder))
}

/// The path of a socket has about 100 bytes at most.
fn short_path(folder: &File) -> PathBuf {
    format!("/proc/self/fd/{}/{SOCKET}", folder.as_raw_fd()).into()
}

/// Whether a client or a neighbour is connected to the containers in this folder. Blocks.
pub fn has_clients(folder: &Path, instance: &str) -> bool {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let answer = runtime
        .and_then(|it| it.block_on(SupervisorSocket::ask(folder, instance, Operation::HasClients)));
    // A supervisor that does not answer in time is paused, and its clients wait.
    answer.map_or_else(
        |error| error.kind() == io::ErrorKind::TimedOut,
        |it| it.is_some_and(|it| it.value),
    )
}

/// Sends a request to the supervisor in this folder. None: there is no supervisor, or its version has no supervisor
/// socket.
///
/// # Errors
/// The supervisor refuses, or does not answer in time.
pub async fn ask<T: DeserializeOwned>(
    folder: &Path,
    instance: &str,
    operation: Operation,
) -> io::Result<Option<T>> {
    Ok(SupervisorSocket::ask(folder, instance, operation).await?.map(|answer| answer.value))
}

/// The answer of a supervisor.
pub(super) struct Answer<T> {
    pub(super) value: T,
    pub(super) socket: Option<OwnedFd>,
    pub(super) supervisor_socket: SupervisorSocket,
}

impl SupervisorSocket {
    /// Takes a connection whose other end belongs to the user of this program.
    pub fn new(stream: UnixStream) -> io::Result<Self> {
        match stream.peer_cred()?.uid() == rustix::process::geteuid().as_raw() {
            true => Ok(Self(stream)),
            false => Err(io::ErrorKind::PermissionDenied.into()),
        }
    }

    /// Sends a request to the supervisor in `folder`. None: there is no supervisor, or its version has no supervisor
    /// socket.
    pub(super) async fn ask<T: DeserializeOwned>(
        folder: &Path,
        instance: &str,
        operation: Operation,
    ) -> io::Result<Option<Answer<T>>> {
        // A service can put a pipe in the place of the folder, and opening that would block.
        let Ok(folder) = File::open(folder.join(".")) else { return Ok(None) };
        let supervisor_socket = match UnixStream::connect(short_path(&folder)).await {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Err(error),
            connected => connected.and_then(Self::new),
        };
        let Ok(supervisor_socket) = supervisor_socket else { return Ok(None) };
        let exchange = async {
            supervisor_socket
                .send(&Request { instance: instance.to_owned(), wish: operation }, None)
                .await?;
            supervisor_socket.receive::<Result<T, String>>().await
        };
        let (value, socket) = timeout(ANSWER_MAX, exchange).await??;
        Ok(Some(Answer { value: value.map_err(io::Error::other)?, socket, supervisor_socket }))
    }

    /// Sends one frame. If the future is dropped, the connection is of no further use.
    pub async fn send(
        &self,
        value: &impl Serialize,
        mut socket: Option<BorrowedFd<'_>>,
    ) -> io::Result<()> {
        let frame = frame::encode(&serde_json::to_vec(value)?);
        let mut rest = &frame[..];
        while !rest.is_empty() {
            let send = || {
                let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
                let mut control = SendAncillaryBuffer::new(&mut space);
                if socket.is_some() {
                    control.push(SendAncillaryMessage::ScmRights(socket.as_slice()));
                }
                Ok(sendmsg(self.0.as_fd(), &[IoSlice::new(rest)], &mut control, os::SEND_FLAGS)?)
            };
            let sent = self.0.async_io(Interest::WRITABLE, send).await?;
            (rest, socket) = (&rest[sent..], None);
        }
        Ok(())
    }

    /// Receives one frame. If the future is dropped, the connection is of no further use.
    pub async fn receive<T: DeserializeOwned>(&self) -> io::Result<(T, Option<OwnedFd>)> {
        let mut prefix = [0; frame::PREFIX_BYTES];
        let socket = self.read_exact(&mut prefix).await?;
        let mut json = vec![0; frame::body_len(prefix, FRAME_BYTES_MAX)?];
        self.read_exact(&mut json).await?;
        Ok((serde_json::from_slice(&json)?, socket))
    }

    /// Fills `bytes` completely. Returns the socket that was passed with the bytes.
    async fn read_exact(&self, bytes: &mut [u8]) -> io::Result<Option<OwnedFd>> {
        let (mut filled, mut socket) = (0, None);
        while filled < bytes.len() {
            let receive = || {
                let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
                let mut control = RecvAncillaryBuffer::new(&mut space);
                let into = &mut [IoSliceMut::new(&mut bytes[filled..])];
                let received = recvmsg(self.0.as_fd(), into, &mut control, os::RECEIVE_FLAGS)?;
                if let Some(RecvAncillaryMessage::ScmRights(mut sockets)) = control.drain().next() {
                    socket = sockets.next();
                }
                Ok(received.bytes)
            };
            match self.0.async_io(Interest::READABLE, receive).await? {
                0 => return Err(io::ErrorKind::UnexpectedEof.into()),
                count => filled += count,
            }
        }
        Ok(socket)
    }
}

// Aliases for compatibility with earlier releases.
#[doc(hidden)]
pub use self::{Operation as Wish, SupervisorSocket as Door};
