//! What a [gateway](crate::federation) needs from the drivers of its two nodes.

use std::sync::Arc;

use futures::future::BoxFuture;
use hedgerow_core::base::id::{NodeId, PublicKey};
use hedgerow_core::interface::io::ReplyError;
use hedgerow_core::node::Node;
use hedgerow_core::trust::remote::Task;
use hedgerow_core::trust::ticket::Credential;
use hedgerow_network::swarm::Swarm;
use tokio::sync::oneshot;

use super::session::Failure;
use crate::agent::Client;
use crate::remote::{Channel, Closed, Stream};

/// Accepts the request of a federation member. Returns the stream to connect that member to.
pub(crate) type Server = Arc<
    dyn Fn(NodeId, String) -> BoxFuture<'static, Result<Box<dyn Stream>, ReplyError>> + Send + Sync,
>;

/// The identity and addresses of a board, which only its driver knows.
#[derive(Debug)]
pub(crate) struct BoardInfo {
    pub(crate) root: PublicKey,
    pub(crate) credential: Credential,
    /// The addresses on which it listens, which may differ from those that it announces.
    pub(crate) listening: Vec<String>,
}

pub(in crate::agent) enum Call {
    Serve(Server),
    Server(oneshot::Sender<Option<Server>>),
    BoardInfo(oneshot::Sender<Option<BoardInfo>>),
}

impl Call {
    /// The caller may have gone away.
    pub(super) fn answer(self, server: &mut Option<Server>, node: &Node, swarm: &Swarm) {
        match self {
            Self::Serve(new) => *server = Some(new),
            Self::Server(answer) => drop(answer.send(server.clone())),
            Self::BoardInfo(answer) => {
                let board_info = node.members().get(&node.id()).map(|me| BoardInfo {
                    root: node.root(),
                    credential: me.credential.clone(),
                    listening: swarm.listen_addresses(),
                });
                drop(answer.send(board_info));
            }
        }
    }
}

impl Client {
    /// The data folder of the node.
    pub(crate) fn home(&self) -> &std::path::Path {
        &self.home
    }

    /// Passes the requests of federation members to `server` from now on.
    pub(crate) async fn serve_gateway_requests(&self, server: Server) {
        // A node that has stopped gets no requests.
        let _ = self.remote.send(super::Call::Gateway(Call::Serve(server))).await;
    }

    /// None: the node starts, or has stopped.
    pub(crate) async fn board_info(&self) -> Option<BoardInfo> {
        self.call(|answer| super::Call::Gateway(Call::BoardInfo(answer))).await.ok()?
    }
}

pub(super) async fn run(
    client: &Client,
    from: NodeId,
    request: &str,
    channel: &Channel,
) -> Result<u8, Failure> {
    let server = client.call(|answer| super::Call::Gateway(Call::Server(answer))).await;
    let server =
        server.map_err(|_| Closed)?.ok_or(Failure::new("refused", "it is not a gateway"))?;
    let stream =
        server(from, request.to_owned()).await.map_err(|why| Failure::new("failed", why))?;
    channel.offer_window(&Task::Control);
    channel.accept_gateway_request().await?;
    channel.splice(stream).await;
    Ok(0)
}
