//! The target of [remote commands](crate::remote): it authorizes each request, and executes its task.

#[cfg(feature = "containers")]
mod blobs;
pub(crate) mod clients;
#[cfg(feature = "net")]
mod describe;
#[cfg(feature = "containers")]
mod edits;
#[cfg(feature = "control")]
pub(crate) mod gateway;
#[cfg(feature = "containers")]
mod imports;
#[cfg(feature = "containers")]
mod inside;
#[cfg(feature = "net")]
#[doc(hidden)]
pub mod logs;
#[cfg(feature = "containers")]
mod quiesce;
#[cfg(feature = "containers")]
mod reset;
#[cfg(feature = "net")]
mod restart;
#[cfg(feature = "net")]
mod revisions;
#[cfg(feature = "net")]
mod service;
mod session;
#[cfg(feature = "net")]
mod states;
#[cfg(feature = "containers")]
mod stop;
mod tasks;

use hedgerow_core::base::id::NodeId;
use hedgerow_core::base::machine::Time;
use hedgerow_core::node::Node;
pub use hedgerow_core::trust::remote::Access;
use hedgerow_core::trust::remote::{Challenge, ServiceTask, SignedRequest, Task, Verb};
use hedgerow_network::swarm::client::Line;
use hedgerow_network::swarm::{BulkError, Swarm};
use hedgerow_sys::clock;
use hedgerow_sys::tasks::{SpawnTask as _, spawn};
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinSet;
use tracing::Level;

#[cfg(feature = "net")]
pub use self::logs::log_files;
#[cfg(feature = "net")]
#[doc(hidden)]
pub use self::restart::Restart;
use self::session::Failure;
use super::Client;
use super::observe::{Kind, Observer};
use crate::agent::error::Gone;
use crate::remote::{CHUNK_BYTES_MAX, Channel, Stream};
#[cfg(feature = "containers")]
pub use crate::runtime::inside::{CopyDetails, DataEntry, DataListing, ExecDetails};

/// The state of remote commands in the driver. Dropping it ends all sessions.
pub(crate) struct Remote {
    pub(super) calls: mpsc::Receiver<Call>,
    client: Client,
    access: Access,
    sessions: JoinSet<()>,
    /// The channel to the control API, if this board has one.
    control: Option<mpsc::Sender<Box<dyn Stream>>>,
    /// One for each connection of a client, so the swarm limits them.
    clients: JoinSet<()>,
    /// Whether this is the second node of a gateway, which reports its status and does nothing else for an operator.
    is_gateway: bool,
    #[cfg(feature = "control")]
    gateway_server: Option<gateway::Server>,
}

/// The work that needs the driver.
pub(super) enum Call {
    Allow(Access),
    #[cfg_attr(not(feature = "control"), expect(dead_code, reason = "there is no control API"))]
    ServeClients(mpsc::Sender<Box<dyn Stream>>),
    Open(NodeId, oneshot::Sender<Result<Box<dyn Stream>, OpenError>>),
    Authorize(Box<IncomingRequest>, oneshot::Sender<Result<Task, Failure>>),
    #[cfg(feature = "control")]
    Gateway(gateway::Call),
}

/// Why no stream to a board could be opened.
#[derive(Debug, thiserror::Error)]
pub(crate) enum OpenError {
    #[error("the board is busy, or runs a release before 0.3.0")]
    Refused,
    #[error("no connection: the board is off, has no network, or has left the mesh")]
    NotConnected,
    #[error(transparent)]
    Network(BulkError),
    #[error(transparent)]
    Gone(#[from] Gone),
}

/// A request as it has arrived.
#[derive(Clone)]
pub(super) struct IncomingRequest {
    from: NodeId,
    challenge: Challenge,
    by: Principal,
}

/// The identity in whose name a request is made.
#[derive(Clone)]
enum Principal {
    Operator(Box<SignedRequest>),
    Member(ServiceTask),
}

impl Client {
    /// Chooses the remote commands that this board accepts. A node starts with [`Access::Off`].
    pub async fn allow_remote(&self, access: Access) {
        // A node that has stopped accepts nothing.
        let _ = self.remote.send(Call::Allow(access)).await;
    }

    /// Opens a stream for one remote command. Wrap the stream in a [`Channel`].
    ///
    /// # Errors
    /// Why the board cannot be reached. The text is for users.
    pub async fn open_remote(&self, target: NodeId) -> Result<Box<dyn Stream>, String> {
        self.open_stream(target).await.map_err(|error| error.to_string())
    }

    /// As [`Client::open_remote`], with a typed error.
    pub(crate) async fn open_stream(&self, target: NodeId) -> Result<Box<dyn Stream>, OpenError> {
        self.call(|answer| Call::Open(target, answer)).await?
    }

    /// Sends the streams of clients to `control` from now on. Each client has proven the key of an operator.
    #[cfg(feature = "control")]
    pub(crate) async fn serve_clients(&self, control: mpsc::Sender<Box<dyn Stream>>) {
        // A node that has stopped has no clients.
        let _ = self.remote.send(Call::ServeClients(control)).await;
    }

    async fn call<T>(&self, call: impl FnOnce(oneshot::Sender<T>) -> Call) -> Result<T, Gone> {
        let (answer, answered) = oneshot::channel();
        self.remote.send(call(answer)).await.map_err(|_| Gone)?;
        answered.await.map_err(|_| Gone)
    }
}

impl Remote {
    pub(super) fn new(calls: mpsc::Receiver<Call>, client: Client, is_gateway: bool) -> Self {
        let (sessions, clients) = (JoinSet::new(), JoinSet::new());
        Self {
            calls,
            client,
            access: Access::Off,
            sessions,
            control: None,
            clients,
            is_gateway,
            #[cfg(feature = "control")]
            gateway_server: None,
        }
    }

    /// Serves a non-member that says that it is a client.
    pub(super) fn serve_client(&mut self, peer: NodeId, line: Line, node: &Node, swarm: &Swarm) {
        while self.clients.try_join_next().is_some() {}
        let connection = clients::ClientConnection {
            peer,
            node: self.client.clone(),
            swarm: swarm.clone(),
            credential: node.members().get(&node.id()).map(|me| me.credential.clone()),
            control: self.control.clone(),
        };
        self.clients.spawn_boxed(connection.serve(line));
    }

    /// Serves a stream that a member has opened.
    pub(super) fn serve(&mut self, from: NodeId, stream: impl Stream) {
        while self.sessions.try_join_next().is_some() {}
        if self.sessions.len() < SESSIONS_MAX {
            self.sessions.spawn_boxed(session::serve(
                self.client.clone(),
                from,
                Channel::new(stream),
            ));
        }
    }

    /// Answers a call. The caller may have gone away.
    pub(super) fn on_call(&mut self, call: Call, node: &Node, swarm: &Swarm, observer: &Observer) {
        match call {
            Call::Allow(access) => self.access = access,
            #[cfg(feature = "control")]
            Call::Gateway(call) => call.answer(&mut self.gateway_server, node, swarm),
            Call::ServeClients(control) => self.control = Some(control),
            Call::Open(target, answer) if target == node.id() => {
                let (near, far) = tokio::io::duplex(CHUNK_BYTES_MAX);
                self.serve(target, far);
                let _ = answer.send(Ok(Box::new(near)));
            }
            Call::Open(target, answer) => {
                let swarm = swarm.clone();
                spawn(async move { drop(answer.send(open(&swarm, target).await)) });
            }
            Call::Authorize(request, answer) => {
                let verdict =
                    self.authorize(&request, node).inspect_err(|Failure { message, .. }| {
                        let text = format!(
                            "refused a remote command from {}: {message}",
                            node.name_of(&request.from)
                        );
                        // A standby may ask for revisions just before it learns that it is replaced.
                        let is_routine = matches!(&request.by, Principal::Member(it) if it.verb == Verb::GetRevisions);
                        let level = if is_routine { Level::DEBUG } else { Level::WARN };
                        observer.log_rate_limited(level, Kind::Remote, request.from, &text);
                    });
                let _ = answer.send(verdict);
            }
        }
    }

    fn authorize(&self, request: &IncomingRequest, node: &Node) -> Result<Task, Failure> {
        let task = match &request.by {
            Principal::Operator(signed) => {
                node.judge_remote(Time(clock::now_ns()), signed, &request.challenge)
            }
            // The owner of the data folder gets only what that folder holds.
            Principal::Member(task)
                if request.from == node.id() && task.verb == Verb::GetRevisions =>
            {
                Ok(Task::Service(task.clone()))
            }
            Principal::Member(task) => {
                node.judge_member(request.from, task).map(|()| Task::Service(task.clone()))
            }
        };
        let task = task.map_err(|why| Failure::new("refused", why))?;
        if self.is_gateway && !matches!(task, Task::Status | Task::Control) {
            return Err(Failure::new("refused", "a federation gives no orders to its gateways"));
        }
        if carries_data(&task)
            && node.members().get(&node.id()).is_some_and(|me| me.record.board.is_witness())
        {
            // After the code `refused`, a client would not try the other boards.
            return Err(Failure::new("witness", "a witness serves no clients, and takes no data"));
        }
        // Boards need this task for orders. For an operator, it would be a way around the setting to read a state.
        let reads_state = matches!((&request.by, &task), (Principal::Operator(_), Task::Service(it)) if it.verb == Verb::GetUpload);
        match self.access.allows(&task) && !(reads_state && self.access == Access::Off) {
            true => Ok(task),
            false => {
                Err(Failure::new("remote-off", "the board's setting `remote` forbids this command"))
            }
        }
    }
}

/// Whether a task shows files or secrets to the board. The entry board of a client derives the keys of its secrets.
fn carries_data(task: &Task) -> bool {
    match task {
        Task::Service(it) => {
            matches!(it.verb, Verb::PutFiles | Verb::PutRevision | Verb::PutState | Verb::PutPart)
        }
        task => *task == Task::Control,
    }
}

async fn open(swarm: &Swarm, target: NodeId) -> Result<Box<dyn Stream>, OpenError> {
    match swarm.open_remote(target).await {
        Ok(stream) => Ok(Box::new(stream.for_tokio())),
        Err(BulkError::Refused(_)) => Err(OpenError::Refused),
        Err(BulkError::NotConnected) => Err(OpenError::NotConnected),
        Err(error) => Err(OpenError::Network(error)),
    }
}

/// Maximum number of concurrent commands from all members. The swarm limits the commands of each member.
const SESSIONS_MAX: usize = 48;
