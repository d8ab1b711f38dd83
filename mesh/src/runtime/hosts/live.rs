//! One running hosted service: its future, its lease, its commits.
//!
//! A lock protects the future, and is held while the future is polled. So a thread that holds the lock knows that no
//! code of the service runs. That is how the service is frozen and stopped, from any thread and however busy the
//! runtime is.

use std::collections::BTreeMap;
use std::fmt;
use std::future::Future;
use std::os::fd::OwnedFd;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::PathBuf;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use hedgerow_copies::error::FreezeError;
use hedgerow_copies::scans::Frozen;
use hedgerow_core::base::bounded::List;
use hedgerow_core::interface::io::{CommitOutcome, Report};
use hedgerow_core::service::order::Instance;
use hedgerow_core::service::spec::PORTS_MAX;
use hedgerow_core::trust::record::Name;
use hedgerow_sys::clock;
use hedgerow_sys::tasks::SpawnTask as _;
use hedgerow_sys::threads::SpawnThread as _;
use tokio::runtime::Handle;
use tokio::sync::{mpsc, oneshot, watch};

use super::{HostError, locked};
use crate::hosted::{BoxFuture, Checkpoint, CommitError, Fault, Hosted, Right, perform};

/// The low bits of a commit's id (`ticket`) are the number of the commit within one run.
const TICKET_BITS: u32 = 32;

/// The parameters of a start.
pub(crate) struct Start {
    pub(crate) instance: Instance,
    pub(crate) epoch: u64,
    /// A number for each run, so that commits of two runs differ.
    pub(crate) run_id: u32,
    pub(crate) folder: PathBuf,
    pub(crate) ports: List<(Name, u16), PORTS_MAX>,
    /// Whether the service signals its readiness itself.
    pub(crate) signals_ready: bool,
    /// The highest version of a state that this program reads.
    pub(crate) version: u32,
    /// Whether the service writes its folder itself, through a file server. It then makes no checkpoints.
    pub(crate) has_log: bool,
    pub(crate) valid_until: u64,
    pub(crate) reports: mpsc::Sender<(Instance, Report)>,
    pub(crate) wake: Arc<OwnedFd>,
}

/// A hosted service that runs.
pub(crate) struct Live {
    start: Start,
    service: Arc<dyn Hosted>,
    slot: Mutex<Slot>,
    fenced: watch::Sender<bool>,
    /// Whether the service was reported as ready to be reached.
    is_ready: AtomicBool,
    /// Until when the service may act, on the lease clock, in ns.
    valid_until: AtomicU64,
    asked_to_stop: AtomicBool,
    end: watch::Sender<Option<End>>,
    commits: Mutex<BTreeMap<u64, oneshot::Sender<CommitOutcome>>>,
    next_commit: AtomicU32,
}

#[derive(Default)]
struct Slot {
    future: Option<BoxFuture<'static, Result<(), Fault>>>,
    paused: bool,
    waker: Option<Waker>,
}

/// How a hosted service ended.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum End {
    /// Its future has returned without an error.
    Returned,
    /// Its future has returned an error or has panicked. The text is for the report.
    Failed(String),
    /// Its future was dropped.
    Dropped,
}

impl Live {
    /// Starts the service on this runtime.
    pub(crate) fn start(service: Arc<dyn Hosted>, start: Start, runtime: &Handle) -> Arc<Self> {
        let live = Arc::new(Self {
            valid_until: AtomicU64::new(start.valid_until),
            start,
            service: service.clone(),
            slot: Mutex::default(),
            fenced: watch::channel(false).0,
            is_ready: AtomicBool::new(false),
            asked_to_stop: AtomicBool::new(false),
            end: watch::channel(None).0,
            commits: Mutex::default(),
            next_commit: AtomicU32::new(1),
        });
        let _inside = runtime.enter();
        match catch_unwind(AssertUnwindSafe(|| perform(service, live.clone()))) {
            Ok(future) => locked(&live.slot).future = Some(future),
            Err(_) => live.finish(End::Failed("it panicked".to_owned())),
        }
        runtime.spawn_boxed(Driven(live.clone()));
        live
    }

    /// Extends the lease to that time.
    pub(crate) fn extend(&self, valid_until: u64) {
        self.valid_until.fetch_max(valid_until, Ordering::AcqRel);
    }

    /// Until when the service may act, on the lease clock, in ns.
    pub(crate) fn valid_until(&self) -> u64 {
        self.valid_until.load(Ordering::Acquire)
    }

    /// Tells the service that it must end, since it may not run any longer.
    pub(crate) fn fence(&self) {
        self.fenced.send_replace(true);
    }

    /// Asks the service to end by itself.
    pub(crate) fn ask_to_stop(&self) {
        self.asked_to_stop.store(true, Ordering::Release);
        self.wake();
    }

    /// Whether the service was asked to end by itself.
    pub(crate) fn was_asked_to_stop(&self) -> bool {
        self.asked_to_stop.load(Ordering::Acquire)
    }

    /// Stops polling the service permanently. It has ended when its current step has, if there is one.
    pub(crate) fn kill(self: &Arc<Self>) {
        self.fence();
        if let Ok(mut slot) = self.slot.try_lock() {
            let future = slot.future.take();
            drop(slot);
            return self.discard(future);
        }
        let live = self.clone();
        // Without a thread, only the deadline of the lease remains.
        let _ =
            std::thread::Builder::new().name("hedgerow-kill".to_owned()).spawn_boxed(move || {
                let future = locked(&live.slot).future.take();
                live.discard(future);
            });
    }

    fn discard(self: &Arc<Self>, future: Option<BoxFuture<'static, Result<(), Fault>>>) {
        let Some(future) = future else { return };
        // Only the destructors still run. A panic there was printed.
        let _ = catch_unwind(AssertUnwindSafe(|| drop(future)));
        self.finish(End::Dropped);
        self.resume();
    }

    /// Whether the service has signalled that it is ready.
    pub(crate) fn is_ready(&self) -> bool {
        self.is_ready.load(Ordering::Acquire)
    }

    /// Whether the service has ended.
    pub(crate) fn has_ended(&self) -> bool {
        self.end.borrow().is_some()
    }

    /// How the service ended, if it has.
    pub(crate) fn end(&self) -> Option<End> {
        self.end.borrow().clone()
    }

    fn finish(&self, end: End) {
        self.end.send_if_modified(|known| {
            let is_first = known.is_none();
            known.get_or_insert(end);
            is_first
        });
        // Callers that still wait for a commit learn that its outcome is unknown.
        locked(&self.commits).clear();
        self.wake();
    }

    fn wake(&self) {
        // If the counter is full, the thread is awake.
        let _ = rustix::io::write(&self.start.wake, &1_u64.to_ne_bytes());
    }

    /// Keeps the service frozen from now on.
    fn pause(&self) {
        locked(&self.slot).paused = true;
    }

    /// Lets the service continue, if it was frozen.
    pub(crate) fn resume(&self) {
        let mut slot = locked(&self.slot);
        slot.paused = false;
        if let Some(waker) = slot.waker.take() {
            waker.wake();
        }
    }

    /// Makes the service write its state into its folder. Blocks.
    pub(crate) fn checkpoint(&self) -> Result<(), FreezeError> {
        if self.start.has_log {
            return Ok(());
        }

        let write = || -> Result<(), Fault> {
            let mut out = Checkpoint::begin(&self.start.folder)?;
            self.service.checkpoint(&mut out)?;
            let (state, program) = (out.version(), self.start.version);
            // No board with this release could start from such a state.
            if state > program {
                return Err(HostError::VersionRose { state, program }.into());
            }
            Ok(out.finish()?)
        };
        match catch_unwind(AssertUnwindSafe(write)) {
            Ok(written) => written.map_err(FreezeError::Checkpoint),
            Err(_) => Err(FreezeError::CheckpointPanicked),
        }
    }

    /// Freezes the service and makes it write its state, for a capture. `stays`: the service is frozen already, and stays
    /// so until it is asked to continue.
    pub(crate) fn freeze(
        self: &Arc<Self>,
        stays: Arc<AtomicBool>,
    ) -> Result<Option<Box<dyn Frozen>>, FreezeError> {
        if self.has_ended() {
            return Ok(None);
        }
        let last = stays.load(Ordering::Acquire);
        if last {
            self.pause();
        }
        if let Err(why) = self.checkpoint() {
            self.resume();
            return Err(why);
        }
        Ok(Some(Box::new(FrozenService { live: self.clone(), last, stays })))
    }

    /// A commit was answered.
    pub(crate) fn committed(&self, ticket: u64, outcome: CommitOutcome) {
        if let Some(answer) = locked(&self.commits).remove(&ticket) {
            // The caller may not wait any more.
            let _ = answer.send(outcome);
        }
    }
}

impl Right for Live {
    fn epoch(&self) -> u64 {
        self.start.epoch
    }

    fn left(&self) -> Duration {
        Duration::from_nanos(self.valid_until().saturating_sub(clock::now_ns()))
    }

    fn is_fenced(&self) -> bool {
        *self.fenced.borrow()
    }

    fn fenced(&self) -> BoxFuture<'_, ()> {
        let mut fenced = self.fenced.subscribe();
        Box::pin(async move {
            // An error means that the service is gone.
            let _ = fenced.wait_for(|fenced| *fenced).await;
        })
    }

    fn commit(&self) -> BoxFuture<'_, Result<u64, CommitError>> {
        Box::pin(async move {
            let number = self.next_commit.fetch_add(1, Ordering::Relaxed);
            let ticket = u64::from(self.start.run_id) << TICKET_BITS | u64::from(number);
            let (answer, outcome) = oneshot::channel();
            locked(&self.commits).insert(ticket, answer);
            let report = (self.start.instance.clone(), Report::Commit { ticket });
            if self.has_ended() || self.start.reports.send(report).await.is_err() {
                locked(&self.commits).remove(&ticket);
            }
            match outcome.await {
                Ok(outcome) => outcome.into(),
                Err(_) => Err(CommitError::Unknown),
            }
        })
    }

    fn shard(&self) -> u16 {
        self.start.instance.ordinal
    }

    fn port(&self, name: &str) -> Option<u16> {
        self.start.ports.iter().find(|(known, _)| **known == *name).map(|(_, port)| *port)
    }

    fn ready(&self) {
        let became_ready = self.start.signals_ready && !self.is_ready.swap(true, Ordering::AcqRel);
        if became_ready {
            self.wake();
        }
    }

    fn ended(&self) -> BoxFuture<'_, ()> {
        let mut end = self.end.subscribe();
        Box::pin(async move {
            // An error means that the service is gone.
            let _ = end.wait_for(Option::is_some).await;
        })
    }
}

impl fmt::Debug for Live {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} under epoch {}", self.start.instance, self.start.epoch)
    }
}

/// The future that polls the service.
struct Driven(Arc<Live>);

impl Future for Driven {
    type Output = ();

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        let live = &self.0;
        let mut slot = locked(&live.slot);
        slot.waker = Some(cx.waker().clone());
        if slot.paused {
            return Poll::Pending;
        }
        let Some(future) = slot.future.as_mut() else { return Poll::Ready(()) };
        let end = match catch_unwind(AssertUnwindSafe(|| future.as_mut().poll(cx))) {
            Ok(Poll::Pending) => return Poll::Pending,
            Ok(Poll::Ready(result)) => result.map_err(|error| error.to_string()),
            Err(_) => Err("it panicked".to_owned()),
        };
        let future = slot.future.take();
        drop(slot);
        let _ = catch_unwind(AssertUnwindSafe(|| drop(future)));
        live.finish(end.map_or_else(End::Failed, |()| End::Returned));
        Poll::Ready(())
    }
}

impl Drop for Driven {
    fn drop(&mut self) {
        // The runtime ends, and does not poll the service any more.
        self.0.kill();
    }
}

struct FrozenService {
    live: Arc<Live>,
    last: bool,
    stays: Arc<AtomicBool>,
}

impl Frozen for FrozenService {
    fn stayed_frozen(&self) -> bool {
        // Only captures make a hosted service write its files. So it may continue during a capture, unless this is the last
        // one.
        !self.last || locked(&self.live.slot).paused
    }

    fn stays(&self) -> bool {
        self.stays.load(Ordering::Acquire)
    }

    fn thaw(&self) {
        self.live.resume();
    }
}
