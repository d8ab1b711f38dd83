//! One running service: a tokio runtime whose clock the simulator controls, and the future in it.
//!
//! The runtime's clock is stopped except in [`Running::run`]. There, time passes until the next event of the simulator.
//! All timers of the service that are due fire. The step ends early when the service commits or ends. tokio's timers
//! count whole milliseconds, and so does this clock. It follows the board's own clock with its drift.

use std::collections::BTreeMap;
use std::fmt;
use std::future::Future;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use hedgerow::hosted::{self, BoxFuture, Checkpoint, CommitError, Fault, Hosted, Restored};
use hedgerow_core::base::machine::Time;
use hedgerow_core::interface::io::CommitOutcome;
use tokio::runtime::{Builder, Runtime};
use tokio::sync::{Notify, oneshot, watch};
use tokio::task::AbortHandle;
use tokio::time::{Instant, advance, timeout_at};

use super::log::{Current, Trace};
use crate::program::{BoardTime, ProgramAction, Right};
use crate::time::{MILLI, Nanos};

/// Every simulated service has this port, whatever its name. Nothing listens there.
const PORT: u16 = 8000;
/// The most polls of a service in one millisecond.
const POLLS_MAX: u64 = 100_000;

/// A running service, or the tasks that it left in its runtime.
pub(super) struct Running {
    runtime: Runtime,
    service: Arc<dyn Hosted>,
    granted: Arc<Granted>,
    slot: Arc<Mutex<Slot>>,
    task: AbortHandle,
    trace: Trace,
    /// Milliseconds that have passed for the service.
    ticks: u64,
    /// True if its process was paused at the last check.
    paused: bool,
    /// True if the service has returned without an error.
    succeeded: bool,
}

impl Running {
    pub(super) fn start(
        service: Arc<dyn Hosted>,
        board_time: BoardTime,
        lease: Right,
        commit_ids: Arc<AtomicU64>,
        trace: Trace,
    ) -> Result<Self, String> {
        let mut builder = Builder::new_current_thread();
        builder.enable_time().start_paused(true);
        // `select!` polls its branches in a random order, which can be seeded only with this cfg.
        #[cfg(tokio_unstable)]
        builder.rng_seed(tokio::runtime::RngSeed::from_bytes(&lease.epoch.to_le_bytes()));
        let runtime = builder.build().map_err(|error| format!("no tokio runtime: {error}"))?;
        let granted = Arc::new(Granted {
            epoch: lease.epoch,
            kill_bound: lease.kill_bound.as_nanos() as u64,
            until: AtomicU64::new(lease.until.0),
            since: (
                runtime.block_on(async { Instant::now() }),
                board_time.clock.local(board_time.now),
            ),
            fenced: watch::channel(false).0,
            ended: AtomicBool::new(false),
            actions: Mutex::default(),
            changed: Notify::new(),
            answers: Mutex::default(),
            commit_ids,
        });
        let slot = Arc::new(Mutex::new(Slot::default()));
        let task = ServiceTask { slot: slot.clone(), granted: granted.clone() };
        let task = runtime.spawn(task).abort_handle();
        let running = Self {
            runtime,
            service,
            granted,
            slot,
            task,
            trace,
            ticks: 0,
            paused: false,
            succeeded: false,
        };
        running.context(board_time).scope(|| running.begin());
        Ok(running)
    }

    fn begin(&self) {
        let (service, lease) = (self.service.clone(), self.granted.clone());
        let _inside = self.runtime.enter();
        match catch_unwind(AssertUnwindSafe(|| hosted::perform(service, lease))) {
            Ok(future) => locked(&self.slot).future = Some(future),
            Err(_) => self.granted.finish(Err("it panicked".to_owned())),
        }
    }

    /// Runs the service from `board_time.now` to the simulated time `to`. Returns the first actions of the service, which all
    /// have the same time, or nothing.
    pub(super) fn run(
        &mut self,
        board_time: BoardTime,
        to: Nanos,
    ) -> Option<(Nanos, Vec<ProgramAction>)> {
        let (start, base) = self.granted.since;
        let passed = |at| board_time.clock.local(at).0.saturating_sub(base.0);
        if std::mem::take(&mut self.paused) {
            // Time has passed for the service during the pause, but none of its timers has fired.
            let missed = passed(board_time.now).saturating_sub(self.ticks * MILLI);
            let context = self.context(board_time);
            let missed = Duration::from_millis(missed / MILLI);
            context.scope(|| self.runtime.block_on(advance(missed)));
            self.ticks += missed.as_millis() as u64;
        }
        let ticks = passed(to) / MILLI;
        while self.ticks < ticks && locked(&self.granted.actions).is_empty() {
            locked(&self.slot).polls = 0;
            let until = start + Duration::from_millis(ticks);
            let context = Current { since: Some(self.granted.since), ..self.context(board_time) };
            let now = context.scope(|| {
                self.runtime.block_on(async {
                    let _time_is_over = timeout_at(until, self.granted.changed.notified()).await;
                    Instant::now()
                })
            });
            self.ticks = (now - start).as_millis() as u64;
        }
        let actions = std::mem::take(&mut *locked(&self.granted.actions));
        if actions.is_empty() {
            return None;
        }
        self.succeeded |= actions.contains(&ProgramAction::Ends(Ok(())));
        let at = board_time.clock.when(Time(base.0 + self.ticks * MILLI));
        Some((at.max(board_time.now), actions))
    }

    /// The process is paused.
    pub(super) fn pause(&mut self) {
        self.paused = true;
    }

    pub(super) fn extend(&self, until: Time) {
        self.granted.until.fetch_max(until.0, Ordering::AcqRel);
    }

    pub(super) fn fence(&self) {
        self.granted.fenced.send_replace(true);
    }

    /// The service is not polled from now on.
    pub(super) fn freeze(&self) {
        locked(&self.slot).frozen = true;
    }

    /// The service is polled again.
    pub(super) fn thaw(&self) {
        let mut slot = locked(&self.slot);
        slot.frozen = false;
        if let Some(waker) = slot.waker.take() {
            waker.wake();
        }
    }

    pub(super) fn checkpoint(&self, board_time: BoardTime) -> Result<Restored, String> {
        let write = || -> Result<Restored, Fault> {
            let mut out = Checkpoint::in_memory();
            self.service.checkpoint(&mut out)?;
            Ok(out.restored())
        };
        match self.context(board_time).scope(|| catch_unwind(AssertUnwindSafe(write))) {
            Ok(written) => written.map_err(|error| format!("its checkpoint failed: {error}")),
            Err(_) => Err("its checkpoint panicked".to_owned()),
        }
    }

    pub(super) fn answer(&self, commit_id: u64, outcome: CommitOutcome) {
        if let Some(answer) = locked(&self.granted.answers).remove(&commit_id) {
            // The task that asked may have given up.
            let _ = answer.send(outcome);
        }
    }

    /// Whether the service returned without an error, so that its last state counts.
    pub(super) fn has_succeeded(&self) -> bool {
        self.succeeded
    }

    /// Drops the future of the service. Other tasks that it has spawned continue.
    pub(super) fn kill(&mut self, board_time: BoardTime) {
        self.fence();
        self.granted.ended.store(true, Ordering::Release);
        locked(&self.granted.answers).clear();
        let future = locked(&self.slot).future.take();
        self.task.abort();
        self.context(board_time).scope(|| {
            // A panic during the cleanup was printed.
            let _ = catch_unwind(AssertUnwindSafe(|| drop(future)));
        });
    }

    /// Whether a task exists: the service's own, or one that it spawned.
    pub(super) fn has_tasks(&self) -> bool {
        self.runtime.metrics().num_alive_tasks() > 0
    }

    fn context(&self, board_time: BoardTime) -> Current {
        Current { board_time, epoch: self.granted.epoch, since: None, trace: self.trace.clone() }
    }
}

/// The future of a service.
#[derive(Default)]
struct Slot {
    future: Option<BoxFuture<'static, Result<(), Fault>>>,
    frozen: bool,
    waker: Option<Waker>,
    polls: u64,
}

/// Polls the future of a service.
struct ServiceTask {
    slot: Arc<Mutex<Slot>>,
    granted: Arc<Granted>,
}

impl Future for ServiceTask {
    type Output = ();

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        let mut slot = locked(&self.slot);
        slot.waker = Some(cx.waker().clone());
        if slot.frozen {
            return Poll::Pending;
        }
        slot.polls += 1;
        let polls = slot.polls;
        let Some(future) = slot.future.as_mut() else { return Poll::Ready(()) };
        let end = match catch_unwind(AssertUnwindSafe(|| future.as_mut().poll(cx))) {
            Ok(Poll::Pending) if polls < POLLS_MAX => return Poll::Pending,
            Ok(Poll::Pending) => Err(format!(
                "it was polled {POLLS_MAX} times without waiting: it must wait for time or an event"
            )),
            Ok(Poll::Ready(result)) => result.map_err(|error| error.to_string()),
            Err(_) => Err("it panicked".to_owned()),
        };
        let future = slot.future.take();
        drop(slot);
        let _ = catch_unwind(AssertUnwindSafe(|| drop(future)));
        self.granted.finish(end);
        Poll::Ready(())
    }
}

/// The service's side of its lease and its commits.
struct Granted {
    epoch: u64,
    kill_bound: u64,
    /// The end of its lease, on the board's clock.
    until: AtomicU64,
    /// The start of its runtime, and the board's clock at that moment.
    since: (Instant, Time),
    fenced: watch::Sender<bool>,
    ended: AtomicBool,
    /// The actions of the service that the simulator has not handled yet.
    actions: Mutex<Vec<ProgramAction>>,
    /// Wakes the runtime when there is such an action.
    changed: Notify,
    answers: Mutex<BTreeMap<u64, oneshot::Sender<CommitOutcome>>>,
    commit_ids: Arc<AtomicU64>,
}

impl Granted {
    fn finish(&self, end: Result<(), String>) {
        self.ended.store(true, Ordering::Release);
        self.push_action(ProgramAction::Ends(end));
    }

    fn push_action(&self, action: ProgramAction) {
        locked(&self.actions).push(action);
        self.changed.notify_one();
    }
}

impl hosted::Right for Granted {
    fn epoch(&self) -> u64 {
        self.epoch
    }

    fn left(&self) -> Duration {
        let (start, base) = self.since;
        let now = base.0 + start.elapsed().as_nanos() as u64;
        let until = self.until.load(Ordering::Acquire).saturating_sub(self.kill_bound);
        Duration::from_nanos(until.saturating_sub(now))
    }

    fn is_fenced(&self) -> bool {
        *self.fenced.borrow()
    }

    fn fenced(&self) -> BoxFuture<'_, ()> {
        let mut fenced = self.fenced.subscribe();
        Box::pin(async move {
            // An error means that the service is gone, and the waiting task with it.
            let _ = fenced.wait_for(|fenced| *fenced).await;
        })
    }

    fn commit(&self) -> BoxFuture<'_, Result<u64, CommitError>> {
        Box::pin(async move {
            if self.ended.load(Ordering::Acquire) {
                return Err(CommitError::Unknown);
            }
            let commit_id = self.commit_ids.fetch_add(1, Ordering::Relaxed);
            let (answer, outcome) = oneshot::channel();
            locked(&self.answers).insert(commit_id, answer);
            self.push_action(ProgramAction::Commits(commit_id));
            match outcome.await {
                Ok(outcome) => outcome.into(),
                Err(_) => Err(CommitError::Unknown),
            }
        })
    }

    fn port(&self, _: &str) -> Option<u16> {
        Some(PORT)
    }
}

impl fmt::Debug for Granted {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "a simulated service under epoch {}", self.epoch)
    }
}

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
