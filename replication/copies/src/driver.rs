//! The agent's handle: it turns the effects of the node into jobs and transfers, and their results into inputs.

use std::collections::{BTreeMap, BTreeSet};
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::path::PathBuf;
use std::sync::{Arc, Mutex};

use hedgerow_core::base::bounded::List;
use hedgerow_core::base::id::{Epoch, NodeId};
use hedgerow_core::interface::io::{Input, NotFetched, STATES_KEPT_MAX, Transferred};
use hedgerow_core::interface::lineage::LineageReport;
use hedgerow_core::node::Node;
use hedgerow_core::service::order::Instance;
use hedgerow_core::service::spec::ServiceSpec;
use hedgerow_core::state::members::Members;
use hedgerow_core::state::table::CheckpointId;
use hedgerow_core::wire::WIRE_IN_PLACE;
use hedgerow_network::swarm::{BulkStream, Swarm};
use hedgerow_sys::tasks::{SpawnTask as _, spawn_blocking};
use tokio::sync::mpsc;
use tokio::task::{AbortHandle, JoinSet};

use crate::compression::Compression;
use crate::disk_monitor;
use crate::error::{CaptureFailure, FreezeError, StorageError};
use crate::fetch::{FetchError, Fetcher, Job};
use crate::locked;
use crate::log::feed::Feeds;
use crate::log::inbox::Inboxes;
use crate::messages::WireError;
use crate::queue::{Queue, StoreWorkers};
use crate::scans::Freezer;
use crate::serve::{Receivers, Server};
use crate::state::ckpt;
use crate::storage::capture::capture_as;
use crate::superseded::Superseded;
use crate::worker::StoreWorker;

/// Results that wait for the driver.
const INPUTS_MAX: usize = 256;

/// The driver's handle.
#[derive(Debug)]
pub struct Copies {
    /// The write logs that this board sends.
    pub feeds: Feeds,
    /// The write logs that this board receives.
    pub inboxes: Inboxes,
    /// How often a store has lost states with given ids, such as undo states.
    pub given_losses: u64,
    store_workers: StoreWorkers,
    server: Arc<Server>,
    fetcher: Arc<Fetcher>,
    fetching: BTreeMap<Instance, AbortHandle>,
    /// Transfers, and the monitor of further disks. They are aborted when the driver drops this.
    tasks: JoinSet<()>,
    inputs: mpsc::Sender<Input>,
    /// The results in the queue for which [`Copies::take_too_early`] is true.
    too_early: Arc<Mutex<BTreeSet<(Instance, CheckpointId)>>>,
}

impl Copies {
    /// Returns the handle, and the queue that delivers the results.
    pub fn new(store_workers: StoreWorkers) -> (Self, mpsc::Receiver<Input>) {
        let (inputs, outcomes) = mpsc::channel(INPUTS_MAX);
        store_workers.report_to(&inputs);

        let mut tasks = JoinSet::new();
        tasks.spawn_boxed(disk_monitor::run(store_workers.clone(), inputs.clone()));

        let copies = Self {
            feeds: Feeds::new(store_workers.clone(), inputs.clone()),
            inboxes: Inboxes::new(store_workers.clone()),
            server: Arc::new(Server::new(store_workers.clone(), inputs.clone())),
            fetcher: Arc::new(Fetcher::new(store_workers.clone())),
            store_workers,
            given_losses: 0,
            fetching: BTreeMap::new(),
            tasks,
            inputs,
            too_early: Arc::default(),
        };
        (copies, outcomes)
    }

    /// Captures the state of the service in `folder`, unless it is still the state `skip_if`.
    ///
    /// # Errors
    /// Why the capture cannot even be tried, for users. Then there is no result in the queue.
    pub fn capture(
        &self,
        instance: &Instance,
        (id, skip_if): (CheckpointId, Option<CheckpointId>),
        folder: PathBuf,
        last: bool,
        freezer: impl Freezer + Send + 'static,
        members: &Members,
    ) -> Result<(), CaptureFailure> {
        let (inputs, of) = (self.inputs.clone(), instance.clone());
        let too_early = self.too_early.clone();
        let is_known_to_all = members.below(WIRE_IN_PLACE).next().is_none();

        let job = move |worker: &mut StoreWorker| {
            worker.storage.is_known_to_all = is_known_to_all;
            // The node waits for a result, also after a panic. The store's thread survives the panic.
            let captured = AssertUnwindSafe(|| {
                capture_as(&mut worker.storage, &folder, (id, skip_if), last, &freezer)
            });
            let (result, panic) = match catch_unwind(captured) {
                Ok(result) => (result, None),
                Err(panic) => (Err(CaptureFailure::Panicked), Some(panic)),
            };

            if matches!(result, Err(CaptureFailure::NotFrozen(FreezeError::BeingStarted))) {
                locked(&too_early).insert((of.clone(), id));
            }

            let result = result.map_err(|error| error.to_string());
            let has_shrunk = result.is_ok() && worker.storage.in_place().has_shrunk();
            worker.storage.check_free_space();

            // An error means that the driver is gone.
            let _ = inputs.blocking_send(Input::Captured { instance: of.clone(), id, result });
            if has_shrunk {
                worker.site.report(Input::Shrunk(of));
            }

            if let Some(panic) = panic {
                resume_unwind(panic);
            }
        };

        self.store_workers.of(instance)?.put(job).then_some(()).ok_or(CaptureFailure::Behind)
    }

    /// Whether a capture has failed only because its service was being started. Call it once for each
    /// [`Input::Captured`], which has a text and no code.
    pub fn take_too_early(&self, instance: &Instance, id: CheckpointId) -> bool {
        locked(&self.too_early).remove(&(instance.clone(), id))
    }

    /// Tells the node whether an instance has its data outside of its state folder. False if the queue is full.
    pub fn report_data_elsewhere(&self, instance: Instance, is_elsewhere: bool) -> bool {
        self.inputs.try_send(Input::DataElsewhere { instance, is_elsewhere }).is_ok()
    }

    /// Call it before the node gets this input, so that the write logs see it too.
    pub fn before(&mut self, input: &mut Input, node: &Node) {
        match input {
            Input::Fetched { instance, id, result: Ok(_), .. } => {
                self.inboxes.on_stored(instance, *id)
            }
            // The acknowledgements of the write log may depend on a state that is gone.
            Input::Spoilt { instance, states } => {
                self.inboxes.close(instance);
                self.given_losses += u64::from(states.iter().any(|id| id.is_given()));
            }
            Input::Workload { instance, report } => self.feeds.on_report(instance, report),
            Input::Captured { instance, id, result: Ok(capture) } if !capture.unchanged => {
                self.feeds.on_captured(instance, ckpt(*id))
            }
            // A start that the node has ordered without these states must not find the store open.
            Input::Lineage(LineageReport::DiskReturned(instance, _)) => {
                self.store_workers.admit(instance)
            }
            Input::Sending(to) => self.feeds.on_sending(*to),
            Input::Log { instance, report, .. } => self.feeds.adjust_lags(instance, report, node),
            _ => {}
        }
    }

    /// Records that the state in `folder` is to be kept aside.
    pub fn keep_aside(&self, instance: &Instance, folder: PathBuf, epoch: Epoch) {
        let of = instance.clone();
        let job = move |_: &mut StoreWorker| {
            if let Err(error) = Superseded::Split.note(&folder, epoch) {
                tracing::error!(instance = %of, %error, "what it wrote in isolation may be lost");
            }
        };

        if !self.store_workers.put(instance, job) {
            tracing::error!(%instance, "the disk does not keep up: what it wrote in isolation may be lost");
        }
    }

    /// From now on, exactly these boards may fetch this instance's states here.
    pub fn serve(&mut self, instance: Instance, targets: &[NodeId], follower: Option<NodeId>) {
        let follower = follower.filter(|it| !targets.contains(it));
        let to = Receivers { all: targets.iter().copied().chain(follower).collect(), follower };
        self.feeds.serve(&instance, &to);
        self.server.allow(instance, to);
    }

    /// The instances whose history on this board has given way since the last call.
    pub fn take_shorter_histories(&self) -> Vec<Instance> {
        let sites = self.store_workers.queues().into_iter().map(|queue| queue.site);
        sites.filter(|site| site.take_shorter_history()).map(|site| site.instance.clone()).collect()
    }

    /// The queue of an instance's store, if there is one.
    pub fn store(&self, instance: &Instance) -> Option<Queue> {
        self.store_workers.known(instance)
    }

    /// The queue of an instance's store, which is created if necessary. For a state that does not come through
    /// [`Copies::fetch`].
    pub fn store_for(&self, instance: &Instance) -> Result<Queue, StorageError> {
        self.store_workers.of(instance)
    }

    /// The stores of this board.
    pub fn stores(&self) -> StoreWorkers {
        self.store_workers.clone()
    }

    /// The channel that reports such a state to the node.
    pub fn inputs(&self) -> mpsc::Sender<Input> {
        self.inputs.clone()
    }

    /// The number of the transfer of an instance's state to a board, while one is in progress.
    pub fn transfer(&self, instance: &Instance, to: NodeId) -> Option<u64> {
        self.server.transfer(instance, to)
    }

    /// The compression levels for the deltas of this board.
    pub fn compression(&self) -> Compression {
        self.server.compression.clone()
    }

    /// Keeps these states of an instance, and deletes the others.
    pub fn keep(&mut self, instance: &Instance, states: List<CheckpointId, STATES_KEPT_MAX>) {
        let Some(queue) = self.store_workers.known(instance) else { return };
        let of = instance.clone();
        if states.is_empty() {
            self.inboxes.close(instance);
            self.feeds.forget(instance);
        }

        let is_queued = queue.put(move |worker| {
            if let Err(error) = worker.keep(&states) {
                tracing::warn!(instance = %of, %error, "old snapshots stay for now");
            }
        });
        if !is_queued {
            tracing::warn!(%instance, "the disk does not keep up: old snapshots stay for now");
        }
    }

    /// Fetches a state. A transfer that is in progress for the same instance is aborted. With `spec`, the state also gets
    /// ready for a start.
    pub fn fetch(
        &mut self,
        swarm: &Swarm,
        instance: Instance,
        id: CheckpointId,
        from: NodeId,
        spec: Option<Box<ServiceSpec>>,
    ) {
        self.reap();

        let (fetcher, swarm, inputs) = (self.fetcher.clone(), swarm.clone(), self.inputs.clone());
        let job = Job { instance: instance.clone(), id, from };
        let (of, store_workers) = (instance.clone(), self.store_workers.clone());

        let task = self.tasks.spawn_boxed(async move {
            if let Err(why) = place(&store_workers, &of, spec.as_deref()).await {
                let result = Err(NotFetched { own_disk: true, why });
                let _ = inputs.send(Input::Fetched { instance: of, id, from, result }).await;
                return;
            }

            let result = fetcher.fetch(&swarm, job).await;
            if result.as_ref().is_err_and(FetchError::is_own_disk)
                && let Some(queue) = store_workers.known(&of)
            {
                // An error means that the store's thread is gone.
                let _ = queue.run(|worker| worker.storage.check_free_space()).await;
            }
            if let Err(FetchError::Wire(WireError::Garbled(what))) = &result {
                let _ = inputs.send(Input::Garbled { from, what: what.clone() }).await;
            }

            let arrived = result.is_ok();
            let result = result
                .map_err(|error| NotFetched { own_disk: error.is_own_disk(), why: error.why() });
            let queue = store_workers.known(&of);
            if let Some(queue) = queue.as_ref().filter(|_| arrived) {
                // An update may start here from this state, so the job comes before the node learns of the state.
                let writer = spec.as_ref().map(|spec| (spec.digest(), id.epoch));
                queue.put(move |worker| worker.storage.record_writer(writer));
            }

            let _ = inputs.send(Input::Fetched { instance: of, id, from, result }).await;
            if arrived && let (Some(queue), Some(spec)) = (queue, spec) {
                // If the queue is full, the next state triggers this again.
                let _ = queue.put(move |worker| worker.prepare_takeover(&spec, id.epoch));
            }
        });

        if let Some(older) = self.fetching.insert(instance, task) {
            older.abort();
        }
    }

    /// These boards may fetch a state with a given id, until the next offer for this instance.
    pub fn offer_given(&self, instance: Instance, id: CheckpointId, to: Vec<NodeId>) {
        self.server.offer(instance, id, to);
    }

    /// Fetches a state that `from` has [offered](Self::offer_given). The node does not learn of it, so pin it first.
    pub fn fetch_given(
        &self,
        swarm: Swarm,
        instance: Instance,
        id: CheckpointId,
        from: NodeId,
    ) -> impl Future<Output = Result<Transferred, String>> + use<> {
        let fetcher = self.fetcher.clone();
        let queue = self.store_workers.of(&instance);
        Box::pin(async move {
            // Such a state may be in place, and a rollback may start a release that knows no volumes.
            let must_wait = |worker: &mut StoreWorker| {
                worker.site.is_program_on_trial() && !worker.site.has_volume()
            };
            if let Ok(queue) = queue
                && queue.run(must_wait).await.unwrap_or(false)
            {
                return Err("a new version of the program is on trial here".to_owned());
            }

            fetcher.fetch(&swarm, Job { instance, id, from }).await.map_err(|error| error.why())
        })
    }

    /// A peer was admitted on a new connection.
    pub fn on_admitted(&self, peer: &NodeId) {
        self.feeds.on_admitted(peer);
        self.fetcher.on_reconnect(peer);
    }

    /// A peer opened a bulk stream.
    pub fn on_stream(&mut self, peer: NodeId, stream: BulkStream) {
        let (server, ip) = (self.server.clone(), self.feeds.ip_of(peer));
        self.answer(peer, async move { server.serve(peer, ip, stream).await });
    }

    /// Serves a stream of a peer in a task, and reports a peer that breaks the protocol.
    pub fn answer(
        &mut self,
        peer: NodeId,
        serve: impl Future<Output = Result<(), WireError>> + Send + 'static,
    ) {
        self.reap();
        let inputs = self.inputs.clone();
        self.tasks.spawn_boxed(async move {
            match serve.await {
                Err(WireError::Garbled(what)) => {
                    let _ = inputs.send(Input::Garbled { from: peer, what }).await;
                }
                Err(error) => tracing::debug!(peer = %peer.short(), %error, "a bulk stream ended"),
                Ok(()) => {}
            }
        });
    }

    /// Forgets the tasks that have ended.
    fn reap(&mut self) {
        while self.tasks.try_join_next().is_some() {}
        self.fetching.retain(|_, task| !task.is_finished());
    }
}

/// Brings the data of an instance to its disk before a state arrives.
async fn place(
    stores: &StoreWorkers,
    instance: &Instance,
    spec: Option<&ServiceSpec>,
) -> Result<(), String> {
    let Some(spec) = spec.filter(|spec| !stores.is_placed(instance, spec.disk())) else {
        return Ok(());
    };
    let (stores, instance, disk) =
        (stores.clone(), instance.clone(), spec.disk().map(str::to_owned));
    let placed = spawn_blocking(move || stores.place(&instance, disk.as_deref())).await;
    placed.map_err(|error| error.to_string())?.map_err(|error| error.to_string())
}
