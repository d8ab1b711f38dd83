//! The interface for applications: one [`Mesh`] is one board.
//!
//! [`Mesh::builder`] starts a node in this process, on the current tokio runtime. The [front page](crate) lists what it can do.
//! [`Meshes::builder`] starts several boards in one process for tests.
//!
//! **Dropping a `Mesh` is a crash.** Its services stop at once, other boards are not notified, and they take over as after
//! a power cut. Use [`Mesh::shutdown`] to move the services to their standbys first.

mod admission;
mod builder;
mod call;
mod caller;
mod connections;
#[cfg(feature = "net")]
mod declared;
mod error;
mod events;
mod founding;
#[cfg(feature = "net")]
mod guard;
#[cfg(feature = "control")]
mod http;
mod lead;
mod limit;
mod map;
mod members;
mod memory;
mod messaging;
mod meta;
mod operate;
mod queue;
mod resolve;
mod route;
#[cfg(feature = "net")]
mod service;
mod stream;
mod topic;
#[cfg(feature = "net")]
mod updates;

use std::future::Future;
use std::path::{Path, PathBuf};
#[cfg(feature = "net")]
use std::sync::Arc;
use std::time::Duration;

use hedgerow_core::base::bounded::Text;
pub use hedgerow_core::base::id::NodeId;
use hedgerow_core::interface::io::{Command, Reply, ViewState};
pub use hedgerow_core::interface::io::{Event, InstanceView};
pub use hedgerow_core::interface::views::{BoardState, FsyncState, LinkState, ServiceState};
pub use hedgerow_core::service::address::{AddressError, FloatingAddress};
pub use hedgerow_core::service::order::Action;
pub use hedgerow_core::trust::record::Class;
pub use hedgerow_core::trust::remote::Access;
pub use hedgerow_core::trust::ticket::Ticket;
use hedgerow_core::words::Terms;
pub use hedgerow_network::publish::{RouteTarget, RouteView};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::Instant;

use self::admission::{RefusalScope, refused, unless_refused};
pub use self::builder::{Builder, LeasePreset};
pub use self::call::{Requests, Responder};
pub use self::caller::Caller;
use self::connections::Streams;
pub use self::error::{MeshError, RefusalCode};
pub use self::events::Events;
pub use self::founding::OperatorKey;
#[cfg(feature = "net")]
pub use self::guard::{Connection, Guarded};
#[cfg(feature = "control")]
#[doc(hidden)]
pub use self::http::DaemonControl;
pub use self::lead::{Leader, Leadership};
pub use self::limit::Limit;
pub use self::map::{Entry, Map, Transaction};
pub use self::members::{Member, Members, Standing};
pub use self::memory::{Meshes, MeshesBuilder};
use self::messaging::Messaging;
pub use self::queue::{Batch, Message, Queue, Receiver};
use self::resolve::Moves;
pub use self::resolve::{Resolved, ServiceChange};
#[cfg(feature = "net")]
pub use self::service::{Service, ServiceBuilder};
pub use self::stream::{Listener, PeerStream};
pub use self::topic::{Heard, PublishError, Publishable, Raw, Readable, Subscriber, Topic};
#[cfg(feature = "net")]
pub use self::updates::Update;
#[cfg(feature = "net")]
pub use crate::agent::MeshProblem;
#[doc(hidden)]
pub use crate::agent::backlogs::outboxes_with_backlog;
use crate::agent::{Client, Node};
pub use crate::agent::{ExtendedStatus, Observed, Stamped, Status};
#[cfg(feature = "control")]
use crate::api::Control;
#[cfg(feature = "net")]
use crate::board::home::Home;
#[cfg(feature = "net")]
pub use crate::hosted::{
    Active, BoxFuture, Checkpoint, CommitError, Fault, Hosted, Lease, Restored, StateError,
};
#[cfg(feature = "net")]
use crate::runtime::hosts::Hosts;

/// How long a shutdown waits until the standbys have taken over.
#[cfg(feature = "net")]
const HAND_OVER_MAX: Duration = Duration::from_secs(10);
/// How long a shutdown then waits until services without a standby have ended.
#[cfg(feature = "net")]
const STOP_MAX: Duration = Duration::from_secs(6);
/// The time from the start of a shutdown after which it drops the unsent messages of topics.
const TOPICS_DEADLINE: Duration = Duration::from_secs(20);
/// Topics get at least this time, even after a long handover.
const FLUSH_RESERVE: Duration = Duration::from_secs(2);
/// The shortest shutdown of a publisher. A subscription may still be on its way to this board.
const LINGER: Duration = Duration::from_millis(300);
/// The polling interval for a condition that has no notification.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// One board of a mesh, in this process. See the [module](self).
#[derive(Debug)]
pub struct Mesh {
    /// None if another `Mesh` keeps the board alive, or if it has stopped.
    alive: Option<Alive>,
    client: Client,
    id: NodeId,
    name: String,
    home: PathBuf,
    operator: Option<OperatorKey>,
    #[cfg(feature = "net")]
    hosts: Hosts,
    members: watch::Receiver<Members>,
    streams: Streams,
    messaging: Messaging,
    #[cfg(feature = "net")]
    updates: Option<Arc<crate::updates::application::Application>>,
}

/// Everything that ends with its board.
#[derive(Debug)]
struct Alive {
    node: Node,
    members_task: JoinHandle<()>,
    /// Restarts the program for an update.
    restart_task: Option<JoinHandle<()>>,
    #[cfg(feature = "control")]
    control: Option<Control>,
}

impl Drop for Alive {
    fn drop(&mut self) {
        self.members_task.abort();
    }
}

impl Mesh {
    /// Starts a board in this process.
    ///
    /// ```no_run
    /// # async fn example() -> anyhow::Result<()> {
    /// use hedgerow::{Mesh, Ticket};
    ///
    /// // The first board founds the mesh, and makes a ticket that is valid for an hour.
    /// let first = Mesh::builder().name("barn").data_dir("/var/lib/farm").found("farm").start().await?;
    /// let ticket: Ticket = first.invite(Some(std::time::Duration::from_secs(3600)))?;
    ///
    /// // Each other computer joins with that ticket. It travels as text: `to_string`, then `Ticket::parse`.
    /// let second = Mesh::builder().name("shed").data_dir("/var/lib/farm").ticket(ticket).start().await?;
    /// second.joined().await?;
    /// # Ok(()) }
    /// ```
    pub fn builder() -> Builder {
        Builder::default()
    }

    /// Starts `n` boards of one mesh in this process, for tests. It is short for [`Meshes::builder`] with an
    /// [operator's ticket](MeshesBuilder::operator) for every board. If your real boards join with [`Mesh::invite`], use
    /// that builder: then only the founder can give orders.
    ///
    /// ```no_run
    /// # async fn example() -> anyhow::Result<()> {
    /// let mut meshes = hedgerow::Mesh::memory(3).await?;
    /// meshes.crash(2);
    /// meshes.meet(2).await?; // the other two have noticed
    /// meshes.restart(2).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// The temporary folder cannot be written, or the boards do not meet within a minute.
    pub async fn memory(n: usize) -> Result<Meshes, MeshError> {
        Meshes::builder(n).only_operators().start().await
    }

    /// Another `Mesh` for the same board, for a service or another task. It does not keep the board alive: when the
    /// first `Mesh` is dropped, its calls fail with [`MeshError::Gone`]. Dropping it does nothing.
    #[must_use = "it does nothing by itself"]
    pub fn share(&self) -> Self {
        Self {
            alive: None,
            client: self.client.clone(),
            id: self.id,
            name: self.name.clone(),
            home: self.home.clone(),
            operator: self.operator.clone(),
            #[cfg(feature = "net")]
            hosts: self.hosts.clone(),
            members: self.members.clone(),
            streams: self.streams.clone(),
            messaging: self.messaging.clone(),
            #[cfg(feature = "net")]
            updates: self.updates.clone(),
        }
    }

    /// The id of this board, which is its public key. A restart does not change it.
    pub fn id(&self) -> NodeId {
        self.id
    }

    /// This board's data folder. While this program runs, `hedgerow --home` can use that folder.
    pub fn data_dir(&self) -> &Path {
        &self.home
    }

    /// This board's name.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// All members as this board sees them, with this board. The call is cheap. The list is updated within
    /// moments after an event of [`Mesh::events`].
    pub fn members(&self) -> Members {
        self.members.borrow().clone()
    }

    /// Waits until `condition` is true for [`Mesh::members`]. There is no time limit.
    ///
    /// ```no_run
    /// # async fn example(mesh: hedgerow::Mesh) -> anyhow::Result<()> {
    /// let members = mesh.until(|members| members.up() >= 3).await?;
    /// for member in members.iter() {
    ///     println!("{} is {:?}", member.name, member.standing);
    /// }
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// [`MeshError::NotAdmitted`]: the mesh refuses the ticket of this board. [`MeshError::Gone`]: this board has stopped.
    pub async fn until(
        &self,
        mut condition: impl FnMut(&Members) -> bool,
    ) -> Result<Members, MeshError> {
        let mut members = self.members.clone();
        let found = async {
            let found = members.wait_for(|members| condition(members)).await;
            found.map(|members| members.clone()).map_err(|_| MeshError::Gone)
        };
        unless_refused(&self.client, found).await
    }

    /// Waits until another board of the mesh has answered this one since its start. There is no time limit: the others
    /// may be off. The first board of a mesh waits for the second one.
    ///
    /// # Errors
    /// [`MeshError::NotAdmitted`]: a member has refused this board, for example because its ticket has expired.
    /// [`MeshError::Gone`]: this board has stopped.
    pub async fn joined(&self) -> Result<(), MeshError> {
        tokio::select! {
            biased;
            met = self.until(members::members_met) => met.map(drop),
            error = refused(&self.client, RefusalScope::Anybody) => Err(error),
        }
    }

    /// A stream of all events from now on, except messages on topics. The stream is bounded: a reader that is 1,024 events
    /// late misses the oldest ones and learns how many. Events about services are those of this board;
    /// [`Mesh::service_changes`] tells about all boards.
    pub fn events(&self) -> Events {
        Events::new(self.client.node_events().1)
    }

    /// A topic by its name of at most 128 bytes. By convention, names look like `telemetry:BOARD:METRIC`. All
    /// boards must use the topic with types that have the same JSON form.
    ///
    /// ```no_run
    /// # async fn example(mesh: hedgerow::Mesh) -> anyhow::Result<()> {
    /// use futures::StreamExt;
    /// use hedgerow::mesh::Heard;
    ///
    /// mesh.topic::<f64>("telemetry:barn:temp")?.publish(&21.5).await?;
    ///
    /// let mut heard = mesh.topic::<f64>("telemetry:*:temp")?.subscribe();
    /// while let Some(item) = heard.next().await {
    ///     if let Heard::Message(from, celsius) = item {
    ///         println!("{}: {celsius} °C", from.short());
    ///     }
    /// }
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// [`MeshError::Name`]: the name is empty or too long.
    pub fn topic<T>(&self, name: &str) -> Result<Topic<T>, MeshError> {
        self.messaging.topic(name)
    }

    /// What the boards measure about themselves, every two seconds, as topics `telemetry:BOARD:METRIC`. In `pattern`, `*` stands
    /// for any one part: `telemetry:*:cpu`. docs/reference/telemetry.md lists the metrics, also those of services. A board that lacks the sensor, or does not
    /// answer, sends nothing.
    ///
    /// These values never mix with those that applications publish on a [`Mesh::topic`] of the same name. Call this on a tokio runtime.
    #[cfg(feature = "net")]
    pub fn telemetry(&self, pattern: &str) -> Subscriber<f64> {
        Subscriber::new(pattern, self.client.telemetry_topic(pattern.to_owned()))
    }

    /// A service by its name: up to 63 lower-case letters, digits, `-`, `_` and `.`. Nothing happens until
    /// you call [`ServiceBuilder::host`].
    ///
    /// ```no_run
    /// # async fn example(mesh: hedgerow::Mesh, first: impl hedgerow::Hosted) -> anyhow::Result<()> {
    /// let shop = mesh.service("shop").port("http", 0).publish("http", 8080).host(first).await?;
    /// shop.declared().await?; // every board now answers on port 8080
    /// # Ok(()) }
    /// ```
    #[cfg(feature = "net")]
    pub fn service(&self, name: &str) -> ServiceBuilder<'_> {
        ServiceBuilder::new(self, name)
    }

    /// Every service in the mesh, as this board knows them, each with what is wrong with it.
    ///
    /// # Errors
    /// [`MeshError::Gone`]: this board has stopped.
    pub async fn services(&self) -> Result<Vec<InstanceView>, MeshError> {
        Ok(self.client.instances().await?)
    }

    /// Stops this board without an interruption of its services. They move to their standbys, and other boards become the
    /// standbys in place of this one. Services without a standby are asked to end, and their last state stays on
    /// this board. A master hands its role to another voter. The board stays a member of the mesh.
    ///
    /// In a healthy mesh that takes a fraction of a second, plus the time to copy the states. If another voter has just
    /// restarted, this one stays until that voter's lease time has passed. Published messages are still sent, for as long
    /// as that makes progress. The limit for everything is 30 s.
    pub async fn shutdown(mut self) {
        self.stop().await;
    }

    async fn stop(&mut self) {
        // A program that was told to end must not start again.
        self.alive.iter().flat_map(|alive| &alive.restart_task).for_each(JoinHandle::abort);
        self.prepare_stop().await;
        self.end().await;
    }

    /// Hands over what this board runs, and sends or saves what is still in its memory.
    async fn prepare_stop(&self) {
        // Both times count from the start of the shutdown.
        let linger = tokio::time::sleep(LINGER);
        let deadline = Instant::now() + TOPICS_DEADLINE;
        let topics = &self.client.application.topics;
        topics.freeze_profile();
        self.messaging.prepare_stop().await;

        #[cfg(feature = "net")]
        self.stop_services().await;
        #[cfg(not(feature = "net"))]
        self.client.prepare_restart().await;

        if topics.has_published() {
            linger.await;
        }
        let deadline = deadline.max(Instant::now() + FLUSH_RESERVE);
        if !topics.flush(deadline).await {
            tracing::warn!("not every subscriber has confirmed the last messages on topics");
        }
    }

    #[cfg(feature = "net")]
    async fn stop_services(&self) {
        if !self.client.hand_over(HAND_OVER_MAX).await {
            tracing::warn!("not every service has moved to its standby in time");
        }

        self.hosts.close();
        let ended = async {
            while !self.hosts.running().is_empty() {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        let _in_time = tokio::time::timeout(STOP_MAX, ended).await;
    }

    /// Ends the board when nothing runs on it.
    async fn end(&mut self) {
        #[cfg(feature = "control")]
        if let Some(control) = self.alive.as_mut().and_then(|alive| alive.control.take()) {
            control.stop().await;
        }

        // Only a node that still runs can say whether the board has left.
        #[cfg(feature = "net")]
        let has_left = self.has_left().await;
        self.client.stop().await;
        self.alive = None;

        #[cfg(feature = "net")]
        if has_left {
            Home::at(&self.home).release();
        }
    }

    #[cfg(feature = "net")]
    async fn has_left(&self) -> bool {
        matches!(self.client.status().await, Ok(status) if status.view == ViewState::Left)
    }

    /// Waits until this board ends by itself: its disk failed, it was revoked, or it has left the mesh. Also returns
    /// [`MeshError::NotAdmitted`] if the mesh refuses its ticket: such a board is of no use.
    pub async fn stopped(&mut self) -> MeshError {
        let left = members::left(&self.client);
        let stopped = async {
            match &mut self.alive {
                Some(Alive { node, .. }) => node.stopped().await,
                None => {
                    self.client.stopped().await;
                    Ok(())
                }
            }
        };

        tokio::select! {
            () = left => {}
            error = refused(&self.client, RefusalScope::Newcomer) => return error,
            ended = stopped => {
                return ended.map_or_else(MeshError::Stopped, |()| MeshError::Gone);
            }
        }

        // The operator who made the board leave still waits for the answer.
        if self.alive.is_some() {
            self.end().await;
        }
        MeshError::Left
    }

    /// Stops everything at once, as a kill does for a process.
    fn crash(&mut self) {
        self.alive = None;
    }

    fn ask(&self, command: Command) -> impl Future<Output = Result<Reply, MeshError>> + use<> {
        let client = self.client.clone();
        async move { client.ask(command).await.map_err(|_| MeshError::Gone) }
    }

    /// Waits until the node takes part in the mesh.
    async fn wait_until_started(&self) -> Result<(), MeshError> {
        loop {
            match self.ask(Command::Status).await? {
                Reply::Status(status) if status.view != ViewState::Starting => return Ok(()),
                _ => tokio::time::sleep(POLL_INTERVAL).await,
            }
        }
    }

    async fn start(node: Node, builder: Builder, home: PathBuf) -> Result<Self, MeshError> {
        let client = node.client().in_terms(Terms::METHODS);
        let (members, members_task) = members::keep(client.clone());
        let messaging = Messaging::new(client.clone(), node.id(), &home, builder.leader_lease());
        messaging.resume_queues();
        #[cfg(feature = "control")]
        let control = http::serve(&Home::at(&home), &node, &messaging, &Default::default())
            .inspect_err(|error| {
                tracing::warn!(%error, "no control socket: `hedgerow` commands find no board here");
            });
        let alive = Alive {
            node,
            members_task,
            restart_task: None,
            #[cfg(feature = "control")]
            control: control.ok(),
        };

        let mesh = Self {
            id: alive.node.id(),
            #[cfg(feature = "net")]
            hosts: alive.node.hosts(),
            messaging,
            #[cfg(feature = "net")]
            updates: builder.updates,
            alive: Some(alive),
            streams: Streams::start(client.clone(), Moves::new(&client, members.clone())),
            client,
            name: builder.name,
            home,
            operator: builder.operator,
            members,
        };
        #[cfg(feature = "net")]
        let mesh = mesh.with_restart_task();

        mesh.wait_until_started().await?;
        // `Mesh::members` promises a list with this board, and `invite` takes its addresses from there.
        let mut members = mesh.members.clone();
        let is_listed = members.wait_for(|members| members.iter().any(|member| member.me));
        is_listed.await.map_err(|_| MeshError::Gone)?;
        Ok(mesh)
    }
}

/// A name of 1 to `MAX` bytes. `what` says in the error whose name it is.
fn required_name<const MAX: usize>(name: &str, what: &'static str) -> Result<Text<MAX>, MeshError> {
    match Text::try_from(name) {
        Ok(text) if !name.is_empty() => Ok(text),
        _ => Err(MeshError::Name { name: name.to_owned(), what, max: MAX }),
    }
}

fn random_id() -> u64 {
    let seed = hedgerow_sys::random_seed();
    u64::from_le_bytes(std::array::from_fn(|index| seed[index]))
}

/// Several threads use a `Mesh` at once.
const _: fn() = || {
    fn shared<T: Send + Sync>() {}
    shared::<Mesh>();
    #[cfg(feature = "net")]
    shared::<std::sync::Arc<dyn Hosted>>();
};
