//! The agent: connects the pure core to sockets, files and the clock.
//!
//! ```text
//! swarm (libp2p) ─┐                        ┌─▶ swarm
//! journal ────────┼─▶ driver ▶ core's Node ─┼─▶ journal
//! commands ───────┘                        └─▶ observe (logs, event streams), replies
//! ```

mod addresses;
mod answers;
pub(crate) mod application;
pub(crate) mod backlogs;
mod client;
mod driver;
pub(crate) mod error;
pub(crate) mod maps;
mod observe;
mod planner;
#[cfg(feature = "net")]
mod problems;
mod recorder;
mod refusal;
pub(crate) mod remote;
mod restart;
mod routes;
#[cfg_attr(not(feature = "net"), path = "agent/no_services.rs")]
pub(crate) mod services;
#[cfg(feature = "net")]
mod telemetry;
#[cfg_attr(target_os = "macos", path = "agent/timer/macos.rs")]
mod timer;
pub(crate) mod topics;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use hedgerow_core::base::bounded::List;
use hedgerow_core::base::id::{CellId, Keypair, NodeId};
use hedgerow_core::base::machine::Time;
use hedgerow_core::base::promises::Preset;
use hedgerow_core::interface::config::{Config, MembershipTiming};
use hedgerow_core::interface::journal::{Durable, Record};
use hedgerow_core::interface::recording::{self, Head};
use hedgerow_core::service::order::Action;
use hedgerow_core::trust::record::{Board, LABELS_MAX, Name};
use hedgerow_core::trust::ticket::Ticket;
use hedgerow_core::words::Terms;
use hedgerow_network::publish::Task;
use hedgerow_network::swarm::{NatSettings, SwarmConfig, SwarmError};
use hedgerow_network::{publish, swarm};
use hedgerow_sys::tasks::spawn;
use hedgerow_sys::{clock, random_seed};
use tokio::sync::{Notify, mpsc};
use tokio::task::JoinHandle;

pub use self::answers::{AskError, ExtendedStatus, Network, PathView, Pings, Status};
pub use self::client::Client;
use self::driver::Driver;
#[cfg(feature = "net")]
pub use self::observe::EventLine;
use self::observe::Observer;
pub use self::observe::{EVENTS_KEPT, EVENTS_LAG_MAX, Events, Observed, Stamped, TOPIC_LAG_MAX};
use self::planner::Planner;
#[cfg(feature = "net")]
pub use self::problems::{MeshProblem, Threshold, Thresholds};
pub use self::recorder::RECORDING_BYTES_MAX;
use self::recorder::Recorder;
use self::restart::Restart;
#[cfg(feature = "net")]
pub use self::services::{ALERTS_TOPIC, AlertCall, Detail, PullCall};
use self::services::{Options, Services};
use crate::agent::error::{RunError, StartError};
use crate::board::health::Sensors;
use crate::board::home::{Home, HomeError, HomeLock};
use crate::board::journal::{Journal, JournalError};
use crate::board::{facts, faults};
#[cfg(feature = "net")]
use crate::runtime::hosts::{Hosts, Overrun};

/// Capacity of the node's command queue.
const REQUESTS_MAX: usize = 256;
/// How long to wait for the lock of the data folder. The journal thread of a dropped node holds the lock for a moment.
const LOCK_TIMEOUT: Duration = Duration::from_secs(1);

/// How to start a node.
#[derive(Clone, Debug)]
pub struct Settings {
    /// Its data folder.
    pub home: PathBuf,
    /// The name operators use.
    pub name: Name,
    /// Multiaddrs to listen on.
    pub listen: Vec<String>,
    /// Multiaddrs to tell others instead of the listening ones; empty = the listening ones.
    pub announce: Vec<String>,
    /// Find other boards on the LAN by mDNS.
    pub mdns: bool,
    /// `key=value`, for placement.
    pub labels: List<(Name, Name), LABELS_MAX>,
    /// The ticket to join with. Needed for the first start only.
    pub ticket: Option<Ticket>,
    /// Membership timing.
    pub membership: MembershipTiming,
    /// Lease timing.
    pub preset: Preset,
    /// A file, which must not exist yet, for a [recording] of this run. It will hold the board's private key.
    pub record: Option<PathBuf>,
    /// The program that is run as shim, see [`workload::dispatch`](hedgerow_shim::dispatch). Empty: this
    /// node runs no processes.
    pub shim: PathBuf,
}

/// Why a node cannot listen.
#[derive(Debug, thiserror::Error)]
#[error("{message}; {advice}")]
pub struct ListenError {
    message: String,
    advice: &'static str,
    wants_other_address: bool,
    wants_no_mdns: bool,
}

impl ListenError {
    /// Whether the advice is to listen on another address or port.
    pub fn wants_other_address(&self) -> bool {
        self.wants_other_address
    }

    /// Whether the advice is to switch mDNS off.
    pub fn wants_no_mdns(&self) -> bool {
        self.wants_no_mdns
    }
}

/// A running node. Dropping it stops the node as a crash would: nothing is flushed.
#[derive(Debug)]
pub struct Node {
    id: NodeId,
    client: Client,
    task: JoinHandle<Result<(), RunError>>,
    #[cfg(feature = "net")]
    hosts: Hosts,
    _publisher: Task,
    _lock: Arc<HomeLock>,
}

impl Node {
    /// Starts a node on the current tokio runtime.
    ///
    /// # Errors
    /// The data folder, the journal, the ticket or a listening address cannot be used. Each case has its own message.
    #[cfg(feature = "net")]
    pub async fn start(settings: Settings) -> Result<Self, StartError> {
        Self::start_with(settings, NatSettings::default(), None).await
    }

    /// As [`Node::start`], with settings for a board behind a NAT. `installed` is the file of the program `hedgerow`, if the
    /// caller is that program: only then the board installs updates. Releases of services also need the feature `orders`.
    ///
    /// # Errors
    /// As [`Node::start`].
    #[cfg(feature = "net")]
    pub async fn start_with(
        settings: Settings,
        nat: NatSettings,
        installed: Option<PathBuf>,
    ) -> Result<Self, StartError> {
        Self::start_on(facts::Hardware::default(), settings, nat, installed).await
    }

    /// As [`Node::start_with`], for a board whose size is set and not measured.
    ///
    /// # Errors
    /// As [`Node::start`].
    #[cfg(feature = "net")]
    pub async fn start_on(
        hardware: facts::Hardware,
        settings: Settings,
        nat: NatSettings,
        installed: Option<PathBuf>,
    ) -> Result<Self, StartError> {
        let options = Options {
            hosts: Hosts::new(Overrun::Abort),
            installed,
            application: None,
            policies: Default::default(),
            is_gateway: false,
        };
        Self::start_hosting(settings, nat, options, hardware, Terms::COMMANDS).await
    }

    /// Starts the second node of a gateway. It runs, stores and publishes nothing for a service (rule `federations-run-nothing`).
    #[cfg(feature = "control")]
    pub(crate) async fn start_gateway(
        settings: Settings,
        nat: NatSettings,
    ) -> Result<Self, StartError> {
        let hosts = Hosts::new(Overrun::Continue);
        let policies = Default::default();
        let options =
            Options { hosts, installed: None, application: None, policies, is_gateway: true };
        let settings = Settings { shim: PathBuf::new(), mdns: false, ..settings };
        Self::start_hosting(settings, nat, options, facts::Hardware::default(), Terms::COMMANDS)
            .await
    }

    /// As [`Node::start`], for a program that hosts services itself. `terms` selects the wording of advice in the log.
    ///
    /// An `async fn` is compiled in each crate that awaits it. With the box, the driver is compiled once, and with the
    /// optimisation of this crate.
    pub(crate) fn start_hosting(
        settings: Settings,
        nat: NatSettings,
        options: Options,
        hardware: facts::Hardware,
        terms: &'static Terms,
    ) -> BoxFuture<'static, Result<Self, StartError>> {
        Box::pin(Self::start_parts(settings, nat, options, hardware, terms))
    }

    #[allow(clippy::too_many_lines, reason = "it only connects the parts")]
    async fn start_parts(
        settings: Settings,
        nat: NatSettings,
        options: Options,
        hardware: facts::Hardware,
        terms: &'static Terms,
    ) -> Result<Self, StartError> {
        let home = Home::open(&settings.home)?;
        let lock = Arc::new(lock_with_timeout(&home).await?);
        let (journal, durable, identity) = open_journal(&home)?;

        // A recording begins with all that the core starts from, so the core is built from that head.
        let config = config(&settings, identity.clone(), facts::read(&home, hardware));
        let (stores, held, dates) = services::open_stores(home.path()).await?;
        let now = Time(clock::now_ns());
        let version = recording::VERSION.to_owned();
        let head = Head { version, config, seed: *random_seed(), durable, held, now };
        let node = head.node()?;
        let recorder = recorder(&settings, &head)?;

        let swarm_config = swarm_config(&settings, &head.config);
        let (swarm, swarm_events) =
            swarm::start(swarm_config.clone()).await.map_err(ListenError::from)?;
        let sensors = start_sensors(&settings).map_err(thread_error)?;
        let journal = journal.spawn(lock.clone(), sensors.home.clone()).map_err(thread_error)?;
        let (requests, request_queue) = mpsc::channel(REQUESTS_MAX);
        let id = identity.public();
        let stop = Arc::new(Notify::new());
        let observer = Observer::new();

        #[cfg(feature = "net")]
        let hosts = options.hosts.clone();
        let data = (home.path(), &lock);
        let board = &head.config.board;
        let places = observer.places();
        #[cfg_attr(not(feature = "net"), expect(unused_mut, reason = "there are no states"))]
        let mut services =
            Services::start(&settings, options, data, identity, stores, places, board)?;

        let places = observer.places();
        let supervisors = services::supervisors(home.path());
        let planner = Planner::new(&swarm, settings.announce, nat, places.clone(), supervisors);
        let ips = publish::hosts_of(&settings.listen);
        let published = publish::Faults::default();
        let publisher = publish::start(ips, places, published.clone(), planner.tunnels.clone());

        let (remote, calls) = mpsc::channel(REQUESTS_MAX);
        let is_gateway = services.is_gateway();
        let client = Client {
            id,
            services: services.handle(),
            requests,
            remote,
            terms: Terms::COMMANDS,
            watcher: observer.watcher(),
            stop: stop.clone(),
            home: home.path().into(),
            health: sensors.health.clone(),
            published,
            tunnels: planner.tunnels.clone(),
            application: Arc::default(),
            lock: Arc::downgrade(&lock),
            runtime: tokio::runtime::Handle::current(),
        };
        #[cfg(feature = "net")]
        services.connect(client.clone(), &swarm, &hosts);
        #[cfg(feature = "net")]
        services.adopt_last_runs(&node);
        #[cfg(feature = "net")]
        client.begin_history(&lock, head.durable.incarnation.0 == 0).map_err(thread_error)?;

        let driver = Driver {
            node,
            swarm,
            restart: Restart::new(swarm_config),
            swarm_events,
            journal,
            sensors,
            requests: request_queue,
            stop,
            observer,
            terms,
            recorder,
            planner,
            feed: application::Feed(client.application.clone()),
            remote: remote::Remote::new(calls, client.clone(), is_gateway),
            services,
            state: driver::State::beginning_with(dates, &home),
        };
        Ok(Self {
            id,
            client,
            task: spawn(driver.run()),
            #[cfg(feature = "net")]
            hosts,
            _publisher: publisher,
            _lock: lock,
        })
    }

    /// Its id.
    pub fn id(&self) -> NodeId {
        self.id
    }

    /// The services that are part of this program.
    #[cfg(feature = "net")]
    pub(crate) fn hosts(&self) -> Hosts {
        self.hosts.clone()
    }

    /// A handle that can be cloned and shared.
    pub fn client(&self) -> Client {
        self.client.clone()
    }

    /// Waits until the node stops by itself.
    ///
    /// # Errors
    /// Why it stopped.
    pub async fn stopped(&mut self) -> Result<(), RunError> {
        (&mut self.task).await.map_err(|error| RunError::Bug(error.to_string()))?
    }

    /// Stops the node: what was sent is flushed, peers see the connection close.
    ///
    /// # Errors
    /// The node had stopped by itself before, and why.
    pub async fn shutdown(mut self) -> Result<(), RunError> {
        self.client.stop().await;
        self.stopped().await
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        // Stop the services first, so that none outlives the node.
        #[cfg(feature = "net")]
        self.hosts.crash();
        self.task.abort();
    }
}

fn config(settings: &Settings, keypair: Keypair, board: Board) -> Config {
    let Settings { name, labels, ticket, membership, preset, .. } = settings.clone();
    Config { keypair, name, cell: CellId::default(), board, labels, ticket, membership, preset }
}

fn swarm_config(settings: &Settings, node: &Config) -> SwarmConfig {
    SwarmConfig {
        identity: node.keypair.clone(),
        listen: settings.listen.clone(),
        mdns: settings.mdns,
        agent: concat!("hedgerow/", env!("CARGO_PKG_VERSION")).to_owned(),
    }
    .with_boot(node.board.boot_id)
}

/// The boards of `Mesh::memory` measure nothing: a test must not depend on its computer.
fn start_sensors(settings: &Settings) -> std::io::Result<Sensors> {
    if settings.listen.iter().any(|address| address.starts_with("/memory/")) {
        return Ok(Sensors::default());
    }
    Sensors::start(&settings.home, services::folders_with_states)
}

fn thread_error(source: std::io::Error) -> StartError {
    StartError::System { what: "a thread", source }
}

fn recorder(settings: &Settings, head: &Head) -> Result<Option<Recorder>, StartError> {
    let begin = |path: PathBuf| {
        Recorder::begin(&path, head).map_err(|source| StartError::Recording { path, source })
    };
    settings.record.clone().map(begin).transpose()
}

/// Locks the folder; waits a moment for the threads of a node that was dropped in this process.
async fn lock_with_timeout(home: &Home) -> Result<HomeLock, HomeError> {
    const STEP: Duration = Duration::from_millis(20);
    let mut waited = Duration::ZERO;
    loop {
        match home.lock() {
            Err(HomeError::Locked(_)) if waited < LOCK_TIMEOUT => tokio::time::sleep(STEP).await,
            other => return other,
        }
        waited += STEP;
    }
}

/// Opens the journal. Returns it with its recovered state and the key of the node.
fn open_journal(home: &Home) -> Result<(Journal, Durable, Keypair), StartError> {
    let (mut journal, durable) = Journal::open(home.journal())?;
    let identity = home.identity(durable.identity)?;

    if let Some(fault) = faults::volatile(home.path()) {
        if needs_disk(&durable, identity.public()) {
            return Err(HomeError::Frozen(home.path().to_owned()).into());
        }
        tracing::warn!("{}", fault.text);
    }

    if durable.identity.is_none() {
        let first = [Record::Identity(identity.public())];
        let failed = |source| JournalError::Io { what: "write", path: home.journal(), source };
        journal.append(&first).map_err(failed)?;
    }
    home.confirm_identity()?;
    Ok((journal, durable, identity))
}

/// Whether the journal records a role that needs a persistent disk: one of several voters, or a service with a state.
fn needs_disk(durable: &Durable, me: NodeId) -> bool {
    let voters = durable.table.as_ref().map(|table| table.electorate()).unwrap_or_default();
    let is_one_of_several_voters = voters.len() > 1 && voters.contains(&me);

    let orders = durable.assigned.values().filter_map(|own| durable.specs.get(&own.row.spec));
    let mut actions = orders.filter_map(|stored| Some(stored.order.peek().ok()?.action));
    let has_state = |action| matches!(action, Action::Run(spec) if spec.state.is_some());

    is_one_of_several_voters || actions.any(has_state)
}

impl From<SwarmError> for ListenError {
    fn from(error: SwarmError) -> Self {
        let wants_other_address =
            matches!(error, SwarmError::PortInUse { .. } | SwarmError::Listen { .. });
        Self {
            message: error.to_string(),
            advice: error.advice(),
            wants_other_address,
            wants_no_mdns: matches!(error, SwarmError::Mdns(_)),
        }
    }
}
