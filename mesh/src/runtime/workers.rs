//! The handle of the threads of [`super::worker`]: which instances run, and how to send them orders.
//!
//! Nothing here waits.

use std::collections::BTreeMap;
use std::os::fd::OwnedFd;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, mpsc as sync};
use std::time::Duration;

use hedgerow_copies::error::FreezeError;
use hedgerow_copies::scans::Freezer;
use hedgerow_core::base::id::Epoch;
use hedgerow_core::base::machine::Time;
use hedgerow_core::interface::io::{CommitOutcome, Exit, Report};
use hedgerow_core::node::Node;
use hedgerow_core::service::order::Instance;
use hedgerow_shim::client::Extender;
use hedgerow_shim::handle::Handle;
use hedgerow_shim::instance::Files;
use hedgerow_sys::places::service_folder;
use hedgerow_sys::threads::SpawnThread as _;
use rustix::event::{EventfdFlags, eventfd};
use rustix::process::Pid;
use rustix::time::{ClockId, clock_gettime};
use tokio::sync::mpsc;

use super::backend::NotRun;
use super::freezer::{OneFreezer, Pause};
use super::shims::Ports;
use super::start_locks::StartLocks;
use super::worker::Thread;
use super::worker::parking::Parked;
use super::{PauseReport, Reported, locked_out};

/// Orders that may wait for one instance: every commit that may wait, and a few more.
const ORDERS_MAX: usize = 64;

/// The threads of all instances. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct Workers {
    pub(super) start_locks: StartLocks,
    all: Arc<Mutex<BTreeMap<Instance, Worker>>>,
    reports: mpsc::Sender<Reported>,
    pauses: Option<mpsc::Sender<PauseReport>>,
    /// Shims number their commits from one. With the run id as a prefix, all commit ids of one agent are unique.
    run_ids: Arc<AtomicU32>,
    /// Services that stay frozen after their last capture, until they are thawed.
    last: Arc<Mutex<BTreeMap<Instance, Arc<AtomicBool>>>>,
}

/// The handle of one thread.
#[derive(Clone, Debug)]
pub(super) struct Worker {
    run_id: u32,
    pub(super) epoch: Epoch,
    orders: sync::SyncSender<Order>,
    pub(super) shared: Arc<Shared>,
    wake: Arc<OwnedFd>,
}

/// The facts that a thread and its handle share.
#[derive(Debug, Default)]
pub(super) struct Shared {
    /// The newest end of the lease. It is not an `Order`, since an order could be lost in a full queue.
    pub(super) until: AtomicU64,
    /// The newest end of the lease that the shim has been sent.
    pub(super) sent_until: AtomicU64,
    /// Set once the thread watches a shim.
    pub(super) extender: OnceLock<Extender>,
    /// Whether the service may be running: from then on it can be frozen.
    pub(super) launched: AtomicBool,
    /// Whether the node lets clients reach this run, see [`super::gate`].
    pub(super) admits_clients: AtomicBool,
    /// Set if the runtime freezes the service itself.
    pub(super) pause: OnceLock<Arc<dyn Pause>>,
    /// True while the service is frozen, for its health checks.
    pub(super) is_frozen: Arc<AtomicBool>,
    /// Set if the service can reach the keys of this board: why, and what to do.
    pub(super) exposed: OnceLock<&'static str>,
    /// Set if a limit of the service is not enforced: which one, and why.
    pub(super) unlimited: OnceLock<&'static str>,
    /// Something that the operator must know about the start of the service.
    pub(super) remark: Mutex<Option<String>>,
    /// How often the service was paused for lack of a lease.
    pub(super) pauses: AtomicU32,
    /// The process id of the shim. 0: there is none yet.
    pub(super) shim: AtomicU32,
    /// The ports of this board at which clients reach the service.
    pub(super) ports: OnceLock<Ports>,
    /// The files of the shim.
    pub(super) files: OnceLock<Files>,
    /// Whether the node has asked this run to end.
    pub(super) is_ending: AtomicBool,
    /// Whether this run is being stopped only in part, for its next version.
    pub(super) is_ending_in_part: AtomicBool,
    /// Set when the processes of this run are frozen for the next version.
    pub(super) parked: OnceLock<Parked>,
    /// The parked run before this one, until this one has taken its processes or has ended them.
    pub(super) predecessor: Mutex<Option<Worker>>,
}

impl Shared {
    pub(super) fn shim(&self) -> Option<Pid> {
        Pid::from_raw(self.shim.load(Ordering::Relaxed).try_into().ok()?)
    }
}

/// A flag that is true as long as the service is frozen, or the reason why it is not.
pub(super) type FreezeResult = Result<Arc<AtomicBool>, FreezeError>;

/// An order to a thread.
#[derive(Debug)]
pub(super) enum Order {
    /// Freeze the service, and answer.
    Freeze(sync::SyncSender<FreezeResult>),
    /// Let the service continue.
    Thaw,
    /// The service drains its clients, and `Stop` follows. Let it continue, and end its health checks.
    Finish,
    /// Ask the service to end, and kill it if it does not.
    Stop,
    /// Freeze what is left of the service for its next version, and report the end of this run.
    Park(Parked),
    /// Give the shim of a parked run to the next run.
    Yield(sync::SyncSender<Handle>),
    /// Let the processes of a parked run end by themselves. Only send it while the node expects writes.
    Retire,
    /// Kill the service.
    Kill,
    /// Kill the service, because it does not work, and report this exit.
    Fail(Exit),
    /// Answer a commit.
    Commit { ticket: u64, outcome: CommitOutcome },
}

impl Workers {
    pub(super) fn new(reports: mpsc::Sender<Reported>) -> Self {
        Self {
            all: Arc::default(),
            reports,
            pauses: None,
            run_ids: Arc::default(),
            last: Arc::default(),
            start_locks: StartLocks::default(),
        }
    }

    pub(super) fn with_pauses(self, pauses: mpsc::Sender<PauseReport>) -> Self {
        Self { pauses: Some(pauses), ..self }
    }

    /// How often this agent has seen the present run of an instance paused.
    pub(crate) fn pauses(&self, instance: &Instance) -> u32 {
        self.all().get(instance).map_or(0, |worker| worker.shared.pauses.load(Ordering::Relaxed))
    }

    /// Runs `work` on a new thread for that instance and epoch, and reports the exit that it returns.
    /// `launched`: the instance runs already.
    pub(super) fn spawn(
        &self,
        (instance, epoch): (Instance, Epoch),
        launched: bool,
        work: impl FnOnce(&Thread) -> Result<Exit, NotRun> + Send + 'static,
    ) {
        let report_failure = |why: &dyn std::fmt::Display| {
            let exit = Exit::Failed { why: why.to_string() };
            self.report(&instance, Report::Ended { epoch, exit });
        };
        let wake = match eventfd(0, EventfdFlags::NONBLOCK | EventfdFlags::CLOEXEC) {
            Ok(wake) => Arc::new(wake),
            Err(error) => return report_failure(&error),
        };

        let (orders, queue) = sync::sync_channel(ORDERS_MAX);
        let run_id = self.run_ids.fetch_add(1, Ordering::Relaxed);
        let predecessor = self.of(&instance).filter(|it| it.shared.parked.get().is_some()).into();
        let shared =
            Arc::new(Shared { launched: launched.into(), predecessor, ..Shared::default() });
        let worker = Worker { run_id, epoch, orders, shared: shared.clone(), wake: wake.clone() };
        let thread = Thread {
            instance: instance.clone(),
            epoch,
            run_id,
            orders: queue,
            gate: None.into(),
            shared,
            wake,
            reports: self.reports.clone(),
            pauses: self.pauses.clone(),
        };

        let workers = self.clone();
        let run = move || {
            let report = last_report(epoch, work(&thread));
            thread.end_predecessor();
            workers.forget(&thread.instance, run_id);
            if thread.shared.parked.get().is_none_or(Parked::needs_last_report) {
                thread.report(report);
            }
        };

        // The thread removes this entry when it ends, so the entry must exist first.
        self.all().insert(instance.clone(), worker);
        let builder = std::thread::Builder::new().name("hedgerow-work".to_owned());
        if let Err(error) = builder.spawn_boxed(run) {
            self.forget(&instance, run_id);
            report_failure(&error);
        }
    }

    /// Reports to the driver, unless the queue is full.
    pub(super) fn report(&self, instance: &Instance, report: Report) -> bool {
        self.reports.try_send((instance.clone(), report)).is_ok()
    }

    /// Extends a lease.
    pub(super) fn extend(&self, instance: &Instance, until: Time) {
        if let Some(worker) = self.all().get(instance) {
            worker.extend(until);
        }
    }

    /// Whether the node may get this report now. If not, the run is frozen, and reports its end again later.
    pub(crate) fn accept(&self, instance: &Instance, report: &Report, node: &Node) -> bool {
        let worker = self.of(instance).filter(|_| matches!(report, Report::Ended { .. }));
        worker.is_none_or(|worker| {
            worker.shared.parked.get().is_none_or(|it| it.accept_end(instance, &worker, node))
        })
    }

    /// Gives each parked run the lease of its next start, or ends it if none is to come. Call it after each round of inputs.
    pub(crate) fn follow_parked(&self, node: &Node) {
        for (instance, worker) in self.all().iter() {
            let Shared { parked, is_ending_in_part, .. } = &*worker.shared;
            let lease = || {
                node.lease_until_next_start(instance).filter(|(epoch, _)| *epoch == worker.epoch)
            };
            let Some(parked) = parked.get() else {
                // The node sends no second stop at a shutdown. The other containers must get their stop signal, too.
                if is_ending_in_part.load(Ordering::Acquire) && lease().is_none() {
                    is_ending_in_part.store(false, Ordering::Release);
                    worker.send(Order::Stop);
                }
                continue;
            };
            if !parked.is_accepted() {
                let ended = Report::Ended { epoch: worker.epoch, exit: Exit::Stopped };
                parked.offer_again(instance, node, || self.report(instance, ended));
                continue;
            }
            match lease() {
                Some((_, until)) if until.0 <= worker.shared.until.load(Ordering::Relaxed) => {}
                Some((_, until)) => worker.extend(until),
                None => parked.abandon(worker),
            }
        }
    }

    /// Marks the runs that may have clients from now on.
    pub(super) fn admit_clients(&self, may: impl Fn(&Instance, Epoch) -> bool) {
        for (instance, Worker { epoch, shared, .. }) in self.all().iter() {
            if !shared.admits_clients.load(Ordering::Acquire) && may(instance, *epoch) {
                shared.admits_clients.store(true, Ordering::Release);
            }
        }
    }

    /// Gives an order to an instance. Returns false if it does not run.
    pub(super) fn send(&self, instance: &Instance, order: Order) -> bool {
        self.of(instance).is_some_and(|worker| worker.send(order))
    }

    /// The services that can reach the keys of this board, each with the reason and what to do.
    pub(crate) fn exposed(&self) -> BTreeMap<String, &'static str> {
        self.reasons(|shared| &shared.exposed)
    }

    /// The services that have a limit which is not enforced, each with the reason.
    pub(crate) fn unlimited(&self) -> BTreeMap<String, &'static str> {
        self.reasons(|shared| &shared.unlimited)
    }

    /// The services that cannot write their state, each with the reason. `home` is the data folder. Blocks.
    pub(crate) fn locked_out(&self, home: &Path) -> BTreeMap<String, String> {
        // The search blocks, so it works on a copy and does not hold the lock.
        let all: Vec<(String, Worker)> =
            self.all().iter().map(|(name, worker)| (name.to_string(), worker.clone())).collect();

        let find = |(name, worker): (String, Worker)| {
            let hidden = worker.shared.exposed.get().is_none().then_some(home);
            let folder = service_folder(home, &name);
            let why = locked_out::find(worker.shared.shim()?, &folder, hidden)?;
            Some((name, why))
        };
        all.into_iter().filter_map(find).collect()
    }

    fn reasons(
        &self,
        of: fn(&Shared) -> &OnceLock<&'static str>,
    ) -> BTreeMap<String, &'static str> {
        self.all()
            .iter()
            .filter_map(|(name, worker)| Some((name.to_string(), *of(&worker.shared).get()?)))
            .collect()
    }

    /// The handle with which a capture freezes an instance. `last`: the instance stays frozen until it is asked to
    /// continue.
    pub(crate) fn freezer(&self, instance: &Instance, last: bool) -> impl Freezer + Send + 'static {
        let stays = Arc::new(AtomicBool::new(last));
        if last {
            locked(&self.last).insert(instance.clone(), stays.clone());
        }
        OneFreezer { workers: self.clone(), instance: instance.clone(), stays }
    }

    /// Records that this instance need not stay frozen.
    pub(super) fn mark_thawed(&self, instance: &Instance) {
        if let Some(stays) = locked(&self.last).remove(instance) {
            stays.store(false, Ordering::Release);
        }
        if let Some(pause) = self.all().get(instance).and_then(|worker| worker.shared.pause.get()) {
            pause.release();
        }
    }

    /// Whether an instance runs, or is being started or stopped.
    pub(crate) fn has(&self, instance: &Instance) -> bool {
        self.all().contains_key(instance)
    }

    /// A number that differs for each run of an instance.
    pub(crate) fn run_id(&self, instance: &Instance) -> Option<u32> {
        Some(self.all().get(instance)?.run_id)
    }

    /// For how long the shim of an instance has run. The kernel reports it, so it also counts the time of an earlier agent.
    pub(crate) fn uptime(&self, instance: &Instance) -> Option<Duration> {
        let stat = format!("/proc/{}/stat", self.shim(instance)?.as_raw_nonzero());
        let stat = std::fs::read_to_string(stat).ok()?;

        // Field 22 is the start since the boot, in hundredths of a second. The name before field 3 may contain anything.
        let start: u64 = stat.rsplit_once(") ")?.1.split(' ').nth(19)?.parse().ok()?;
        let now = Duration::try_from(clock_gettime(ClockId::Boottime)).ok()?;
        now.checked_sub(Duration::from_millis(start.checked_mul(10)?))
    }

    /// The shim of an instance that runs.
    pub(crate) fn shim(&self, instance: &Instance) -> Option<Pid> {
        self.all().get(instance)?.shared.shim()
    }

    /// All instances that run under a shim.
    pub(super) fn shims(&self) -> Vec<(Instance, Epoch, Pid)> {
        let all = self.all();
        let shims = all.iter().map(|(name, worker)| (name, worker.epoch, worker.shared.shim()));
        shims.filter_map(|(name, epoch, shim)| Some((name.clone(), epoch, shim?))).collect()
    }

    /// The thread of an instance.
    pub(super) fn of(&self, instance: &Instance) -> Option<Worker> {
        self.all().get(instance).cloned()
    }

    /// The thread of an instance that may be running.
    pub(super) fn launched(&self, instance: &Instance) -> Option<Worker> {
        let all = self.all();
        all.get(instance).filter(|worker| worker.shared.launched.load(Ordering::Acquire)).cloned()
    }

    /// Something that the operator must know about the start of this instance.
    pub(crate) fn remark(&self, instance: &str) -> Option<String> {
        let all = self.all();
        let (_, worker) = all.iter().find(|(known, _)| known.to_string() == instance)?;
        locked(&worker.shared.remark).clone()
    }

    /// Removes the entry of this run. That of a later run of the instance stays.
    fn forget(&self, instance: &Instance, run_id: u32) {
        let mut all = self.all();
        if all.get(instance).is_some_and(|worker| worker.run_id == run_id) {
            all.remove(instance);
            drop(all);
            self.mark_thawed(instance);
        }
    }

    fn all(&self) -> MutexGuard<'_, BTreeMap<Instance, Worker>> {
        locked(&self.all)
    }
}

/// The report with which a thread ends.
fn last_report(epoch: Epoch, result: Result<Exit, NotRun>) -> Report {
    let exit = match result {
        Ok(exit) => exit,
        Err(NotRun::Failed(why)) => Exit::Failed { why: why.to_string() },
        Err(NotRun::Lost) => return Report::Lost { epoch },
        Err(NotRun::Missing(why)) => return Report::Missing { epoch, why },
    };
    Report::Ended { epoch, exit }
}

pub(super) fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Worker {
    pub(super) fn send(&self, order: Order) -> bool {
        let is_sent = self.orders.try_send(order).is_ok();
        self.wake();
        is_sent
    }

    fn extend(&self, until: Time) {
        let Shared { until: newest, sent_until, extender, predecessor, .. } = &*self.shared;
        locked(predecessor).iter().for_each(|parked| parked.extend(until));
        let until = newest.fetch_max(until.0, Ordering::Relaxed).max(until.0);

        // If the extension cannot be written at once, the thread sends it.
        if extender.get().is_some_and(|extender| extender.extend(until)) {
            sent_until.fetch_max(until, Ordering::Relaxed);
        } else {
            self.wake();
        }
    }

    fn wake(&self) {
        // If the counter is full, the thread is awake.
        let _ = rustix::io::write(&self.wake, &1_u64.to_ne_bytes());
    }
}
