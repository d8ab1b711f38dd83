//! A handle to a running node.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::{Arc, Weak};

use hedgerow_core::base::id::NodeId;
use hedgerow_core::interface::io::{Command, Reply};
use hedgerow_core::interface::reason::Reason;
use hedgerow_core::words::{Explain as _, Terms};
use hedgerow_network::publish;
use hedgerow_sys::tasks::SpawnTask as _;
use tokio::sync::{Notify, mpsc, oneshot, watch};
use tokio::task::JoinHandle;

use super::application::Application;
use super::driver::Request;
use super::observe::{Events, Stamped, Watcher};
use crate::agent::error::Gone;
use crate::board::health::Health;
use crate::board::home::HomeLock;

/// A handle to a running node that can be cloned and shared.
#[derive(Clone, Debug)]
pub struct Client {
    pub(super) id: NodeId,
    pub(super) requests: mpsc::Sender<Request>,
    pub(super) remote: mpsc::Sender<super::remote::Call>,
    pub(super) terms: &'static Terms,
    pub(super) watcher: Watcher,
    #[cfg_attr(not(feature = "net"), expect(dead_code, reason = "there are none"))]
    pub(super) services: super::services::Handle,
    pub(super) stop: Arc<Notify>,
    /// The data folder of the node.
    pub(super) home: Arc<Path>,
    pub(super) health: Health,
    /// The published ports on which this board does not answer.
    #[cfg_attr(not(feature = "net"), expect(dead_code, reason = "only services report them"))]
    pub(super) published: publish::Faults,
    pub(super) tunnels: Arc<publish::Tunnels>,
    pub(crate) application: Arc<Application>,
    pub(super) lock: Weak<HomeLock>,
    pub(super) runtime: tokio::runtime::Handle,
}

impl Client {
    /// Reads files for an answer that must also come while a disk stalls. None: the disk does not answer.
    pub(super) async fn read_disk<T: Send + 'static>(
        &self,
        read: impl FnOnce(&Self) -> T + Send + 'static,
    ) -> Option<T> {
        let this = self.clone();
        self.health.read(move || read(&this)).await
    }

    /// Sends a command and waits for the reply.
    ///
    /// # Errors
    /// The node has stopped.
    pub async fn ask(&self, command: Command) -> Result<Reply, Gone> {
        Ok(self.in_words(self.ask_for_codes(command).await?))
    }

    /// A copy of this handle. `terms` selects the wording of the advice in its replies.
    pub(crate) fn in_terms(self, terms: &'static Terms) -> Self {
        Self { terms, ..self }
    }

    pub(super) fn in_words(&self, reply: Reply<Reason>) -> Reply {
        reply.map(&|reason| reason.in_terms(self.terms).to_string())
    }

    pub(super) async fn ask_for_codes(&self, command: Command) -> Result<Reply<Reason>, Gone> {
        let (answer, reply) = oneshot::channel();
        self.requests.send((command, answer)).await.map_err(|_| Gone)?;
        reply.await.map_err(|_| Gone)
    }

    /// The services whose copies from or to this board fail repeatedly, and why.
    pub fn failing_copies(&self) -> BTreeMap<String, String> {
        self.watcher.failing_copies()
    }

    /// Prepares a restart of the node that leaves its services where they are. A master hands its role over, and a voter
    /// waits while the master needs it because another voter has just restarted. That takes a little more than one lease at
    /// most, and up to 8 s more if the only vote of two boards moves.
    pub async fn prepare_restart(&self) {
        // An error means that the node has no role.
        let _ = self.ask(Command::Withdraw { move_within: None }).await;
    }

    /// Stops the node: what was sent is flushed, peers see the connection close. Returns when it has stopped.
    pub(crate) async fn stop(&self) {
        self.stop.notify_one();
        #[cfg(feature = "net")]
        self.save_telemetry().await;
        self.stopped().await;
    }

    /// Waits until the node has stopped.
    pub(crate) async fn stopped(&self) {
        self.requests.closed().await;
    }

    /// Runs a task that ends with the node.
    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) -> JoinHandle<()> {
        let requests = self.requests.clone();
        self.runtime.spawn_boxed(async move {
            tokio::select! {
                biased;
                () = requests.closed() => {}
                () = task => {}
            }
        })
    }

    /// Keeps other nodes out of the data folder. None if this node has stopped.
    pub(crate) fn home_lock(&self) -> Option<Arc<HomeLock>> {
        self.lock.upgrade().filter(|_| !self.requests.is_closed())
    }

    /// A counter that changes whenever the address of a service may have changed.
    pub(crate) fn moves(&self) -> watch::Receiver<u64> {
        self.watcher.moves()
    }

    /// The tunnels from this board to services in other networks.
    pub(crate) fn tunnels(&self) -> &Arc<publish::Tunnels> {
        &self.tunnels
    }

    /// The published ports, and the current target of each port.
    pub(crate) fn places(&self) -> publish::Places {
        self.watcher.places()
    }

    /// The events from now on. The queue is bounded: a slow listener learns how many it missed.
    pub fn events(&self) -> Events {
        self.events_so_far().1
    }

    /// The last events, oldest first, and the stream that continues right after them.
    pub fn events_so_far(&self) -> (Vec<Stamped>, Events) {
        let (past, mut live) = self.node_events();
        live.all_topics = Some(self.application.topics.follow_all());
        (past, live)
    }

    /// As [`Client::events_so_far`], without a subscription of this board to all topics.
    pub fn node_events(&self) -> (Vec<Stamped>, Events) {
        self.watcher.kept_and_subscribe()
    }

    /// The history and the last routine events as lines of JSON, and the stream that continues right after them.
    #[cfg(feature = "control")]
    pub(crate) fn history(&self) -> (Vec<Arc<str>>, tokio::sync::broadcast::Receiver<Arc<str>>) {
        self.watcher.all_and_subscribe()
    }

    /// The last events, oldest first.
    pub fn past_events(&self) -> Vec<Stamped> {
        self.watcher.kept()
    }
}
