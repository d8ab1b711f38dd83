//! A handle to a running node.

use core::time::Duration;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};

use hedgerow_core::interface::io::{Command, InstanceView, Reply};
use hedgerow_core::interface::reason::Reason;
use hedgerow_core::service::containers::{Image, Logins, Seed};
use hedgerow_core::words::{Explain as _, Terms};
use hedgerow_network::publish;
use tokio::sync::{Notify, broadcast, mpsc, oneshot, watch};

use super::driver::Request;
use super::observe::{Events, Published, Stamped, Watcher};
use crate::agent::error::Gone;
use crate::copies::efforts::Efforts;
use crate::runtime::{Images, NO_CONTAINERS, Workers};

/// How often a change is looked for that nothing announces.
const LOOK_AGAIN: Duration = Duration::from_millis(20);

/// A handle to a running node that can be cloned and shared.
#[derive(Clone, Debug)]
pub struct Client {
    pub(super) requests: mpsc::Sender<Request>,
    pub(super) remote: mpsc::Sender<super::remote::Call>,
    pub(super) terms: &'static Terms,
    pub(super) watcher: Watcher,
    pub(super) workers: Workers,
    pub(super) efforts: Efforts,
    pub(super) stop: Arc<Notify>,
    /// The data folder of the node.
    pub(super) home: Arc<Path>,
    /// They are closed when the node stops. None if this program is built without containers.
    pub(super) images: Option<Weak<Images>>,
    /// The published ports on which this board does not answer.
    pub(super) published: publish::Faults,
    pub(super) updates: crate::updates::Handle,
    pub(super) tunnels: Arc<publish::Tunnels>,
}

/// How long a master may take to find another standby.
const FOUND_MAX: Duration = Duration::from_secs(2);
/// How long the new standby may take to get the state.
const REPLACED_MAX: Duration = Duration::from_secs(6);

/// Why a command was not accepted.
pub(crate) enum TryTellError {
    /// Too many commands wait already.
    Full,
    /// The node has stopped.
    Gone,
}

impl Client {
    /// The way to the signed updates of this board.
    pub fn updates(&self) -> &crate::updates::Handle {
        &self.updates
    }

    /// Gives a command and waits for the reply.
    ///
    /// # Errors
    /// The node has stopped.
    pub async fn ask(&self, command: Command) -> Result<Reply, Gone> {
        Ok(self.in_words(self.ask_for_codes(command).await?))
    }

    /// The same handle, with the advice of its replies in these terms.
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

    /// Hands over every service that runs here and has a standby. Returns false if that took longer than
    /// `within`, or if no other board is up. The services that are left are taken over when their leases end.
    pub async fn hand_over(&self, within: Duration) -> bool {
        // A standby that is missing or not ready may be replaced meanwhile by one that is ready.
        let leaves = |view: &InstanceView| {
            let wanted = !matches!(view.state, "stopping" | "stopped" | "removing");
            view.lease_ms.is_some() && view.standby.is_some() && wanted
        };
        let all_gone = async {
            while let Ok(Reply::Instances(all)) = self.ask(Command::Instances).await {
                if !all.iter().any(leaves) {
                    return true;
                }
                if self.is_alone().await {
                    return false;
                }
                // Repeated, since a handover that is impossible now may soon be possible.
                let _ = self.ask(Command::HandOver).await;
                tokio::time::sleep(LOOK_AGAIN).await;
            }
            true
        };
        tokio::time::timeout(within, all_gone).await.unwrap_or(false)
    }

    /// Waits until other boards are the standbys in place of this one, which is called `name` and starts nothing more. Does
    /// not wait for services that no other board can protect.
    pub(crate) async fn be_replaced(&self, name: &str) {
        let began = tokio::time::Instant::now();
        let needs = |view: &InstanceView| {
            let wanted = !matches!(view.state, "stopping" | "stopped" | "removing");
            // The master has found another board, or may still find one.
            let hopes = view.fill.is_some() || began.elapsed() < FOUND_MAX;
            wanted && view.standby.as_deref() == Some(name) && hopes
        };
        while let Ok(Reply::Instances(all)) = self.ask(Command::Instances).await
            && all.iter().any(needs)
            && self.others_up().await > 1
            && began.elapsed() < REPLACED_MAX
        {
            // Makes this board tell the master that it starts nothing more.
            let _ = self.ask(Command::HandOver).await;
            tokio::time::sleep(LOOK_AGAIN).await;
        }
    }

    /// How many other boards are up.
    async fn others_up(&self) -> usize {
        match self.ask(Command::Nodes).await {
            Ok(Reply::Nodes(all)) => all.iter().filter(|it| !it.me && it.state == "up").count(),
            _ => 0,
        }
    }

    /// Whether no other board is up.
    async fn is_alone(&self) -> bool {
        self.others_up().await == 0
    }

    /// Takes in the container image in an archive or a folder of this board, so that all boards can get it from here. Returns
    /// its digest.
    ///
    /// # Errors
    /// There is no image, or no room for it, for users.
    pub async fn import_image(&self, path: PathBuf) -> Result<String, String> {
        self.with_images(move |images| images.import(&path)).await
    }

    /// Packs a file or folder of this board, so that a volume on any board can begin with it.
    ///
    /// # Errors
    /// The files cannot be read, change meanwhile, or have no room, for users.
    pub async fn import_files(&self, path: PathBuf) -> Result<Seed, String> {
        self.with_images(move |images| images.pack(&path)).await
    }

    /// Gets an image from other boards or its registry, so that all boards can get it from here. `progress` gets the bytes that are here,
    /// and all bytes.
    ///
    /// # Errors
    /// The registry does not give the image for this board, or the image has no room, for users.
    pub async fn pull_image(
        &self,
        image: Image,
        logins: Logins,
        progress: impl Fn(u64, u64) + Send + 'static,
    ) -> Result<(), String> {
        let swarm = self.tunnels.swarm();
        self.with_images(move |images| images.pull(&image, &logins, &swarm, &progress)).await
    }

    async fn with_images<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Images) -> Result<T, String> + Send + 'static,
    ) -> Result<T, String> {
        let images = self.images.as_ref().ok_or(NO_CONTAINERS)?;
        let images = images.upgrade().ok_or_else(|| Gone.to_string())?;
        // A runtime that stops would wait for a blocking task, and a download can take an hour.
        let (done, result) = oneshot::channel();
        let thread = std::thread::Builder::new().name("hedgerow-images".to_owned());
        thread.spawn(move || done.send(work(&images))).map_err(|error| error.to_string())?;
        result.await.unwrap_or_else(|error| Err(error.to_string()))
    }

    /// The services here that can reach the keys and the other services' data on this board. Each has a
    /// sentence that says why, and what to do.
    pub fn exposed(&self) -> BTreeMap<String, &'static str> {
        self.workers.exposed()
    }

    /// The services here that have a limit which is not enforced. Each has a sentence that says why.
    pub fn unlimited(&self) -> BTreeMap<String, &'static str> {
        self.workers.unlimited()
    }

    /// The services here that cannot write their state, because they have changed their user themselves. Each has
    /// a sentence that says why, and what to do. `home` is the data folder of this node. Blocks.
    pub fn locked_out(&self, home: &Path) -> BTreeMap<String, String> {
        self.workers.locked_out(home)
    }

    /// The services whose copies from or to this board fail again and again, and why.
    pub fn failing_copies(&self) -> BTreeMap<String, String> {
        self.watcher.failing_copies()
    }

    /// Stops the node: what was sent is flushed, peers see the connection close. Returns when it has stopped.
    pub(crate) async fn stop(&self) {
        self.stop.notify_one();
        self.stopped().await;
    }

    /// Waits until the node has stopped.
    pub(crate) async fn stopped(&self) {
        self.requests.closed().await;
    }

    /// Gives a command if there is room for it now. Does not wait for the reply.
    pub(crate) fn try_tell(&self, command: Command) -> Result<(), TryTellError> {
        self.requests.try_send((command, oneshot::channel().0)).map_err(|error| match error {
            mpsc::error::TrySendError::Full(_) => TryTellError::Full,
            mpsc::error::TrySendError::Closed(_) => TryTellError::Gone,
        })
    }

    /// Changes whenever a service may be reached somewhere else.
    pub(crate) fn moves(&self) -> watch::Receiver<u64> {
        self.watcher.moves()
    }

    /// The published ports, and where each leads now.
    pub(crate) fn places(&self) -> publish::Places {
        self.watcher.places()
    }

    /// The messages on a topic from now on. `own`: also those of this board.
    pub(crate) fn topic(&self, name: &str, own: bool) -> broadcast::Receiver<Published> {
        self.watcher.subscribe_to(name, own)
    }

    /// The events from now on. The queue is bounded: a slow listener is told how many it missed.
    pub fn events(&self) -> Events {
        self.watcher.subscribe()
    }

    /// The last events, oldest first, and the stream that goes on right after them.
    pub fn events_so_far(&self) -> (Vec<Stamped>, Events) {
        self.watcher.kept_and_subscribe()
    }

    /// The last events, oldest first.
    pub fn past_events(&self) -> Vec<Stamped> {
        self.watcher.kept()
    }
}
