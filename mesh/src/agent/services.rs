//! The driver's side of services: their runtime, their copies, their names on the LAN, and updates.
//!
//! A program without the feature `net` has `no_services.rs` in place of this module.

mod alerts;
mod capacity;
mod client;
mod confirm;
mod data;
mod findings;
mod folders;
mod followers;
mod history;
mod largest_user;
mod lineage;
mod local;
mod local_paths;
mod memory_limits;
mod monitor;
#[cfg(feature = "orders")]
mod orders;
mod path_probes;
mod power;
mod pulls;
mod removed;
mod revisions;
mod scaling;
mod scrub;
mod settings;
mod states;
#[cfg(feature = "containers")]
mod stopped_containers;
mod store_board;
#[cfg(feature = "orders")]
mod successors;
mod sweep;
mod sync_gaps;
pub(crate) mod undo;
mod uploads;
mod usage;
#[cfg(feature = "containers")]
mod warm;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use hedgerow_copies::Copies;
use hedgerow_copies::error::StorageError;
use hedgerow_copies::log::{self, Session};
use hedgerow_copies::preflight::PlannedUpdate;
use hedgerow_copies::queue::StoreWorkers;
use hedgerow_copies::worker::undo::NextVersion;
use hedgerow_core::base::id::{Epoch, Keypair, NodeId};
use hedgerow_core::interface::io::{Effect, Exit, Input, PublishedView, Report};
use hedgerow_core::interface::journal::Record;
use hedgerow_core::interface::lineage::LineageReport;
use hedgerow_core::interface::power::Switch;
use hedgerow_core::node::Node;
use hedgerow_core::service::order::Instance;
use hedgerow_core::state::holdings::Held;
use hedgerow_core::state::table::CheckpointId;
use hedgerow_core::trust::record::Board;
use hedgerow_network::names::{self, Conflicts, Names};
use hedgerow_network::publish::{self, Places};
use hedgerow_network::swarm::{Swarm, SwarmEvent};
use hedgerow_sys::places::service_folder;
use hedgerow_sys::tasks::{spawn, spawn_blocking};
use tokio::sync::{broadcast, mpsc, watch};

pub use self::alerts::{ALERTS_TOPIC, AlertCall};
pub(super) use self::client::Handle;
use self::data::{Query, board_names, query_through};
pub(super) use self::folders::folders_with_states;
pub use self::local::Detail;
pub(super) use self::local::LocalInstance;
pub use self::pulls::PullCall;
use self::revisions::Assignments;
pub(crate) use self::scaling::Policies;
pub(crate) use self::settings::DesiredSettings;
use self::settings::HostedSettings;
use self::sweep::Sweeper;
use super::error::StartError;
use super::{Settings, telemetry};
use crate::board::facts::memory_bytes;
use crate::board::home::HomeLock;
use crate::runtime::hosts::Hosts;
use crate::runtime::usage::Metering;
use crate::runtime::{PauseReport, Reported, Start, Workloads};
use crate::updates::{self, Program, Updates};

/// The variable with the secret by which a job with `reads_all` authenticates itself.
#[cfg(feature = "control")]
pub(crate) const READER_TOKEN: &str = "READER_TOKEN";
/// Capacity of the queue of queries for the driver.
const QUERIES_MAX: usize = 16;

/// The stores of this board.
pub(super) type Stores = StoreWorkers;

/// The settings for services that the embedding program provides.
#[derive(Clone, Debug)]
pub(crate) struct Options {
    /// The services that are part of this program.
    pub(crate) hosts: Hosts,
    /// The file of this program, if the board installs updates.
    pub(crate) installed: Option<PathBuf>,
    /// Set if that program is not `hedgerow`.
    pub(crate) application: Option<Arc<updates::application::Application>>,
    /// Its policies for scaling.
    pub(crate) policies: Policies,
    /// Whether this is the second node of a gateway.
    pub(crate) is_gateway: bool,
}

/// The part of the driver that runs and replicates services.
pub(super) struct Services {
    workloads: Workloads,
    reported: mpsc::Receiver<Reported>,
    copies: Copies,
    copied: mpsc::Receiver<Input>,
    updates: Updates,
    sweeper: Sweeper,
    lineage: lineage::LineageDriver,
    assignments: Assignments,
    upload_fetcher: uploads::UploadFetcher,
    policies: Policies,
    queries: (mpsc::Sender<Query>, mpsc::Receiver<Query>),
    metering: Metering,
    switches: broadcast::Sender<Switch>,
    telemetry: Arc<telemetry::Shared>,
    /// The memory of other programs at the start, if this board reports it.
    other_memory: Option<u64>,
    _names: Option<Names>,
    name_conflicts: Conflicts,
    is_gateway: bool,
    is_witness: bool,
}

/// Something that the driver must pass to [`Services::on_event`].
pub(super) enum ServiceEvent {
    Pause(PauseReport),
    Input(Input),
    Updates(updates::Call),
    Query(Query),
}

impl Services {
    /// Adopts the instances that an earlier agent left running, and starts the thread of updates.
    pub(super) fn start(
        settings: &Settings,
        Options { hosts, installed, application, policies, is_gateway }: Options,
        (home, lock): (&Path, &Arc<HomeLock>),
        identity: Keypair,
        stores: Stores,
        places: watch::Receiver<Places>,
        board: &Board,
    ) -> Result<Self, StartError> {
        stores.set_board(store_board::StoreBoard::new(home, installed.as_deref()));
        let (workloads, reported) =
            Workloads::open(&settings.shim, home, identity.public(), stores.clone(), hosts)?;
        let program = installed.map(|installed| Program { installed, application });
        let updates = Updates::start((home, lock), identity, (program, is_gateway), &workloads)
            .map_err(|source| StartError::System { what: "the thread of updates", source })?;

        let sweeper = Sweeper::new(home, stores.clone(), workloads.workers());
        let queries = mpsc::channel(QUERIES_MAX);
        let (copies, copied) = Copies::new(stores);

        let query_sender = queries.0.clone();
        let name_conflicts = Conflicts::default();
        let names = settings.mdns.then(|| {
            let boards = move || board_names(query_sender.clone());
            let addresses = publish::hosts_of(&settings.listen);
            names::start(addresses, places, boards, name_conflicts.clone())
        });

        // An operator who sets `memory` has allowed for other programs. The boards of a test must not depend on its computer.
        let with_others = board.memory_bytes == memory_bytes("MemTotal")
            && !settings.listen.iter().any(|address| address.starts_with("/memory/"));
        let mut meter = workloads.meter();
        let other_memory = with_others.then(|| meter.others()).flatten();
        let metering = meter
            .start(with_others)
            .map_err(|source| StartError::System { what: "a thread", source })?;

        Ok(Self {
            workloads,
            reported,
            copies,
            copied,
            updates,
            sweeper,
            lineage: lineage::LineageDriver::new(home),
            assignments: Assignments::default(),
            upload_fetcher: uploads::UploadFetcher::default(),
            policies,
            queries,
            metering,
            switches: broadcast::Sender::new(power::SWITCHES_MAX),
            telemetry: telemetry::Shared::new(home, lock),
            other_memory,
            _names: names,
            name_conflicts,
            is_gateway,
            is_witness: board.is_witness(),
        })
    }

    /// The second node of a gateway does nothing for a service, whatever its mesh orders.
    pub(super) fn is_gateway(&self) -> bool {
        self.is_gateway
    }

    /// Whether this node neither publishes ports nor accepts the streams of services. A witness may have a public address.
    pub(super) fn is_passive(&self) -> bool {
        self.is_gateway || self.is_witness
    }

    /// The inputs that the node must get before it starts.
    pub(super) fn first_inputs(&self) -> Vec<Input> {
        self.other_memory.map(Input::OtherMemory).into_iter().chain([self.drills()]).collect()
    }

    fn drills(&self) -> Input {
        Input::Drills(self.workloads.drill_results.borrow().clone())
    }

    pub(super) fn handle(&self) -> Handle {
        Handle {
            workers: self.workloads.workers(),
            compression: self.copies.compression(),
            images: self.workloads.images().as_ref().map(Arc::downgrade),
            #[cfg(feature = "containers")]
            firewall: self.workloads.firewall(),
            updates: self.updates.handle.clone(),
            queries: self.queries.0.clone(),
            telemetry: self.telemetry.clone(),
            hosted_settings: HostedSettings::default(),
            switches: self.switches.clone(),
            waiting: uploads::Waiting::default(),
            alerts: alerts::Alerts::default(),
            pulls: pulls::Pulls::default(),
            monitor: monitor::Monitor::default(),
            largest_user: largest_user::LargestUser::default(),
            path_probes: path_probes::PathProbes::default(),
            unshared_paths: local_paths::UnsharedPaths::default(),
            name_conflicts: self.name_conflicts.clone(),
        }
    }

    /// Starts the work that goes through the node: revisions, uploaded states, telemetry, and releases that become orders. Call this
    /// before the driver runs.
    pub(super) fn connect(&mut self, client: super::Client, swarm: &Swarm, hosts: &Hosts) {
        if self.is_gateway {
            return;
        }

        self.use_swarm(swarm);
        #[cfg(feature = "orders")]
        self.updates.give_orders_to(Arc::new(client.clone()));
        #[cfg(feature = "orders")]
        spawn(client.clone().forget_former_identities());

        if self.workloads.has_shim() {
            client.mark_sync_gap();
        }
        client.host_maps(hosts);
        client.spawn(client.clone().declare_maps(None));
        self.upload_fetcher.start(client.clone());
        self.workloads.read_through(client.reader());

        telemetry::start(client.clone(), self.metering.gauge.clone());
        spawn(client.clone().supply_free_cpu());
        let with_others = self.other_memory.is_some();
        spawn(client.clone().supply_free_capacity(self.metering.gauge.clone(), with_others));
        scaling::start(&client, self.policies.clone());

        spawn(client.clone().send_magic_packets(client.switches()));
        spawn(client.clone().replicate_undo_states());
        spawn(client.clone().scrub_monthly());
        spawn(client.clone().keep_history());
        #[cfg(feature = "containers")]
        hedgerow_sys::tasks::spawn(client.clone().keep_warm());
        self.assignments.start(client);
    }

    /// Waits for the next event. Nothing is lost if the future is dropped.
    pub(super) async fn next(&mut self) -> ServiceEvent {
        tokio::select! {
            biased;
            Some((instance, report)) = self.reported.recv() => {
                ServiceEvent::Input(Input::Workload { instance, report })
            }
            Some(report) = self.workloads.pauses.recv() => ServiceEvent::Pause(report),
            Ok(()) = self.workloads.drill_results.changed() => ServiceEvent::Input(self.drills()),
            Some(outcome) = self.copied.recv() => ServiceEvent::Input(outcome),
            Some(call) = self.updates.call() => ServiceEvent::Updates(call),
            Some(query) = self.queries.1.recv() => ServiceEvent::Query(query),
            Some(bytes) = self.metering.others.recv() => ServiceEvent::Input(Input::OtherMemory(bytes)),
            else => std::future::pending().await,
        }
    }

    /// Returns the input for the node, and whether the published ports may have changed.
    pub(super) fn on_event(
        &mut self,
        event: ServiceEvent,
        node: &Node,
        swarm: &Swarm,
    ) -> (Option<Input>, bool) {
        match event {
            ServiceEvent::Input(Input::Workload { instance, report })
                if !self.workloads.workers().accept(&instance, &report, node) =>
            {
                (None, false)
            }
            ServiceEvent::Input(mut input) => {
                if let Input::Fetched { instance, id, result: Ok(_), .. } = &input
                    && !id.is_given()
                {
                    self.workloads.on_fetched(instance, id.epoch, swarm);
                    self.sweeper.on_fetched(instance, id.epoch);
                }
                match &input {
                    Input::Lineage(
                        LineageReport::Preserved(..) | LineageReport::DiskReturned(..),
                    ) => self.sweeper.schedule_sweep(),
                    Input::Lineage(LineageReport::DiskMissing(instance)) => {
                        self.workloads.on_disk_missing(instance)
                    }
                    _ => {}
                }
                if let Input::Spoilt { instance, .. } = &input
                    && let Some(check) = standby_check(instance, node)
                {
                    // Until the next periodic check, a damaged copy would count as protection.
                    self.execute(check, node, swarm);
                }

                self.copies.before(&mut input, node);
                (Some(input), false)
            }
            ServiceEvent::Pause(report) => (report.into_input(&self.workloads.workers()), false),
            ServiceEvent::Updates(call) => (None, call.answer(node, swarm)),
            ServiceEvent::Query(query) => {
                query(self, node);
                (None, false)
            }
        }
    }

    /// Whether this input is an exit or a failed capture that is normal in a planned move. The resulting event has only
    /// a text, so the input must be checked. Call this once for each input.
    pub(super) fn take_routine(&self, input: &Input) -> bool {
        match input {
            Input::Captured { instance, id, .. } => self.copies.take_too_early(instance, *id),
            Input::Workload { report: Report::Ended { exit, .. }, .. } => *exit == Exit::Stopped,
            _ => false,
        }
    }

    /// Executes an effect about an instance or its states. Returns the result if it is known at once.
    pub(super) fn execute(&mut self, effect: Effect, node: &Node, swarm: &Swarm) -> Option<Input> {
        if self.is_witness && !matches!(effect, Effect::Switch(_)) {
            return super::refusal::refuse(effect, "this member is a witness");
        }

        self.sweeper.before(&effect, node);
        match effect {
            Effect::Start { instance, epoch, until, kill_bound, spec, begin } => {
                self.copies.inboxes.close(&instance);
                let version = NextVersion::of(node, &instance, &spec);
                let start = Start {
                    spec: node.decrypt(&instance, &spec),
                    turn: node.job_turn(&instance),
                    on_trial: node.is_on_trial(&instance),
                    replaces: node.tried_against(&instance).cloned(),
                    taken_over: node.was_taken_over(&instance),
                    replays_log: node.replays_log(&instance),
                    continues_folder: node.continues_folder(&instance),
                    instance,
                    epoch,
                    until,
                    kill_bound,
                    version,
                    begin,
                };
                self.workloads.start(start, swarm);
            }
            Effect::Check { instance, order, spec } => {
                let update = PlannedUpdate::of(node, &instance, &order, &spec);
                let spec = node.decrypt(&instance, &spec);
                self.workloads.follow_standbys(node);
                self.workloads.check(instance, order, spec, update, swarm);
            }
            Effect::Calendar { instance, question } => {
                self.workloads.report_due_times(instance, question)
            }
            Effect::Extend { instance, until, .. } => self.workloads.extend(&instance, until),
            Effect::KeepAside { instance, epoch } => {
                self.copies.keep_aside(&instance, self.workloads.folder(&instance), epoch);
            }
            Effect::Stop { instance, kill } => self.workloads.end(&instance, kill, node, swarm),
            Effect::Capture { instance, id, freeze, unless } => {
                return self.capture(instance, (id, unless), freeze, node);
            }
            Effect::Switch(switch) => drop(self.switches.send(switch)),
            Effect::Thaw { instance } => self.workloads.thaw(&instance),
            Effect::Fsyncs { instance, epoch, need } => {
                self.copies.feeds.need(&instance, epoch, need)
            }
            Effect::Serve { instance, to } => {
                self.copies.serve(instance.clone(), &to, node.served_follower(&instance));
            }
            Effect::Fetch { instance, id, from, spec } => {
                self.copies.fetch(swarm, instance, id, from, spec);
            }
            Effect::Keep { instance, states } => self.copies.keep(&instance, states),
            Effect::Commit { instance, ticket, outcome } => {
                self.workloads.commit(&instance, ticket, outcome);
            }
            Effect::Connect { .. }
            | Effect::Disconnect { .. }
            | Effect::Admit { .. }
            | Effect::Send { .. }
            | Effect::Persist { .. }
            | Effect::Reply { .. }
            | Effect::Topics(_)
            | Effect::Event(_) => unreachable!("the driver carries these out"),
        }
        None
    }

    /// Begins a capture. Returns its result only if it cannot begin.
    fn capture(
        &mut self,
        instance: Instance,
        ids: (CheckpointId, Option<CheckpointId>),
        freeze: bool,
        node: &Node,
    ) -> Option<Input> {
        self.adopt_stopped_folder(&instance, node, freeze);
        let folder = self.workloads.folder(&instance);
        let freezer = self.workloads.workers().freezer(&instance, freeze);
        let begun = self.copies.capture(&instance, ids, folder, freeze, freezer, node.members());
        Some(Input::Captured { instance, id: ids.0, result: Err(begun.err()?.to_string()) })
    }

    /// Tells a store which of its states are checkpoints.
    pub(super) fn on_persist(&self, record: &Record) {
        if let Record::Pinned { instance, states } = record
            && let Some(queue) = self.copies.store(instance)
        {
            let states = states.clone();
            queue.put(move |worker| worker.storage.catalog.record_checkpoints(&states));
        }
    }

    /// The network layer has started, or started again.
    pub(super) fn use_swarm(&self, swarm: &Swarm) {
        self.copies.feeds.use_swarm(swarm);
    }

    /// A peer was admitted on a new connection.
    pub(super) fn on_admitted(&self, peer: &NodeId) {
        self.copies.on_admitted(peer);
    }

    /// Serves a stream for states, logs, updates or image blobs.
    pub(super) fn on_stream(&mut self, event: SwarmEvent) {
        match event {
            SwarmEvent::Bulk { peer, stream } => self.copies.on_stream(peer, stream),
            SwarmEvent::Log { peer, stream } => {
                let queries = self.queries.0.clone();
                let open = move |instance, epoch| open_inbox(queries, instance, epoch, peer);
                self.copies.answer(peer, log::receive(stream, open));
            }
            SwarmEvent::Updates { peer, stream } => self.updates.on_stream(peer, stream),
            SwarmEvent::Parts { peer, stream } => {
                if let Some(images) = self.workloads.images() {
                    self.copies.answer(peer, images.serve(peer, stream));
                }
            }
            _ => {}
        }
    }

    /// Opens the gates of trials, sets the data of removed services aside, and fetches revisions and uploaded states.
    /// Called after each round of inputs.
    pub(super) fn watch(&mut self, node: &Node) {
        self.workloads.workers().follow_trials(node);
        self.workloads.workers().follow_parked(node);
        self.workloads.follow_drills(node);
        self.sweeper.watch(node);
        self.lineage.watch(node, &self.copies);
        self.assignments.watch(node);
        self.upload_fetcher.watch(node);
    }

    /// Removes the images that no service needs, and retries a postponed sweep. Called periodically.
    pub(super) fn clean_up(&mut self, node: &Node) {
        self.sweeper.retry(node);
        if let Some(containers) = data::needed_containers(node) {
            self.workloads.clean_up(containers);
        }
    }

    /// The published ports of the services that run on every board.
    pub(super) fn everywhere_ports(&self) -> Vec<PublishedView> {
        self.workloads.everywhere.published()
    }

    /// Stops the services that run on every board: this board is not a member any longer.
    pub(super) fn stop_everywhere(&self) {
        self.workloads.everywhere.stop();
    }
}

/// The check of an instance, if the table says that this board could take it over.
fn standby_check(instance: &Instance, node: &Node) -> Option<Effect> {
    let row = node.directory().newest()?.table.row(instance)?;
    let spec = Box::new(node.ordered(instance)?.0.clone());
    let protects = row.standby == Some(node.id()) && row.ready && row.able == Some(true);
    protects.then(|| Effect::Check { instance: instance.clone(), order: row.spec, spec })
}

/// Begins to receive the write log of an instance from a peer, if the node allows that.
async fn open_inbox(
    queries: mpsc::Sender<Query>,
    instance: Instance,
    epoch: Epoch,
    from: NodeId,
) -> Option<Arc<Session>> {
    let opened = query_through(&queries, move |services, node| {
        let open =
            || services.copies.inboxes.open(&instance, epoch.0, node.newest_state(&instance));
        node.takes_log(&instance, epoch, from).then(open)
    });
    let opened = opened.await.ok()??;
    opened.inspect_err(|error| tracing::warn!(%error, "a write log cannot be received")).ok()
}

/// Opens the stores on a blocking thread: there may be much to read. Returns the stores, their states, and the first
/// inputs for the node.
pub(super) async fn open_stores(home: &Path) -> Result<(Stores, Held, Vec<Input>), StartError> {
    let home = home.to_owned();
    let open = move || {
        let (store_workers, held) = StoreWorkers::open(&home)?;
        store_workers.clean_up_moves();
        let mut inputs = store_workers.dates();
        inputs.extend(lineage::first_inputs(&home, &store_workers));
        Ok::<_, StorageError>((store_workers, held, inputs))
    };

    let opened = spawn_blocking(open).await;
    let failed = |source| StartError::System { what: "the stores of copies", source };
    opened
        .map_err(|error| failed(io::Error::other(error)))?
        .map_err(|error| failed(io::Error::other(error)))
}

/// The folder with the sockets of container supervisors.
pub(super) fn supervisors(home: &Path) -> publish::Folders {
    let home = home.to_owned();
    Box::new(move |instance| {
        Some(service_folder(&home, instance).join(hedgerow_shim::view::CONTAINERS))
    })
}
