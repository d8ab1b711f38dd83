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
use hedgerow_sys::layout::{COPIES, SERVICES};
use hedgerow_sys::threads::SpawnThread as _;
use rustix::fs::{FlockOperation, flock};
use tokio::sync::{mpsc, oneshot};

use crate::board::Board;
use crate::error::StorageError;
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
    root: PathBuf,
    /// The folder with one folder for each service.
    services: PathBuf,
    queues: Arc<Mutex<BTreeMap<Instance, Queue>>>,
    /// Only one process, and one node in it, uses these stores at a time.
    lock: Arc<File>,
    inputs: InputSender,
    board: Arc<OnceLock<Box<dyn Board>>>,
}

impl StoreWorkers {
    /// Opens every store below `home`, and lists its complete states. Blocks.
    pub fn open(home: &Path) -> Result<(Self, Held), StorageError> {
        let root = home.join(COPIES);
        let failed = |path: &Path| {
            let path = path.to_owned();
            move |source| StorageError::Io { path, source }
        };

        create_durably(&root).map_err(failed(&root))?;
        let path = root.join(".lock");
        let lock = File::create(&path).and_then(lock_with_timeout).map_err(failed(&path))?;

        let (queues, inputs, board) = Default::default();
        let services = home.join(SERVICES);
        let store_workers =
            Self { root: root.clone(), services, queues, lock: Arc::new(lock), inputs, board };

        let mut held = Held::new();
        for entry in fs::read_dir(&root).map_err(failed(&root))? {
            let name = entry.map_err(failed(&root))?.file_name();
            let Some(instance) = name.to_str().and_then(instance_of) else { continue };
            let mut worker = store_workers.worker(&instance);
            match worker.resume_removal() {
                Ok(true) => continue,
                Ok(false) => {}
                Err(error) => tracing::error!(%instance, %error, "its removal cannot be finished"),
            }
            match worker.storage.stored_states() {
                Ok(states) if states.is_empty() => {}
                Ok(states) => drop(held.insert(instance.clone(), states.into_iter().collect())),
                Err(error) => tracing::error!(%instance, %error, "a store cannot be used"),
            }

            let queue = store_workers.start(&mut store_workers.all(), worker)?;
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

    /// The times at which the states were stored, as inputs for the node. Blocks.
    pub fn dates(&self) -> Vec<Input> {
        let dates = self.queues().into_iter().filter_map(|queue| {
            let states = queue.wait(|worker| worker.storage.dates()).ok()?;
            let instance = queue.instance;
            let states = List::capped(states.into_iter().rev());
            (!states.is_empty()).then_some(Input::Dated { instance, states })
        });
        dates.collect()
    }

    /// The queue of an instance's store; the store is made when it is first used.
    pub fn of(&self, instance: &Instance) -> Result<Queue, StorageError> {
        let mut all = self.all();
        match all.get(instance) {
            Some(queue) => Ok(queue.clone()),
            None => self.start(&mut all, self.worker(instance)),
        }
    }

    /// The queue of an instance's store, if there is one.
    pub fn known(&self, instance: &Instance) -> Option<Queue> {
        self.all().get(instance).cloned()
    }

    /// The queues of all stores.
    pub fn queues(&self) -> Vec<Queue> {
        self.all().values().cloned().collect()
    }

    /// Where an instance has its write log.
    pub fn log_folder(&self, instance: &Instance) -> LogFolder {
        LogFolder::in_store(&self.folder(instance))
    }

    pub(crate) fn service_folder(&self, instance: &Instance) -> PathBuf {
        self.services.join(instance.to_string())
    }

    pub(crate) fn folder(&self, instance: &Instance) -> PathBuf {
        self.root.join(format!("{}.{}", instance.service, instance.ordinal))
    }

    fn worker(&self, instance: &Instance) -> StoreWorker {
        StoreWorker::new(Site {
            instance: instance.clone(),
            folder: self.folder(instance),
            service: self.service_folder(instance),
            inbox_lock: Arc::default(),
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

    fn all(&self) -> MutexGuard<'_, BTreeMap<Instance, Queue>> {
        locked(&self.queues)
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

    pub(crate) fn stuck(&self) -> StorageError {
        StorageError::Stuck(self.instance.clone())
    }
}

/// Parses `NAME.ORDINAL`. Other entries of the folder are not stores.
fn instance_of(name: &str) -> Option<Instance> {
    let (service, ordinal) = name.rsplit_once('.')?;
    let is_plain = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || "-_.".contains(c);
    let is_valid =
        service.starts_with(|c: char| c.is_ascii_alphanumeric()) && service.chars().all(is_plain);

    let instance = Instance { service: Name::capped(service), ordinal: ordinal.parse().ok()? };
    let is_canonical = name == format!("{}.{}", instance.service, instance.ordinal);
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
