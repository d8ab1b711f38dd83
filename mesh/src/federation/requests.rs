//! Streams from a member of the federation into a cluster: both the side that asks and the gateway that answers.

use std::sync::Arc;
use std::time::Duration;

use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _, TryFutureExt as _};
use hedgerow_core::base::id::{MeshId, NodeId};
use hedgerow_core::interface::io::{Command, Reply, ReplyError};
use hedgerow_core::interface::views::BoardState;
use hedgerow_sys::tasks::spawn;
use serde::{Deserialize, Serialize};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

use super::{GatewayView, Shared, backups};
use crate::agent::remote::gateway::Server;
use crate::remote::pipe::failed;
use crate::remote::{CHUNK_BYTES_MAX, Channel, Stream};

/// The next gateway is asked after this long. The first one may have died a moment ago.
const NEXT_GATEWAY_DELAY: Duration = Duration::from_millis(1500);
/// The maximum number of gateways of one cluster that are asked.
const GATEWAYS_MAX: usize = 8;
/// The time for a connection from a gateway to a board of its cluster.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// The pause between two connections. A board limits the handshakes from each address, and the gateway's own board needs
/// some.
const CONNECT_PAUSE: Duration = Duration::from_millis(50);

/// What a member asks of a gateway.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum GatewayRequest {
    /// A stream to the TCP port of this board. That board treats the sender as a non-member (rule `federations-only-carry`).
    Board(NodeId),
    /// A stream to the backups that the gateway keeps for the cluster of the member.
    Backups,
}

/// Why no gateway of a cluster has accepted a request.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SendError {
    #[error("this cluster has no gateway in the federation")]
    NoGateway,
    #[error("no gateway of {0} is up")]
    AllDown(String),
    #[error("{}", .0.iter().map(ToString::to_string).collect::<Vec<_>>().join("; "))]
    AllFailed(Vec<GatewayError>),
}

#[derive(Debug, thiserror::Error)]
#[error("{gateway}: {error}")]
pub(crate) struct GatewayError {
    gateway: String,
    error: ReplyError,
}

/// Why this gateway refuses a request. The sender shows the message after the gateway's name.
#[derive(Debug, thiserror::Error)]
enum ServeError {
    #[error("it does not know this request: update its program")]
    UnknownRequest,
    #[error("it has not heard of your cluster yet")]
    UnknownCluster,
    #[error("its cluster has no such board")]
    UnknownBoard,
    #[error("its board does not answer")]
    NoAnswer,
    #[error("it cannot connect to {0} over TCP")]
    Connect(String),
    #[error("it stops")]
    Stopping,
    #[error(transparent)]
    Backups(#[from] backups::OpenError),
}

impl Shared {
    /// Sends the request to a gateway of this cluster.
    pub(crate) async fn send(
        &self,
        mesh: MeshId,
        request: GatewayRequest,
    ) -> Result<Box<dyn Stream>, SendError> {
        let clusters = self.clusters();
        let cluster = clusters.iter().find(|it| it.mesh == mesh);
        let cluster = cluster.ok_or(SendError::NoGateway)?;
        let mut gateways: Vec<_> = cluster.gateways.iter().filter(|it| it.is_up).collect();
        gateways.truncate(GATEWAYS_MAX);
        gateways.reverse();
        let (mut running, mut failures) = (FuturesUnordered::new(), Vec::new());
        loop {
            running.extend(gateways.pop().map(|it| self.ask(it, request)));
            // Backup requests are not sent in parallel: two gateways may keep backups, and the same one must get them
            // each time.
            let races = request != GatewayRequest::Backups && !gateways.is_empty();
            tokio::select! {
                asked = running.next() => match asked {
                    Some(Ok(channel)) => return Ok(as_stream(channel)),
                    Some(Err(miss)) => failures.push(miss),
                    None if failures.is_empty() => return Err(SendError::AllDown(cluster.name.clone())),
                    None => return Err(SendError::AllFailed(failures)),
                },
                () = sleep(NEXT_GATEWAY_DELAY), if races => {}
            }
        }
    }

    async fn ask(
        &self,
        gateway: &GatewayView,
        request: GatewayRequest,
    ) -> Result<Channel, GatewayError> {
        let asked = async {
            let channel = Channel::new(self.node.open_stream(gateway.node).await.map_err(failed)?);
            channel
                .send_gateway_request(&serde_json::json!(request).to_string())
                .await
                .map(|()| channel)
        };
        asked.await.map_err(|error| GatewayError { gateway: gateway.name.clone(), error })
    }

    async fn serve(&self, from: NodeId, request: &str) -> Result<Box<dyn Stream>, ServeError> {
        match serde_json::from_slice(request.as_bytes()).map_err(|_| ServeError::UnknownRequest)? {
            GatewayRequest::Board(board) => Ok(Box::new(self.connect(board).await?)),
            GatewayRequest::Backups => {
                let clusters = self.clusters();
                let own = clusters.iter().find(|it| it.gateways.iter().any(|it| it.node == from));
                Ok(self.backup_server.open(own.ok_or(ServeError::UnknownCluster)?).await?)
            }
        }
    }

    async fn connect(&self, board: NodeId) -> Result<TcpStream, ServeError> {
        {
            let _guard = self.connect_lock.lock().await;
            sleep(CONNECT_PAUSE).await;
        }
        let Ok(Reply::Nodes(nodes)) = self.board.ask(Command::Nodes).await else {
            return Err(ServeError::NoAnswer);
        };
        let member =
            nodes.into_iter().find(|it| it.node == board && it.board_state() != BoardState::Left);
        let member = member.ok_or(ServeError::UnknownBoard)?;
        let addresses = match member.me {
            true => self.board.board_info().await.map(|it| it.listening).unwrap_or_default(),
            false => member.addresses,
        };
        let mut tries: FuturesUnordered<_> =
            addresses.iter().filter_map(|it| tcp_in(it)).map(TcpStream::connect).collect();
        let first = async {
            while let Some(tried) = tries.next().await {
                if let Ok(stream) = tried.and_then(|it| it.set_nodelay(true).map(|()| it)) {
                    return Some(stream);
                }
            }
            None
        };
        let stream = timeout(CONNECT_TIMEOUT, first).await.ok().flatten();
        stream.ok_or(ServeError::Connect(member.name))
    }
}

/// The second node holds the server, so the server must not keep the gateway alive.
pub(super) fn server(shared: &Arc<Shared>) -> Server {
    let shared = Arc::downgrade(shared);
    Arc::new(move |from, request| {
        let shared = shared.upgrade();
        let served = async move { shared.ok_or(ServeError::Stopping)?.serve(from, &request).await };
        served.map_err(failed).boxed()
    })
}

fn as_stream(channel: Channel) -> Box<dyn Stream> {
    let (near, far) = tokio::io::duplex(4 * CHUNK_BYTES_MAX);
    spawn(async move { channel.splice(far).await });
    Box::new(near)
}

/// The host and the port of a multiaddr for TCP.
fn tcp_in(address: &str) -> Option<(String, u16)> {
    match address.split('/').collect::<Vec<_>>()[..] {
        ["", "ip4" | "ip6" | "dns" | "dns4" | "dns6", host, "tcp", port] => {
            Some((host.to_owned(), port.parse().ok()?))
        }
        _ => None,
    }
}
