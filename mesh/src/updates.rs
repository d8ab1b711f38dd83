//! Signed updates: the driver of an [`Updater`](hedgerow_updates::Updater), which holds the rules.
//!
//! ```text
//! streams (neighbours) ─┐                  ┌─▶ streams
//! Handle (commands) ────┼─▶ worker thread ─┼─▶ tasks: one thread for each step of an installation
//! node (members) ───────┘                  └─▶ services that run everywhere
//! ```
//!
//! The thread sleeps, and makes no file, until the mesh has its first update.

pub(crate) mod application;
pub mod launcher;
mod removal;
#[cfg(feature = "orders")]
mod service_steps;
mod services;
mod snapshot;
mod streams;
mod tasks;
mod worker;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, mpsc as sync};

use hedgerow_core::base::id::{Keypair, NodeId};
use hedgerow_core::node::Node;
use hedgerow_network::swarm::{BulkStream, Swarm};
use hedgerow_sys::tasks::spawn;
use hedgerow_sys::threads::SpawnThread as _;
use hedgerow_updates::federation::Inventory;
use hedgerow_updates::{Id, Status};
use serde::{Deserialize, Serialize};
use tokio::sync::{Notify, OwnedSemaphorePermit, mpsc, oneshot};

use self::snapshot::MeshSnapshot;
use crate::board::home::HomeLock;
pub use crate::notes::sign_note;
use crate::runtime::Workloads;
use crate::runtime::everywhere::Everywhere;

/// The folder of the updater in the data folder.
pub const FOLDER: &str = crate::board::home::UPDATES;
/// Events that wait for the thread. Each stream adds one at most.
const EVENTS_MAX: usize = 256;

/// A request to the updater. The answer is its [`Status`].
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Request {
    /// Changes nothing.
    Status,
    /// Sends a note (a signed control message) from [`sign_note`] to all boards.
    Note(Vec<u8>),
    /// Imports a repository, and spreads it.
    Import {
        /// The metadata by file name.
        files: BTreeMap<String, String>,
        /// For each content: a file of this board, and where in the file the content begins.
        contents: BTreeMap<Id, (PathBuf, u64)>,
    },
}

/// Why the updater does not execute a request.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Refusal {
    #[error(transparent)]
    Updater(#[from] hedgerow_updates::Error),
    #[error(
        "this board takes no updates: {error}. Repair or remove {folder}, and restart the board"
    )]
    Broken { error: Arc<hedgerow_updates::Error>, folder: PathBuf },
    #[error("the updater is busy or has stopped: try again")]
    Busy,
}

enum Event {
    Message(NodeId, Vec<u8>, OwnedSemaphorePermit),
    Request(Request, oneshot::Sender<Result<Status, Refusal>>),
    Done(String, Result<(), tasks::StepError>),
    #[cfg_attr(not(feature = "control"), expect(dead_code, reason = "there is no federation"))]
    Gateway(GatewayCall, oneshot::Sender<Inventory>),
    Stop,
}

/// What a gateway tells the updater of its second node.
#[derive(Debug)]
pub(crate) struct GatewayCall {
    /// The report about its cluster.
    pub(crate) cluster_report: Option<String>,
    /// Whether the gateway stores the releases of the federation.
    pub(crate) stores_releases: bool,
}

/// The handle for the updater of a node.
#[derive(Clone, Debug)]
pub struct Handle {
    events: sync::SyncSender<Event>,
    restart: Arc<Notify>,
    pub(super) everywhere: Everywhere,
}

impl Handle {
    /// Executes a request.
    ///
    /// # Errors
    /// Why it was refused. The text is for users.
    pub async fn ask(&self, request: Request) -> Result<Status, String> {
        self.request(request).await.map_err(|why| why.to_string())
    }

    /// As [`Handle::ask`], with a typed error.
    pub(crate) async fn request(&self, request: Request) -> Result<Status, Refusal> {
        let (reply, answer) = oneshot::channel();
        // If the queue is full, the request is dropped together with its reply channel.
        let _ = self.events.try_send(Event::Request(request, reply));
        answer.await.unwrap_or(Err(Refusal::Busy))
    }

    /// None: the updater is busy or broken.
    #[cfg(feature = "control")]
    pub(crate) async fn exchange(&self, call: GatewayCall) -> Option<Inventory> {
        let (reply, answer) = oneshot::channel();
        self.events.try_send(Event::Gateway(call, reply)).ok()?;
        answer.await.ok()
    }

    /// Waits until another version of the program shall take the place of this process.
    pub async fn wants_restart(&self) {
        self.restart.notified().await;
    }
}

/// The program of a board that installs releases. Any other board only passes them on.
#[derive(Clone, Debug)]
pub(super) struct Program {
    pub(super) installed: PathBuf,
    /// None for the program `hedgerow`.
    pub(super) application: Option<Arc<application::Application>>,
}

/// The driver's end. Dropping it ends the thread.
pub(crate) struct Updates {
    pub(super) handle: Handle,
    snapshot_requests: mpsc::Receiver<oneshot::Sender<MeshSnapshot>>,
    #[cfg(feature = "orders")]
    board: Arc<worker::Board>,
}

/// Something that the driver must do.
pub(super) enum Call {
    /// Send a snapshot of the mesh to the thread.
    Snapshot(oneshot::Sender<MeshSnapshot>),
    /// A service that runs everywhere has other ports.
    Moved,
}

impl Updates {
    pub(super) fn start(
        (home, lock): (&Path, &Arc<HomeLock>),
        identity: Keypair,
        (program, is_gateway): (Option<Program>, bool),
        workloads: &Workloads,
    ) -> std::io::Result<Self> {
        let (lock, everywhere) = (Arc::downgrade(lock), workloads.everywhere.clone());
        let (events, inbox) = sync::sync_channel(EVENTS_MAX);
        let (request_snapshot, snapshot_requests) = mpsc::channel(1);
        let handle = Handle { events, restart: Arc::default(), everywhere };
        let (home, runtime) = (std::path::absolute(home)?, tokio::runtime::Handle::current());
        let board = Arc::new(worker::Board {
            home,
            identity,
            program,
            is_gateway,
            handle: handle.clone(),
            request_snapshot,
            runtime,
            #[cfg(feature = "orders")]
            agent: std::sync::OnceLock::new(),
        });
        let updates = Self {
            handle,
            snapshot_requests,
            #[cfg(feature = "orders")]
            board: board.clone(),
        };
        std::thread::Builder::new()
            .name("hedgerow-update".to_owned())
            .spawn_boxed(move || worker::run(&board, &inbox, &lock))?;
        Ok(updates)
    }

    /// Sets the client through which releases of services become orders. Call this before the driver runs.
    #[cfg(feature = "orders")]
    pub(super) fn give_orders_to(&self, agent: Arc<dyn crate::orders::Board>) {
        self.board.agent.get_or_init(|| agent);
    }

    pub(super) async fn call(&mut self) -> Option<Call> {
        tokio::select! {
            Some(request_snapshot) = self.snapshot_requests.recv() => Some(Call::Snapshot(request_snapshot)),
            true = self.handle.everywhere.changed() => Some(Call::Moved),
            else => None,
        }
    }

    pub(super) fn on_stream(&self, peer: NodeId, stream: BulkStream) {
        spawn(streams::receive(peer, stream, self.handle.events.clone()));
    }
}

impl Call {
    /// Returns whether the published ports may have changed.
    pub(super) fn answer(self, node: &Node, swarm: &Swarm) -> bool {
        let Self::Snapshot(reply) = self else { return true };
        // An error means that the thread has ended.
        let _ = reply.send(MeshSnapshot::of(node, swarm));
        false
    }
}

impl Drop for Updates {
    fn drop(&mut self) {
        // If the queue is full, the thread is awake, and ends at its next check.
        let _ = self.handle.events.try_send(Event::Stop);
        self.handle.everywhere.detach();
    }
}
