//! Clients: computers with the key of an operator that are not boards. This board is their gateway.
//!
//! ```text
//! client                                       board
//!                                              ◀── a random number
//!   `Task::Control`, signed for this board ──▶
//!                                              ◀── Welcome, or Refused
//!   streams with requests of the control API ◀──▶
//!                                              ◀── a heartbeat each second
//! ```
//!
//! The challenge depends on the random number and on the key of the connection (rule `clients-prove-first`). The core
//! authorizes the request again each second, like that of any remote command.

use std::time::Duration;

use hedgerow_core::base::bounded::{List, Text};
use hedgerow_core::base::codec;
use hedgerow_core::base::id::NodeId;
use hedgerow_core::interface::io::{Command, NodeView, Reply, ViewState};
use hedgerow_core::interface::views::BoardState;
use hedgerow_core::trust::record::Name;
use hedgerow_core::trust::remote::{Challenge, RequestError, Task};
use hedgerow_core::trust::ticket::{ADDRESSES_MAX, Address, Credential};
use hedgerow_network::swarm::Swarm;
use hedgerow_network::swarm::client::{Line, Session};
use hedgerow_sys::random_seed;
use serde::{Deserialize, Serialize};
use tokio::io::AsyncWriteExt as _;
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

use super::session::{Failure, authorize, until_unauthorized};
use super::{IncomingRequest, Principal};
use crate::agent::Client;
use crate::remote::{Closed, Stream};

/// The maximum number of boards that a client knows.
pub(crate) const CONTACTS_MAX: usize = 32;
/// Maximum size of a client's signed request, bytes. The hello of a board has the same limit.
const AUTH_BYTES_MAX: usize = hedgerow_core::wire::hello::HELLO_BYTES_MAX;
/// How long a client may take to authenticate.
const AUTH_TIMEOUT: Duration = Duration::from_secs(10);
/// The time in which a client reads its refusal.
const REFUSAL_WAIT: Duration = Duration::from_secs(2);
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);

/// The answer to a client's signed request.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Verdict {
    Refused { code: Text<32>, message: Text<512> },
    Welcome(Box<Welcome>),
}

/// The first message to an authenticated client.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Welcome {
    /// The proof that the board was admitted to the mesh.
    pub(crate) credential: Credential,
    /// Whether the board is in contact with enough other boards.
    pub(crate) is_whole: bool,
    /// This board, and then the other members that a client reaches best.
    pub(crate) boards: List<Contact, CONTACTS_MAX>,
}

/// A board that a client can dial.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
#[cfg_attr(not(feature = "orders"), allow(unreachable_pub, reason = "only `orders` exports it"))]
pub struct Contact {
    /// Its key.
    pub node: NodeId,
    /// Its name.
    pub name: Name,
    /// Its addresses.
    pub addresses: List<Address, ADDRESSES_MAX>,
}

/// One connection of a client.
pub(super) struct ClientConnection {
    /// The key of the connection.
    pub(super) peer: NodeId,
    pub(super) node: Client,
    pub(super) swarm: Swarm,
    /// The credential of this board. None while the board starts.
    pub(super) credential: Option<Credential>,
    /// The channel to the control API, if this board has one.
    pub(super) control: Option<mpsc::Sender<Box<dyn Stream>>>,
}

/// What a client signs on the connection that has the key `peer`.
pub(crate) fn challenge(random: &[u8], peer: &NodeId) -> Challenge {
    blake3::derive_key("hedgerow/client-challenge/1", &[&peer.0, random].concat())
}

impl ClientConnection {
    pub(super) async fn serve(self, line: Line) {
        if let Err(Failure { message, .. }) = self.run_session(line).await {
            tracing::debug!(peer = %self.peer.short(), why = message, "a client has ended");
        }
        self.swarm.disconnect(self.peer);
    }

    async fn run_session(&self, mut line: Line) -> Result<(), Failure> {
        let request = timeout(AUTH_TIMEOUT, self.send_challenge(&mut line)).await;
        let request = request.ok().flatten().ok_or(Closed)?;
        let (welcome, control) = match self.admit(&request).await {
            Ok(admitted) => admitted,
            Err(failure) => {
                let (code, message) = (Text::capped(failure.code), Text::capped(&failure.message));
                let refuse = async {
                    send_verdict(&mut line, &Verdict::Refused { code, message }).await.ok()?;
                    // The client closes first, so that the refusal is not lost.
                    line.receive(0).await.ok()
                };
                let _ = timeout(REFUSAL_WAIT, refuse).await;
                return Err(failure);
            }
        };
        let work = async {
            send_verdict(&mut line, &Verdict::Welcome(Box::new(welcome))).await?;
            let session = line.into_session();
            tokio::select! {
                _ = send_heartbeats(&session) => {}
                _ = forward_streams(&session, control) => {}
                () = control.closed() => {}
            }
            Ok(())
        };
        tokio::select! {
            ended = work => ended,
            failure = until_unauthorized(&self.node, &request) => Err(failure),
        }
    }

    async fn send_challenge(&self, line: &mut Line) -> Option<IncomingRequest> {
        let random = *random_seed();
        line.send(&random).await.ok()?;
        let signed = codec::decode(&line.receive(AUTH_BYTES_MAX).await.ok()?).ok()?;
        let challenge = challenge(&random, &self.peer);
        Some(IncomingRequest { from: self.peer, challenge, by: Principal::Operator(signed) })
    }

    async fn admit(
        &self,
        request: &IncomingRequest,
    ) -> Result<(Welcome, &mpsc::Sender<Box<dyn Stream>>), Failure> {
        if authorize(&self.node, request).await? != Task::Control {
            return Err(Failure::new("refused", RequestError::Replayed));
        }
        let control = self.control.as_ref().filter(|it| !it.is_closed());
        let control = control
            .ok_or_else(|| Failure::new("no-control", "its program does not serve clients"))?;
        let welcome = self.welcome().await;
        let welcome =
            welcome.ok_or_else(|| Failure::new("no-member", "it takes no part in the mesh"))?;
        match self.swarm.admit_client(self.peer) {
            true => Ok((welcome, control)),
            false => Err(Failure::new("busy", "it serves too many clients")),
        }
    }

    async fn welcome(&self) -> Option<Welcome> {
        let Ok(Reply::Status(status)) = self.node.ask(Command::Status).await else { return None };
        if !matches!(status.view, ViewState::Whole | ViewState::Alone | ViewState::Isolated) {
            return None;
        }
        let reachable = self.node.reachable();
        let mut nodes = status.nodes;
        nodes.retain(|it| it.board_state() != BoardState::Left);
        nodes.sort_by_key(|it| {
            (
                !it.me,
                matches!(it.board_state(), BoardState::Down | BoardState::Asleep),
                !reachable.contains(&it.node),
                it.node,
            )
        });
        let contact = |it: &NodeView| Contact {
            node: it.node,
            name: Name::capped(&it.name),
            addresses: List::capped(it.addresses.iter().map(|address| Text::capped(address))),
        };
        Some(Welcome {
            credential: self.credential.clone()?,
            is_whole: status.view == ViewState::Whole,
            boards: List::capped(nodes.iter().map(contact)),
        })
    }
}

async fn send_verdict(line: &mut Line, verdict: &Verdict) -> Result<(), Closed> {
    line.send(&codec::encode(verdict).map_err(|_| Closed)?).await.map_err(|_| Closed)
}

/// Sends heartbeats. A board that loses power closes no connection, and the transport timeouts are too long for a user.
async fn send_heartbeats(session: &Session) -> Option<()> {
    let mut stream = session.open().await?;
    loop {
        stream.write_all(&[0]).await.ok()?;
        sleep(HEARTBEAT_INTERVAL).await;
    }
}

async fn forward_streams(session: &Session, control: &mpsc::Sender<Box<dyn Stream>>) -> Option<()> {
    loop {
        control.send(Box::new(session.accept().await?)).await.ok()?;
    }
}
