//! A client: a computer that has the key of an operator, and is not a board.
//!
//! It runs no agent. Each command connects to one board, its gateway, which serves the control API on that connection. The board's
//! side is in `agent::remote::clients`.
//!
//! [`Profile`] is the folder of a client. [`Gateway`] opens streams, and takes another board when the current one is gone.

mod join;
mod profile;
mod search;

use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures::future::BoxFuture;
use hedgerow_core::base::id::{MeshId, NodeId};
use hedgerow_network::swarm::client::Session;
use hedgerow_sys::tasks::spawn;
use tokio::io::AsyncReadExt as _;
use tokio::runtime::{Builder, Runtime};
use tokio::sync::Mutex;
use tokio::task::JoinHandle;
use tokio::time::timeout;

pub use self::join::{Joined, join};
pub use self::profile::{Profile, RootKey};
pub use crate::agent::remote::clients::Contact;
use crate::orders;
use crate::remote::Stream;
pub use hedgerow_images::Packed;

/// A gateway counts as gone after this time without a heartbeat. It sends one each second.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(6);
/// The time that the close of a connection needs to reach the socket.
const CLOSE_DELAY: Duration = Duration::from_millis(2);

/// The connection from a client to its mesh. It connects when the first stream is opened.
pub struct Gateway {
    home: PathBuf,
    options: ConnectOptions,
    /// Boards that are not gateways for this command.
    avoided: Mutex<Vec<NodeId>>,
    link: Mutex<Option<Link>>,
}

#[doc(hidden)]
pub use self::ConnectOptions as Wishes;

/// How a gateway is chosen.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct ConnectOptions {
    /// Only the board with this name, or with this prefix of its id.
    pub via: Option<String>,
    /// Whether the client never looks for boards on the LAN.
    pub no_mdns: bool,
    /// The route to boards that the client cannot dial.
    pub detour: Option<Arc<dyn Detour>>,
}

/// A route to the TCP port of a board through a federation. The client does not trust it.
pub trait Detour: std::fmt::Debug + Send + Sync {
    /// Opens a stream. The error is for people.
    fn open(&self, mesh: MeshId, board: NodeId) -> BoxFuture<'_, Result<Box<dyn Stream>, String>>;
}

/// The connection to one board.
struct Link {
    board: Contact,
    session: Arc<Session>,
    /// Ends when the board is silent.
    watch: JoinHandle<()>,
}

/// Why a client has no gateway.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The folder of the client cannot be used.
    #[error(transparent)]
    Folder(#[from] orders::Error),
    /// The boards do not accept the operator.
    #[error("{board} refuses this client: {why}")]
    Refused {
        /// The name of the first board that has said so.
        board: String,
        /// Its reason.
        why: String,
    },
    /// No board serves the client. Each one has a line in `tried`.
    #[error("no board of the mesh {mesh} serves this client:{tried}")]
    Unreachable {
        /// The name of the mesh.
        mesh: String,
        /// The boards, and what happened.
        tried: String,
    },
    /// The client knows no such board.
    #[error("this client knows no board `{0}`: run `hedgerow nodes` without --via")]
    UnknownBoard(String),
}

impl Gateway {
    /// For the client in this folder.
    pub fn new(home: PathBuf, options: ConnectOptions) -> Self {
        Self { home, options, avoided: Mutex::default(), link: Mutex::new(None) }
    }

    /// Opens a stream to the control API of the gateway.
    ///
    /// # Errors
    /// No board serves this client.
    pub async fn open(&self) -> Result<Box<dyn Stream>, Error> {
        let (_, session) = self.link().await?;
        match session.open().await {
            Some(stream) => Ok(Box::new(stream)),
            // The session has just ended. The caller gets a closed stream, as if it had ended a moment later.
            None => Ok(Box::new(tokio::io::duplex(1).0)),
        }
    }

    /// The board that serves this client.
    ///
    /// # Errors
    /// No board does.
    pub async fn board(&self) -> Result<Contact, Error> {
        self.link().await.map(|(board, _)| board)
    }

    /// Takes none of these boards as the gateway, until the next call.
    pub async fn avoid(&self, boards: &[NodeId]) {
        self.link.lock().await.take_if(|link| boards.contains(&link.board.node));
        *self.avoided.lock().await = boards.to_vec();
    }

    /// Never takes this board as the gateway again, because it is revoked.
    ///
    /// # Errors
    /// The folder cannot be written.
    pub fn shun(&self, board: NodeId) -> Result<(), Error> {
        Ok(Profile::read(&self.home)?.shun(board)?)
    }

    /// The folder of the client.
    pub fn home(&self) -> &Path {
        &self.home
    }

    /// The gateway and its session. Connects if there is none, or if the last one is gone.
    async fn link(&self) -> Result<(Contact, Arc<Session>), Error> {
        let mut cached = self.link.lock().await;
        cached.take_if(|link| link.session.is_closed() || link.watch.is_finished());

        let link = match &mut *cached {
            Some(link) => link,
            None => {
                let avoided = self.avoided.lock().await.clone();
                let connect =
                    runtime()?.spawn(connect(self.home.clone(), self.options.clone(), avoided));
                cached.insert(connect.await.map_err(failed)??)
            }
        };
        Ok((link.board.clone(), link.session.clone()))
    }
}

async fn connect(
    home: PathBuf,
    options: ConnectOptions,
    avoided: Vec<NodeId>,
) -> Result<Link, Error> {
    let mut profile = Profile::read(&home)?;
    let found = match search::search(&profile, &profile.operator()?, &options, &avoided).await {
        // A new ticket needs a board, so the advice names the alternative that needs only the root key.
        Err(Error::Refused { board, why }) if profile.root_key() == RootKey::Valid => {
            let key = home.join("operator.key");
            let why = format!("{why}. Or remove {}: the root key makes a new one", key.display());
            return Err(Error::Refused { board, why });
        }
        found => found?,
    };

    // A board that only this command has chosen does not become the first choice of later ones.
    let is_preferred = options.via.is_none() && avoided.is_empty();
    let before = profile.clone();
    let board = profile.learn(&found.board, &found.welcome, is_preferred);
    if profile != before {
        // The command works even if this write fails, and the next command tries again.
        let _ = profile.write();
    }

    let session = Arc::new(found.line.into_session());
    Ok(Link { board, watch: spawn(watch(session.clone())), session })
}

/// Closes the session when the heartbeats of the gateway stop.
async fn watch(session: Arc<Session>) {
    if let Ok(Some(mut heartbeats)) = timeout(SILENCE_TIMEOUT, session.accept()).await {
        while let Ok(Ok(1..)) = timeout(SILENCE_TIMEOUT, heartbeats.read(&mut [0; 64])).await {}
    }
    session.close();
}

/// Connections have a dedicated thread. So they keep running while a command waits for its user or for a pager.
fn runtime() -> Result<&'static Runtime, Error> {
    static RUNTIME: OnceLock<std::io::Result<Runtime>> = OnceLock::new();
    let build = || Builder::new_multi_thread().worker_threads(1).enable_all().build();
    RUNTIME.get_or_init(build).as_ref().map_err(failed)
}

fn failed(error: impl std::fmt::Display) -> Error {
    orders::Error::Failed(format!("the network of this client does not start: {error}")).into()
}

impl Drop for Link {
    fn drop(&mut self) {
        self.session.close();
    }
}

impl Drop for Gateway {
    /// Without an explicit close, the board keeps a QUIC connection until its timeout.
    fn drop(&mut self) {
        if self.link.get_mut().take().is_some() {
            std::thread::sleep(CLOSE_DELAY);
        }
    }
}

impl std::fmt::Debug for Gateway {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Gateway").field("home", &self.home).finish_non_exhaustive()
    }
}
