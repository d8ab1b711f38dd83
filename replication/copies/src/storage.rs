//! The stores of this board: one for each instance, and each with its own thread.
//!
//! Only its own thread uses a store, for one job after another. So captures, packing, the end of a fetch and the removal of
//! old states never overlap. And a slow disk job delays neither another instance nor the driver.

use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use hedgerow_core::base::bounded::List;
use hedgerow_core::base::id::Epoch;
use hedgerow_core::interface::io::Input;
use hedgerow_core::service::order::Instance;
use hedgerow_core::state::holdings::Held;
use hedgerow_core::state::table::CheckpointId;
use hedgerow_core::trust::record::Name;
use hedgerow_replication::chunk::ChunkSource as _;
use hedgerow_replication::delta::Index;
use hedgerow_replication::path::RelPath;
use hedgerow_replication::store::StoreError;
use hedgerow_replication::vfs::OsVfs;
use hedgerow_replication::{CkptId, Store, StoreConfig};
use hedgerow_sys::clock::unix_now;
use hedgerow_sys::files::sync_folder;
use hedgerow_sys::layout::{COPIES, SERVICES};
use hedgerow_sys::probe::{is_disk_fault, probe};
use hedgerow_sys::threads::SpawnThread as _;
use rustix::fs::{FlockOperation, flock, statvfs};
use tokio::sync::{mpsc, oneshot};

use super::board::Board;
use super::capture::Tracked;
use super::emptied::StateSize;
use super::in_place::{self, InPlace};
use super::legacy::Resizer;
use super::log::LogFolder;
use super::outdated::Deletion;
use super::pinned::Pins;
use super::scrub::Note;

/// The name of the one instance in each store.
pub const STATES: &str = "states";
/// Jobs that wait for one store.
const JOBS_MAX: usize = 64;
/// How long the threads of a node that was just dropped may take to end.
const LOCK_TIMEOUT: Duration = Duration::from_secs(10);
/// A disk with less free space is nearly full, bytes. `status` warns at the same limit.
const FREE_BYTES_MIN: u64 = 100 << 20;
/// On a small disk, the limit is the disk size divided by this number.
const FREE_PART_MIN: u64 = 10;
/// The interval between two reports to the node that the disk is nearly full.
const FULL_REPORT_INTERVAL: Duration = Duration::from_secs(5);
/// The interval between two probes of the disk of a stopped store.
const PROBE_INTERVAL: Duration = Duration::from_secs(5);

type Job = Box<dyn FnOnce(&mut StoreWorker) + Send>;

/// A store cannot be used.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StoreWorkerError {
    /// A folder could not be created, read or moved.
    #[error("{path}: {source}; check the disk")]
    Io {
        /// The path.
        path: PathBuf,
        /// The error of the operating system.
        source: io::Error,
    },
    /// The store reports an error.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The volume reports an error.
    #[error(transparent)]
    Volume(#[from] hedgerow_volume::Error),
    /// The store's thread has too many jobs, or is gone.
    #[error("the store of {0} does not keep up: is its disk failing?")]
    Stuck(Instance),
}

impl StoreWorkerError {
    /// Whether a state cannot be read any more.
    pub fn is_loss(&self) -> bool {
        match self {
            Self::Store(error) => error.is_loss(),
            Self::Volume(error) => matches!(error, hedgerow_volume::Error::Damaged(_)),
            Self::Io { .. } | Self::Stuck(_) => false,
        }
    }
}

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

/// The channel for reports to the node, such as unreadable states. It is set after the start.
type InputSender = Arc<OnceLock<mpsc::WeakSender<Input>>>;

/// The queue of jobs for one store.
#[derive(Clone, Debug)]
pub struct Queue {
    instance: Instance,
    jobs: mpsc::Sender<Job>,
    /// As [`StoreWorker::inbox_lock`].
    pub(crate) inbox_lock: Arc<Mutex<()>>,
}

/// A store, as its jobs see it.
#[derive(Debug)]
pub struct StoreWorker {
    pub(crate) instance: Instance,
    folder: PathBuf,
    pub(crate) store: Option<Store>,
    pub(crate) in_place: InPlace,
    /// The folder of the service.
    pub(crate) service: PathBuf,
    /// Whether the next start from a stored state continues with the write log behind that state.
    pub replays_log: bool,
    /// Locked while the write log that this board receives is written or replayed.
    pub(crate) inbox_lock: Arc<Mutex<()>>,
    /// A folder that is prepared for this epoch does not continue the folders of other boards.
    pub(crate) since: Option<Epoch>,
    /// The epoch of the folder that was set aside when the service was removed.
    pub(crate) retired: Option<Epoch>,
    /// Whether the store of a removed service could not be set aside. The next start of the agent tries again.
    pub(crate) must_stay: bool,
    /// Whether a removed service had checkpoints in this store.
    pub has_checkpoints: bool,
    /// The state for whose transfer the live folder was scanned, if nothing has used the folder since.
    pub(crate) receiving: Option<CheckpointId>,
    /// Lets a service that still runs in a btrfs image use the free space of the disk.
    pub(crate) resizer: Option<Resizer>,
    pub(crate) deletion: Option<Deletion>,
    /// An epoch on another board that continues the service, if the node needs nothing of the state folder here.
    pub continued_by: Option<Epoch>,
    /// What the last capture has learned about the state folder.
    pub(crate) previous: Option<Tracked>,
    /// Finds moved content for the deltas that this board sends.
    pub(crate) index: Index,
    /// The newest state, and how much it holds.
    pub(crate) size: Option<(CheckpointId, StateSize)>,
    /// A transfer did not fit its ancestor, so whole states are fetched until one is stored.
    pub(crate) without_ancestor: bool,
    /// The states that stay although the node does not need them.
    pub(crate) pins: Pins,
    /// The newest state that could not be read.
    newest_lost: Option<CheckpointId>,
    /// When the nearly full disk was last reported to the node.
    reported_full_at: Option<Instant>,
    /// When the disk was last probed because the store had stopped.
    probed_at: Option<Instant>,
    inputs: InputSender,
    board: Arc<OnceLock<Box<dyn Board>>>,
}

impl StoreWorkers {
    /// Reports unreadable states to the node from now on.
    pub(crate) fn report_to(&self, inputs: &mpsc::Sender<Input>) {
        let _ = self.inputs.set(inputs.downgrade());
    }

    /// Call it before a service starts.
    pub fn set_board(&self, board: impl Board + 'static) {
        let _ = self.board.set(Box::new(board));
    }

    /// Opens every store below `home`, and lists its complete states. Blocks.
    pub fn open(home: &Path) -> Result<(Self, Held), StoreWorkerError> {
        let root = home.join(COPIES);
        let failed = |path: &Path| {
            let path = path.to_owned();
            move |source| StoreWorkerError::Io { path, source }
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
            match worker.stored_states() {
                Ok(states) if states.is_empty() => {}
                Ok(states) => drop(held.insert(instance.clone(), states.into_iter().collect())),
                Err(error) => tracing::error!(%instance, %error, "a store cannot be used"),
            }
            let queue = store_workers.start(&mut store_workers.all(), worker)?;
            // After a reboot, a btrfs image must be mounted before anybody looks for the state folder.
            queue.put(|worker| {
                worker.resume_deletion();
                worker.clean_image();
            });
        }
        Ok((store_workers, held))
    }

    /// The times at which the states were stored, as inputs for the node. Blocks.
    pub fn dates(&self) -> Vec<Input> {
        let dates = self.queues().into_iter().filter_map(|queue| {
            let states = queue.wait(StoreWorker::dates).ok()?;
            let (instance, states) = (queue.instance, List::capped(states.into_iter().rev()));
            (!states.is_empty()).then_some(Input::Dated { instance, states })
        });
        dates.collect()
    }

    /// The queue of an instance's store; the store is made when it is first used.
    pub fn of(&self, instance: &Instance) -> Result<Queue, StoreWorkerError> {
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

    fn folder(&self, instance: &Instance) -> PathBuf {
        self.root.join(format!("{}.{}", instance.service, instance.ordinal))
    }

    fn worker(&self, instance: &Instance) -> StoreWorker {
        StoreWorker {
            instance: instance.clone(),
            folder: self.folder(instance),
            store: None,
            in_place: InPlace::default(),
            service: self.service_folder(instance),
            replays_log: false,
            inbox_lock: Arc::default(),
            since: None,
            retired: None,
            must_stay: false,
            has_checkpoints: false,
            receiving: None,
            resizer: None,
            deletion: None,
            continued_by: None,
            previous: None,
            index: Index::default(),
            size: None,
            without_ancestor: false,
            pins: Pins::default(),
            newest_lost: None,
            reported_full_at: None,
            probed_at: None,
            inputs: self.inputs.clone(),
            board: self.board.clone(),
        }
    }

    fn start(
        &self,
        all: &mut BTreeMap<Instance, Queue>,
        mut worker: StoreWorker,
    ) -> Result<Queue, StoreWorkerError> {
        let (jobs, mut queue) = mpsc::channel::<Job>(JOBS_MAX);
        let instance = worker.instance.clone();
        let (path, inbox_lock) = (worker.folder.clone(), worker.inbox_lock.clone());
        let lock = self.lock.clone();
        let serve = move || {
            while let Some(job) = queue.blocking_recv() {
                let run = || {
                    worker.in_place.begin_job();
                    worker.end_offer();
                    worker.reopen_if_stopped();
                    job(&mut worker);
                    worker.offer_space();
                };
                if catch_unwind(AssertUnwindSafe(run)).is_err() {
                    // The panic hook has already printed the panic. The data in memory may be wrong, so the store is opened
                    // again from the disk.
                    (worker.store, worker.previous) = (None, None);
                    worker.close_volume();
                }
            }
            drop((worker, lock));
        };
        std::thread::Builder::new()
            .name("hedgerow-copies".to_owned())
            .spawn_boxed(serve)
            .map_err(|source| StoreWorkerError::Io { path, source })?;
        let queue = Queue { instance: instance.clone(), jobs, inbox_lock };
        all.insert(instance, queue.clone());
        Ok(queue)
    }

    fn all(&self) -> MutexGuard<'_, BTreeMap<Instance, Queue>> {
        self.queues.lock().unwrap_or_else(PoisonError::into_inner)
    }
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
    ) -> Result<T, StoreWorkerError> {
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
    ) -> Result<T, StoreWorkerError> {
        let (answer, outcome) = oneshot::channel();
        let job: Job = Box::new(move |worker| drop(answer.send(work(worker))));
        self.jobs.blocking_send(job).map_err(|_| self.stuck())?;
        outcome.blocking_recv().map_err(|_| self.stuck())
    }

    pub(crate) fn stuck(&self) -> StoreWorkerError {
        StoreWorkerError::Stuck(self.instance.clone())
    }
}

impl StoreWorker {
    /// The store. It is opened if necessary. A store with damaged content is moved aside, and a new one is
    /// created.
    pub(crate) fn store(&mut self) -> Result<&mut Store, StoreWorkerError> {
        if self.store.is_none() {
            self.store = Some(self.open()?);
        }
        self.store.as_mut().ok_or_else(|| StoreWorkerError::Stuck(self.instance.clone()))
    }

    /// The store and the last capture, borrowed separately.
    pub(crate) fn parts(&mut self) -> Result<(&mut Store, &mut Option<Tracked>), StoreWorkerError> {
        self.store()?;
        let Self { store: Some(store), previous, instance: _, .. } = self else {
            return Err(StoreWorkerError::Stuck(self.instance.clone()));
        };
        Ok((store, previous))
    }

    /// The store and the index of moved content, borrowed separately.
    pub(crate) fn store_and_index(&mut self) -> Result<(&Store, &mut Index), StoreWorkerError> {
        self.store()?;
        let stuck = || StoreWorkerError::Stuck(self.instance.clone());
        Ok((self.store.as_ref().ok_or_else(stuck)?, &mut self.index))
    }

    /// The complete states, oldest first, without the [undo states](super::undo).
    pub(crate) fn stored_states(&mut self) -> Result<Vec<CheckpointId>, StoreWorkerError> {
        let all = self.all_states()?.into_iter();
        let catalog = LazyCell::new(|| self.catalog());
        Ok(all.filter(|id| !id.is_given() || catalog.find(*id).is_none()).collect())
    }

    /// The complete states of both kinds, oldest first.
    pub(crate) fn all_states(&mut self) -> Result<Vec<CheckpointId>, StoreWorkerError> {
        let mut all: BTreeSet<_> = self.store()?.states(STATES).iter().map(|it| it.ckpt).collect();
        all.extend(self.kept_ids()?);
        Ok(all.into_iter().map(to_checkpoint_id).collect())
    }

    /// When a state was stored, by the wall clock.
    pub(crate) fn arrived(&mut self, id: CheckpointId) -> Option<SystemTime> {
        self.kept_at(id).or_else(|| self.store().ok()?.arrived(STATES, ckpt(id)))
    }

    /// A small file of the newest state with a manifest. None if there is no such file, or it cannot be read.
    pub fn read_small_file(&mut self, path: &str, bytes_max: u64) -> Option<Vec<u8>> {
        let store = self.store().ok()?;
        let manifest = store.manifest(STATES, store.states(STATES).last()?.ckpt).ok()?;
        let file = manifest.file(&RelPath::new(path).ok()?)?;

        let chunk = file.chunks(manifest.chunk_bytes).next().filter(|_| file.size <= bytes_max)?;
        store.chunks(STATES).read_chunk(&chunk.id).ok()
    }

    /// When each complete state was stored, by the wall clock: unix seconds, rounded up. Oldest state first.
    pub(crate) fn dates(&mut self) -> Vec<(CheckpointId, u64)> {
        let states = self.stored_states().unwrap_or_default().into_iter();
        let date = |id: CheckpointId| {
            let since = self.arrived(id)?.duration_since(UNIX_EPOCH).ok()?;
            Some((id, since.as_secs() + u64::from(since.subsec_nanos() > 0)))
        };
        states.filter_map(date).collect()
    }

    /// Tells the node if the disk is nearly full, so that the node removes the least needed states. Reports are spaced
    /// out, so that the node has time to react.
    pub(crate) fn check_free_space(&mut self) {
        // A takeover without a volume writes the whole state once more.
        let next = self.size.filter(|_| !self.has_volume());
        let next = next.map_or(0, |(_, size)| size.space.bytes);
        if is_nearly_full(&self.folder) || lacks_space(&self.folder, next) {
            self.report_lack_of_space();
        }
        // The periodic check logs errors.
        let _ = self.check_history();
    }

    /// Asks the node to remove the least needed states.
    pub(crate) fn report_lack_of_space(&mut self) {
        if self.reported_full_at.is_some_and(|at| at.elapsed() < FULL_REPORT_INTERVAL) {
            return;
        }
        self.reported_full_at = Some(Instant::now());
        self.report(Input::DiskNearlyFull);
    }

    /// Tells the node. Blocks.
    pub(crate) fn report(&self, input: Input) {
        if let Some(inputs) = self.inputs.get().and_then(mpsc::WeakSender::upgrade) {
            // An error means that the driver is gone.
            let _ = inputs.blocking_send(input);
        }
    }

    /// Removes all states but these, and those that the store keeps anyway.
    pub(crate) fn keep(&mut self, states: &[CheckpointId]) -> Result<(), StoreWorkerError> {
        if !states.is_empty() {
            let kept = states.iter().copied().chain(self.full_state()).chain(self.undo_ids()?);
            let pinned: Vec<CkptId> = kept.chain(self.pins.states()).map(ckpt).collect();
            let full = is_nearly_full(&self.folder);
            self.store()?.save_space(full);
            let trimmed = self.keep_in_place(&pinned, full);
            let report = match self.store()?.gc(STATES, &pinned) {
                Err(error) if error.is_loss() => return self.discard_unreadable(),
                done => done?,
            };
            for id in &report.rotten {
                tracing::error!(instance = %self.instance, chunk = %id, "a stored chunk is corrupt: check the disk");
            }
            return trimmed;
        }
        (self.previous, self.size, self.deletion) = (None, None, None);
        self.retire_image();
        if std::mem::take(&mut self.must_stay) {
            return Ok(());
        }
        self.has_checkpoints = false;
        self.remove_volume()?;
        self.store()?.forget(STATES)?;
        self.store = None;
        match fs::remove_dir_all(&self.folder) {
            Err(source) if source.kind() != io::ErrorKind::NotFound => {
                Err(StoreWorkerError::Io { path: self.folder.clone(), source })
            }
            _ => Ok(()),
        }
    }

    /// Discards the states whose manifests cannot be read. Otherwise they would block garbage collection.
    fn discard_unreadable(&mut self) -> Result<(), StoreWorkerError> {
        for id in self.store()?.states(STATES).into_iter().map(|it| to_checkpoint_id(it.ckpt)) {
            let read = self.store()?.manifest(STATES, ckpt(id));
            if read.is_err_and(|error| error.is_loss()) {
                self.discard_damaged(id)?;
            }
        }
        Ok(())
    }

    /// Reads the newest state, and [discards](Self::discard_damaged) it if it is damaged.
    pub fn check_newest(&mut self) {
        let newest = self.stored_states().map(|mut all| all.pop());
        if let Err(error) = newest.and_then(|id| id.map_or(Ok(()), |id| self.discard_damaged(id))) {
            tracing::error!(instance = %self.instance, %error, "its newest state cannot be checked");
        }
    }

    /// Handles a state that cannot be read. The lost states are removed from the index, and the node is notified. Otherwise
    /// it would continue offering them or starting from them. Blocks.
    pub fn discard_damaged(&mut self, id: CheckpointId) -> Result<(), StoreWorkerError> {
        if let Some(root) = self.kept_root(id)? {
            return self.discard_damaged_root(id, &root);
        }
        // Files that are unchanged since the last capture must be read again.
        self.previous = None;
        let was_there = self.stored_states()?.contains(&id);
        let lost: Vec<CheckpointId> =
            self.store()?.condemn(STATES, ckpt(id))?.into_iter().map(to_checkpoint_id).collect();
        if lost.is_empty() {
            return Ok(());
        }
        // A late caller may ask for a state that was removed long ago.
        if was_there {
            tracing::error!(instance = %self.instance, ?lost, "states here cannot be read: check the disk");
        }
        self.report_lost(lost);
        Ok(())
    }

    /// Tells the node that the store no longer has these states, which are ordered oldest first. Blocks.
    pub(crate) fn report_lost(&mut self, lost: Vec<CheckpointId>) {
        self.newest_lost = lost.iter().copied().chain(self.newest_lost).max();
        // If there are too many, the newest ones matter.
        let states = List::capped(lost.into_iter().rev());
        self.report(Input::Spoilt { instance: self.instance.clone(), states });
    }

    /// Whether the newest state of this epoch was damaged, and nothing has replaced it yet.
    pub fn has_lost_newest(&mut self, epoch: Epoch) -> bool {
        let lost = self.newest_lost.filter(|id| id.epoch == epoch);
        lost.is_some() && self.stored_states().unwrap_or_default().pop() < lost
    }

    pub(crate) fn board(&self) -> Option<&dyn Board> {
        self.board.get().map(|board| &**board)
    }

    pub(crate) fn is_program_on_trial(&self) -> bool {
        self.board().is_some_and(Board::is_program_on_trial)
    }

    /// The folder for temporary files of transfers.
    pub(crate) fn folder(&self) -> &Path {
        &self.folder
    }

    pub(crate) fn log_folder(&self) -> LogFolder {
        LogFolder::in_store(&self.folder)
    }

    /// Creates the folder of the store. A file server must not be the one that does so: the name would not be durable.
    pub fn make(&mut self) -> Result<(), StoreWorkerError> {
        self.store().map(drop)
    }

    /// Opens the store again after a failed sync, once the disk takes writes. Until then the stopped store stays, because
    /// other boards can still fetch its states.
    fn reopen_if_stopped(&mut self) {
        let was_probed = self.probed_at.is_some_and(|at| at.elapsed() < PROBE_INTERVAL);
        if was_probed || !self.store.as_ref().is_some_and(Store::is_stopped) {
            return;
        }
        if probe(&self.folder).is_ok() {
            (self.store, self.previous) = (None, None);
            if let Err(error) = self.make() {
                tracing::error!(instance = %self.instance, %error, "a store cannot be used");
            }
        }
        self.probed_at = Some(Instant::now());
    }

    fn open(&self) -> Result<Store, StoreWorkerError> {
        let folder = &self.folder;
        let failed = |source| StoreWorkerError::Io { path: folder.clone(), source };
        let open = || -> Result<Store, StoreWorkerError> {
            create_durably(folder).map_err(failed)?;
            in_place::hide_store_again(self).map_err(failed)?;
            let disk = OsVfs::new(in_place::store_root(folder)).map_err(failed)?;
            Ok(Store::open(Arc::new(disk), StoreConfig::default())?)
        };
        let mut store = match open() {
            Err(StoreWorkerError::Store(error)) if !is_caused_by_disk(&error, folder) => {
                let aside = folder.with_file_name(format!(
                    "{}.{}~broken-{}",
                    self.instance.service,
                    self.instance.ordinal,
                    unix_now()
                ));
                tracing::error!(
                    instance = %self.instance, %error, aside = %aside.display(),
                    "the copies of this instance cannot be read: they were moved aside and count as \
                     lost here; check the disk"
                );
                // The volume does not depend on the store, and a file server may be writing its guard.
                let states = in_place::store_root(folder).join(STATES);
                let broken = if self.has_volume() { &states } else { folder };
                fs::rename(broken, &aside).map_err(failed)?;
                let store = open()?;
                // The socket of a running file server is in there. Most instances have no log.
                let _ = fs::rename(LogFolder::in_store(&aside).path(), self.log_folder().path());
                store
            }
            other => other?,
        };
        Note::read(folder).remove_damage(&mut store)?;
        for place in &store.report().damaged {
            tracing::error!(instance = %self.instance, place, "a part of the copies is corrupt: check the disk");
        }
        Ok(store)
    }
}

/// Whether the disk has failed, and the store may be intact.
fn is_caused_by_disk(error: &StoreError, folder: &Path) -> bool {
    match error {
        // A bad sector on a disk that works would keep the store closed forever.
        StoreError::Io { .. } if error.is_loss() && probe(folder).is_ok() => false,
        StoreError::Io { source, .. } => is_disk_fault(source),
        other => matches!(other, StoreError::DiskFull { .. } | StoreError::Stopped),
    }
}

/// Creates a folder, if necessary, and makes its name durable. An empty folder is created again: an earlier process may
/// have failed to sync its name, and the next sync would still report success. Files are only put into a folder whose sync
/// succeeded, so the name of any other folder is durable.
fn create_durably(folder: &Path) -> io::Result<()> {
    // An error means that the folder is not empty, or does not exist.
    let _ = fs::remove_dir(folder);
    match fs::create_dir(folder) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
        made => made.and_then(|()| sync_folder(folder)),
    }
}

/// Converts the node's id of a state to the store's id.
pub fn ckpt(id: CheckpointId) -> CkptId {
    CkptId { epoch: id.epoch.0, seq: id.seq }
}

/// Converts the store's id of a state to the node's id.
pub fn to_checkpoint_id(ckpt: CkptId) -> CheckpointId {
    CheckpointId { epoch: Epoch(ckpt.epoch), seq: ckpt.seq }
}

/// Parses `NAME.ORDINAL`. Other entries of the folder are not stores.
fn instance_of(name: &str) -> Option<Instance> {
    let (service, ordinal) = name.rsplit_once('.')?;
    let plain = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || "-_.".contains(c);
    let good =
        service.starts_with(|c: char| c.is_ascii_alphanumeric()) && service.chars().all(plain);
    let instance = Instance { service: Name::capped(service), ordinal: ordinal.parse().ok()? };
    (good && name == format!("{}.{}", instance.service, instance.ordinal)).then_some(instance)
}

/// Whether the disk with this folder has less space than that. False if that cannot be found out.
pub fn lacks_space(folder: &Path, bytes: u64) -> bool {
    lacking_bytes(folder, bytes) > 0
}

/// How much of that space the disk with this folder lacks. 0 if that cannot be found out.
pub(crate) fn lacking_bytes(folder: &Path, bytes: u64) -> u64 {
    statvfs(folder).map_or(0, |disk| bytes.saturating_sub(disk.f_bavail * disk.f_frsize))
}

/// Whether the disk with this folder has hardly any space left. False if that cannot be found out.
pub fn is_nearly_full(folder: &Path) -> bool {
    lacks_space(folder, nearly_full_below(folder))
}

/// The free space below which the disk with this folder is nearly full.
pub(crate) fn nearly_full_below(folder: &Path) -> u64 {
    statvfs(folder)
        .map_or(0, |disk| FREE_BYTES_MIN.min(disk.f_blocks * disk.f_frsize / FREE_PART_MIN))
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

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt;

    use hedgerow_replication::vfs::MemVfs;

    use super::*;

    #[test]
    fn a_store_writes_again_after_a_failed_sync() {
        let home = hedgerow_testkit::temp_dir();
        let (workers, _) = StoreWorkers::open(home.path()).unwrap();
        let queue = workers.of(&instance_of("a.0").unwrap()).unwrap();
        let disk = MemVfs::new(1);
        let mut store = Store::open(Arc::new(disk.clone()), StoreConfig::default()).unwrap();
        disk.fail_sync_at_step(0);
        assert!(store.begin(STATES).is_err());
        assert!(store.is_stopped());
        queue.wait(|worker| worker.store = Some(store)).unwrap();
        assert!(queue.wait(|worker| worker.store().unwrap().begin(STATES).is_ok()).unwrap());
    }

    #[test]
    fn a_bad_sector_on_a_disk_that_works_is_damage_of_the_store() {
        let folder = hedgerow_testkit::temp_dir();
        for (doing, is_disk) in [("read", false), ("sync", true)] {
            let source = rustix::io::Errno::IO.into();
            let error = StoreError::Io { doing, path: String::new(), source };
            assert_eq!(is_caused_by_disk(&error, folder.path()), is_disk, "{doing}");
        }
    }

    #[test]
    fn the_name_of_an_empty_folder_is_not_trusted_and_no_other_is_touched() {
        let scratch = hedgerow_testkit::temp_dir();
        let folder = scratch.path().join("store");
        create_durably(&folder).unwrap();
        // As long as the folder is open, its inode number is not used again.
        let found = File::open(&folder).unwrap();
        create_durably(&folder).unwrap();
        assert_ne!(found.metadata().unwrap().ino(), fs::metadata(&folder).unwrap().ino());
        fs::write(folder.join("pack"), "a state").unwrap();
        create_durably(&folder).unwrap();
        assert_eq!(fs::read_to_string(folder.join("pack")).unwrap(), "a state");
    }
}
