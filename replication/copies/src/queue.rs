//! The stores of this board: one for each instance, and each with its own thread.
//!
//! Only its own thread uses a store, for one job after another. So captures, packing, the end of a fetch and the removal of
//! old states never overlap. And a slow disk job delays neither another instance nor the driver.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};
use std::time::Duration;

use hedgerow_core::base::bounded::List;
use hedgerow_core::interface::io::Input;
use hedgerow_core::service::order::Instance;
use hedgerow_core::state::holdings::Held;
use hedgerow_core::trust::record::Name;
use hedgerow_sys::layout::COPIES;
use hedgerow_sys::places;
use hedgerow_sys::threads::SpawnThread as _;
use rustix::fs::{FlockOperation, flock};
use tokio::sync::{Notify, mpsc, oneshot};

use crate::board::Board;
use crate::error::StorageError;
use crate::further_disk::{DiskError, MountId};
use crate::layout::LogFolder;
use crate::locked;
use crate::manifests::create_durably;
use crate::site::{InputSender, Site};
use crate::worker::StoreWorker;

/// Jobs that wait for one store.
const JOBS_MAX: usize = 64;
/// How long the threads of a node that was just dropped may take to end.
const LOCK_TIMEOUT: Duration = Duration::from_secs(10);

type Job = Box<dyn FnOnce(&mut StoreWorker) + Send>;

/// All stores. Cheap to clone.
#[derive(Clone, Debug)]
pub struct StoreWorkers {
    pub(crate) home: PathBuf,
    stores: Arc<Mutex<Stores>>,
    /// Notified when a store was opened again, perhaps on another disk.
    pub(crate) reopened: Arc<Notify>,
    /// Only one process, and one node in it, uses these stores at a time.
    lock: Arc<File>,
    inputs: InputSender,
    board: Arc<OnceLock<Box<dyn Board>>>,
}

#[derive(Debug, Default)]
struct Stores {
    queues: BTreeMap<Instance, Queue>,
    /// The stores that take no jobs.
    closed: BTreeMap<Instance, Closed>,
    /// Held while the data of an instance moves, or its disk comes or goes.
    place_locks: BTreeMap<Instance, Arc<Mutex<()>>>,
}

struct Closed {
    /// For users.
    why: String,
    is_missing: bool,
    /// The jobs that run when the store is open again.
    deferred: Vec<Job>,
}

impl std::fmt::Debug for Closed {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.why.fmt(f)
    }
}

impl StoreWorkers {
    /// Opens every store of the board with the data folder `home`, and lists its complete states. Blocks.
    pub fn open(home: &Path) -> Result<(Self, Held), StorageError> {
        let root = home.join(COPIES);
        let failed = |path: &Path| {
            let path = path.to_owned();
            move |source| StorageError::Io { path, source }
        };

        create_durably(&root).map_err(failed(&root))?;
        let path = root.join(".lock");
        let lock = File::create(&path).and_then(lock_with_timeout).map_err(failed(&path))?;

        places::load(home);
        let (stores, reopened, inputs, board) = Default::default();
        let store_workers =
            Self { home: home.to_owned(), stores, reopened, lock: Arc::new(lock), inputs, board };

        let mut instances = Vec::new();
        for entry in fs::read_dir(&root).map_err(failed(&root))? {
            let name = entry.map_err(failed(&root))?.file_name();
            instances.extend(name.to_str().and_then(instance_of));
        }
        instances.retain(|instance| store_workers.data_folder(instance) == home);
        for (name, data_folder) in places::on_further_disks(home) {
            for instance in instances_named(&name) {
                if MountId::of(&data_folder).is_none() {
                    store_workers.mark_missing(&instance);
                } else if store_workers.folder(&instance).exists() {
                    instances.push(instance);
                }
            }
        }

        let mut held = Held::new();
        for instance in instances {
            let mut worker = store_workers.worker(&instance);
            if is_removed(&mut worker) {
                continue;
            }
            match worker.storage.stored_states() {
                Ok(states) if states.is_empty() => {}
                Ok(states) => drop(held.insert(instance.clone(), states.into_iter().collect())),
                Err(error) => tracing::error!(%instance, %error, "a store cannot be used"),
            }

            let queue = store_workers.start(&mut store_workers.all().queues, worker)?;
            // After a reboot, a btrfs image must be mounted before anybody looks for the state folder.
            queue.put(|worker| {
                worker.storage.in_place().resume_deletion();
                worker.images.clean_image();
            });
        }
        Ok((store_workers, held))
    }

    /// Reports unreadable states to the node from now on.
    pub(crate) fn report_to(&self, inputs: &mpsc::Sender<Input>) {
        let _ = self.inputs.set(inputs.downgrade());
    }

    /// Call it before a service starts.
    pub fn set_board(&self, board: impl Board + 'static) {
        let _ = self.board.set(Box::new(board));
    }

    pub(crate) fn may_return_to_0_4(&self) -> bool {
        self.board.get().is_some_and(|board| board.may_return_to_0_4())
    }

    /// The times at which the states were stored, as inputs for the node. Blocks.
    pub fn dates(&self) -> Vec<Input> {
        self.queues().iter().filter_map(Queue::dates).collect()
    }

    /// The queue of an instance's store; the store is made when it is first used.
    pub fn of(&self, instance: &Instance) -> Result<Queue, StorageError> {
        let mut all = self.all();
        if let Some(closed) = all.closed.get(instance) {
            return Err(StorageError::Closed(closed.why.clone()));
        }
        match all.queues.get(instance) {
            Some(queue) => Ok(queue.clone()),
            None => self.start(&mut all.queues, self.worker(instance)),
        }
    }

    /// The queue of an instance's store, if there is one.
    pub fn known(&self, instance: &Instance) -> Option<Queue> {
        let all = self.all();
        all.queues.get(instance).filter(|_| !all.closed.contains_key(instance)).cloned()
    }

    /// The queues of all stores.
    pub fn queues(&self) -> Vec<Queue> {
        let all = self.all();
        all.queues.values().filter(|it| !all.closed.contains_key(&it.instance)).cloned().collect()
    }

    /// The instances whose disk is missing.
    pub fn missing(&self) -> Vec<Instance> {
        let all = self.all();
        all.closed.iter().filter(|(_, it)| it.is_missing).map(|(of, _)| of.clone()).collect()
    }

    /// Why the store of an instance takes no jobs, for users.
    pub fn why_closed(&self, instance: &Instance) -> Option<String> {
        Some(self.all().closed.get(instance)?.why.clone())
    }

    /// Whether the disk of an instance is missing, or the node does not know yet that it is back.
    pub fn is_missing(&self, instance: &Instance) -> bool {
        self.all().closed.get(instance).is_some_and(|it| it.is_missing)
    }

    /// Whether a store has a thread, also if it takes no jobs.
    pub(crate) fn has_store(&self, instance: &Instance) -> bool {
        self.all().queues.contains_key(instance)
    }

    pub(crate) fn place_lock(&self, instance: &Instance) -> Arc<Mutex<()>> {
        self.all().place_locks.entry(instance.clone()).or_default().clone()
    }

    /// The store takes no further jobs, because its disk is missing.
    pub(crate) fn mark_missing(&self, instance: &Instance) {
        let why = DiskError::Missing(self.data_folder(instance)).to_string();
        self.all()
            .closed
            .insert(instance.clone(), Closed { why, is_missing: true, deferred: Vec::new() });
    }

    /// The store takes no further jobs. Blocks until nothing writes to it.
    pub(crate) fn close(&self, instance: &Instance, why: String) {
        self.all()
            .closed
            .insert(instance.clone(), Closed { why, is_missing: false, deferred: Vec::new() });
        self.close_store(instance);
    }

    /// Ends the thread of a store that takes no jobs, and the log that it receives. Blocks.
    pub(crate) fn close_store(&self, instance: &Instance) {
        let Some(queue) = self.all().queues.remove(instance) else { return };
        queue.site.close_inbox();

        let (sender, dropped) = oneshot::channel();
        let _ = queue.wait(move |worker| worker.on_drop = Some(sender));
        let _ = dropped.blocking_recv();
        queue.site.recorder.set_on(false);
        queue.site.recorder.close();
    }

    /// Gives a closed store a thread again. It takes jobs after [`Self::admit`]. Blocks.
    pub(crate) fn reopen(&self, instance: &Instance) -> Option<Queue> {
        let mut worker = self.worker(instance);
        if is_removed(&mut worker) {
            worker = self.worker(instance);
        }

        self.reopened.notify_one();
        let started = self.start(&mut self.all().queues, worker);
        started
            .inspect_err(|error| tracing::error!(%instance, %error, "a store cannot be used"))
            .ok()
    }

    pub(crate) fn admit(&self, instance: &Instance) {
        let mut all = self.all();
        let deferred = all.closed.remove(instance).into_iter().flat_map(|it| it.deferred);
        if let Some(queue) = all.queues.get(instance) {
            deferred.for_each(|job| _ = queue.put(job));
        }
    }

    /// As [`Queue::put`]. A closed store gets the job when it is open again.
    pub fn put(
        &self,
        instance: &Instance,
        job: impl FnOnce(&mut StoreWorker) + Send + 'static,
    ) -> bool {
        if let Some(Closed { deferred, .. }) = self.all().closed.get_mut(instance) {
            return (deferred.len() < JOBS_MAX).then(|| deferred.push(Box::new(job))).is_some();
        }
        self.of(instance).is_ok_and(|queue| queue.put(job))
    }

    /// Where an instance has its write log.
    pub fn log_folder(&self, instance: &Instance) -> LogFolder {
        LogFolder::in_store(&self.folder(instance))
    }

    /// The folder in which the service of an instance runs.
    pub fn service_folder(&self, instance: &Instance) -> PathBuf {
        places::service_folder(&self.home, &instance.to_string())
    }

    pub(crate) fn data_folder(&self, instance: &Instance) -> PathBuf {
        places::data_folder_of(&self.home, &instance.to_string())
    }

    pub(crate) fn folder(&self, instance: &Instance) -> PathBuf {
        self.data_folder(instance).join(COPIES).join(store_name(instance))
    }

    fn worker(&self, instance: &Instance) -> StoreWorker {
        StoreWorker::new(Site {
            instance: instance.clone(),
            folder: self.folder(instance),
            service: self.service_folder(instance),
            inbox_lock: Arc::default(),
            inbox: Arc::default(),
            recorder: Arc::default(),
            is_history_shortened: Arc::default(),
            inputs: self.inputs.clone(),
            board: self.board.clone(),
        })
    }

    /// Starts the thread of a store, and adds its queue to `all`.
    fn start(
        &self,
        all: &mut BTreeMap<Instance, Queue>,
        mut worker: StoreWorker,
    ) -> Result<Queue, StorageError> {
        let (jobs, mut queue) = mpsc::channel::<Job>(JOBS_MAX);
        let instance = worker.site.instance.clone();
        let (path, site) = (worker.site.folder.clone(), Arc::new(worker.site.clone()));

        let lock = self.lock.clone();
        let serve = move || {
            while let Some(job) = queue.blocking_recv() {
                worker.run(job);
                if worker.on_drop.is_some() {
                    // The jobs that wait still run, because the node may need their results.
                    queue.close();
                }
            }
            // The thread shares the lock, so that the stores stay locked until this one is closed.
            drop((worker, lock));
        };
        std::thread::Builder::new()
            .name("hedgerow-copies".to_owned())
            .spawn_boxed(serve)
            .map_err(|source| StorageError::Io { path, source })?;

        let queue = Queue { instance: instance.clone(), jobs, site };
        all.insert(instance, queue.clone());
        Ok(queue)
    }

    fn all(&self) -> MutexGuard<'_, Stores> {
        locked(&self.stores)
    }
}

/// The queue of jobs for one store.
#[derive(Clone, Debug)]
pub struct Queue {
    instance: Instance,
    jobs: mpsc::Sender<Job>,
    pub(crate) site: Arc<Site>,
}

impl Queue {
    /// Gives the store's thread a job, if there is space. Does not wait for it.
    pub fn put(&self, job: impl FnOnce(&mut StoreWorker) + Send + 'static) -> bool {
        self.jobs.try_send(Box::new(job)).is_ok()
    }

    /// Gives the store's thread a job, and waits for the result.
    pub async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut StoreWorker) -> T + Send + 'static,
    ) -> Result<T, StorageError> {
        let (answer, outcome) = oneshot::channel();
        // The caller may have gone away meanwhile.
        let job: Job = Box::new(move |worker| drop(answer.send(work(worker))));
        self.jobs.send(job).await.map_err(|_| self.stuck())?;
        outcome.await.map_err(|_| self.stuck())
    }

    /// Like `run`, for a thread that may block.
    pub fn wait<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut StoreWorker) -> T + Send + 'static,
    ) -> Result<T, StorageError> {
        let (answer, outcome) = oneshot::channel();
        let job: Job = Box::new(move |worker| drop(answer.send(work(worker))));
        self.jobs.blocking_send(job).map_err(|_| self.stuck())?;
        outcome.blocking_recv().map_err(|_| self.stuck())
    }

    /// The times at which its states were stored, as an input for the node. Blocks.
    pub(crate) fn dates(&self) -> Option<Input> {
        let states = self.wait(|worker| worker.storage.dates()).ok()?;
        let (instance, states) = (self.instance.clone(), List::capped(states.into_iter().rev()));
        (!states.is_empty()).then_some(Input::Dated { instance, states })
    }

    pub(crate) fn stuck(&self) -> StorageError {
        StorageError::Stuck(self.instance.clone())
    }
}

/// Finishes a removal that an earlier agent has left. Returns whether the store is gone.
fn is_removed(worker: &mut StoreWorker) -> bool {
    worker.resume_removal().unwrap_or_else(|error| {
        tracing::error!(instance = %worker.site.instance, %error, "its removal cannot be finished");
        false
    })
}

/// The instances that are shown by this name: `web.2` may be a service, or an instance of `web`.
pub(crate) fn instances_named(name: &str) -> impl Iterator<Item = Instance> + use<> {
    Instance::further(name).into_iter().chain(instance_of(&format!("{name}.0")))
}

/// The name of the folder of a store.
pub(crate) fn store_name(instance: &Instance) -> String {
    format!("{}.{}", instance.service, instance.ordinal)
}

/// Parses `NAME.ORDINAL`. Other entries of the folder are not stores.
fn instance_of(name: &str) -> Option<Instance> {
    let (service, ordinal) = name.rsplit_once('.')?;
    let is_plain = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || "-_.".contains(c);
    let is_valid =
        service.starts_with(|c: char| c.is_ascii_alphanumeric()) && service.chars().all(is_plain);

    let instance = Instance { service: Name::capped(service), ordinal: ordinal.parse().ok()? };
    let is_canonical = name == store_name(&instance);
    (is_valid && is_canonical).then_some(instance)
}

fn lock_with_timeout(file: File) -> io::Result<File> {
    const STEP: Duration = Duration::from_millis(20);
    let mut waited = Duration::ZERO;
    loop {
        match flock(&file, FlockOperation::NonBlockingLockExclusive) {
            Ok(()) => return Ok(file),
            Err(rustix::io::Errno::WOULDBLOCK) if waited < LOCK_TIMEOUT => {
                std::thread::sleep(STEP);
                waited += STEP;
            }
            Err(error) => return Err(error.into()),
        }
    }
}
