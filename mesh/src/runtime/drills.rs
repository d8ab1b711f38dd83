//! Decides when a standby runs a [drill](hedgerow_core::service::drill). A board runs one at a time, and ends it when a
//! real service starts.

mod failure;
mod results;
mod run;
mod sandbox;
mod schedule;

use std::cell::Cell;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use std::{io, thread};

use hedgerow_copies::queue::Queue;
use hedgerow_core::base::bounded::Text;
use hedgerow_core::node::Node;
use hedgerow_core::service::drill::{Drill, DrillResult};
use hedgerow_core::service::order::Instance;
use hedgerow_core::state::specs::SpecHash;
use hedgerow_sys::clock::unix_now;
use hedgerow_sys::probe::probe;
use hedgerow_sys::threads::SpawnThread as _;
use tokio::sync::watch;

use self::failure::{CopyKey, ResultFile};
use self::results::pause_for_wear;
use self::run::{DrillError, Outcome};
use self::schedule::{Schedule, commit};
use super::backend::{Backends, Job};
use super::workers::locked;

/// The folder of the drills' shims, among the folders of the other shims.
const SHIMS: &str = "drill";
/// The first drill waits for this time: a new service has little state yet.
const FIRST_AFTER: Duration = Duration::from_secs(60);
/// A failure is reported this often until the active announces it.
const REPEAT_INTERVAL: Duration = Duration::from_secs(1);
/// The time until the next try to remove obsolete files.
const CLEANUP_RETRY_DELAY: Duration = Duration::from_secs(10);
/// How the fault of a drill begins that leaves an operator nothing to fix, as with a proxy. Other boards read this text.
pub(crate) const ONLY_NEEDS_NETWORK: &str =
    "a drill needs a service that works without a network. This one writes no data";

/// The drills of this board.
#[derive(Debug)]
pub(super) struct Drills {
    home: PathBuf,
    backends: Backends,
    schedule: Mutex<Schedule>,
    cancelled: AtomicBool,
    is_sick: AtomicBool,
}

impl Drills {
    /// Reads the failures that an earlier agent has stored.
    pub(super) fn open(home: &Path, backends: &Backends) -> io::Result<Arc<Self>> {
        let mut schedule = Schedule::load(home, backends.shims.node)?;
        let mut backends = backends.clone();
        // No agent adopts these shims. They end with their leases.
        backends.shims.launcher = backends.shims.launcher.below(SHIMS);
        let home = home.to_owned();
        // An agent that was killed during a drill has left a full copy of a state.
        let leftover = Some(sandbox::scratch(&home)).filter(|leftover| leftover.exists());
        schedule.thread = leftover.and_then(|leftover| spawn(move || sandbox::remove(&leftover)));
        let (cancelled, is_sick) = Default::default();
        Ok(Arc::new(Self { home, backends, schedule: schedule.into(), cancelled, is_sick }))
    }

    /// The last drill of each copy.
    pub(super) fn results(&self) -> watch::Receiver<Vec<DrillResult>> {
        locked(&self.schedule).published.subscribe()
    }

    /// Repeats the last result, which the active may have missed. True once after each failed drill: the copy may be
    /// corrupt, and needs a verification.
    pub(super) fn before_standby_check(&self, instance: &Instance, order: SpecHash) -> bool {
        let mut schedule = locked(&self.schedule);
        let Some(entry) = schedule.all.get_mut(&(instance.clone(), order)) else { return false };
        let needs_verification = std::mem::take(&mut entry.results.needs_verification);
        schedule.publish();
        needs_verification
    }

    /// Called when this board is the standby of a service and could start it. Begins the next drill if it is due.
    pub(super) fn on_standby_check(
        self: &Arc<Self>,
        job: &Job,
        order: SpecHash,
        store: Option<Queue>,
    ) {
        let Some(every) = job.spec.drill_every() else { return };
        let (mut schedule, key) = (locked(&self.schedule), (job.instance.clone(), order));
        if schedule.take_turn(&key, Instant::now(), every.min(FIRST_AFTER))
            && !self.is_sick.load(Ordering::Acquire)
        {
            self.cancelled.store(false, Ordering::Release);
            let (this, job) = (self.clone(), job.clone());
            schedule.thread = spawn(move || this.run_drill(&job, order, every, store));
        }
    }

    /// Forgets the drills of former roles, also on the disk.
    pub(super) fn follow_table(self: &Arc<Self>, node: &Node) {
        let Some(newest) = node.directory().newest() else { return };
        let mut schedule = locked(&self.schedule);
        schedule.follow(&newest.table, node.id());
        if schedule.cleanup_at.is_some_and(|it| it <= Instant::now()) && schedule.is_idle() {
            let this = self.clone();
            schedule.thread = spawn(move || this.remove_obsolete_files());
            schedule.cleanup_at = schedule.cleanup_at.filter(|_| schedule.thread.is_none());
        }
    }

    fn remove_obsolete_files(&self) {
        let has_result = |key: &CopyKey| {
            locked(&self.schedule).all.get(key).is_some_and(|it| it.results.last.is_some())
        };
        if let Err(error) = failure::retain(&self.home, has_result) {
            tracing::debug!(%error, "cannot remove the drill result of a former copy");
            locked(&self.schedule).cleanup_at = Some(Instant::now() + CLEANUP_RETRY_DELAY);
        }
    }

    /// Reports each failure and its end again, without waiting for the next check. An active loses the failure when it restarts.
    pub(super) fn repeat_failures(&self, node: &Node) {
        let (mut schedule, mut must_repeat) = (locked(&self.schedule), false);
        for ((instance, order), entry) in &mut schedule.all {
            let is_current = entry.table == Some(node.directory().version());
            let Some(last) = entry.results.last.as_ref().filter(|_| is_current) else { continue };
            let serving = node.directory().serving(instance);
            let stamp = serving.map(|it| it.stamp);
            let announced = serving.and_then(|it| it.later.drill.as_ref());
            let is_missing = announced != Some(last)
                && (last.has_failed() || announced.is_some_and(Drill::has_failed))
                && serving.is_none_or(|it| it.spec == *order || !it.runs);
            let is_due =
                |(at, seen): (Instant, _)| seen != stamp || at.elapsed() >= REPEAT_INTERVAL;
            if is_missing && entry.repeated.is_none_or(is_due) {
                (entry.repeated, must_repeat) = (Some((Instant::now(), stamp)), true);
            }
        }
        if must_repeat {
            schedule.publish();
        }
    }

    /// A sick board holds no drill: a failure would say nothing about the copy.
    pub(super) fn set_sick(&self, is_sick: bool) {
        self.is_sick.store(is_sick, Ordering::Release);
        if is_sick {
            self.cancel();
        }
    }

    /// Ends the drill that is in progress. It is run again later.
    pub(super) fn cancel(&self) {
        self.cancelled.store(true, Ordering::Release);
    }

    fn run_drill(&self, job: &Job, order: SpecHash, every: Duration, store: Option<Queue>) {
        let (began, instance, written) = (Instant::now(), &job.instance, Cell::new(0));
        let (key, mut file) = ((instance.clone(), order), None);
        let outcome = ResultFile::open(&self.home, &key).map_err(DrillError::Disk).and_then(|it| {
            file = Some(it);
            run::drill(&self.home, self.backends.clone(), job, store, &self.cancelled, &written)
        });
        // The disk may have failed since the last check.
        let outcome = outcome.map_err(|why| why.unless_disk_fails(probe(&self.home)));
        let (ended, error) = match outcome {
            _ if self.cancelled.load(Ordering::Acquire) => return,
            Ok(Outcome::NoCopy) => return,
            Ok(Outcome::Works(since)) => (since, None),
            Err(why) => (Instant::now(), Some(why)),
        };
        let took_ms = u32::try_from((ended - began).as_millis()).unwrap_or(u32::MAX);
        match &error {
            None => tracing::info!(%instance, took_ms, "its copy has passed a drill"),
            Some(why) => tracing::warn!(%instance, "its copy did not work in a drill: {why}"),
        }
        let fault = Text::capped(&error.as_ref().map(ToString::to_string).unwrap_or_default());
        let drill = Drill { node: self.backends.shims.node, at: unix_now(), took_ms, fault };
        // The operator's interval counts.
        let for_wear = pause_for_wear(written.get(), job.spec.later.drill_ms.map(|_| every));
        commit(file, &self.schedule, &key, (drill, error), (every, for_wear));
    }
}

/// If no thread can be started, the next call tries again.
fn spawn(work: impl FnOnce() + Send + 'static) -> Option<thread::JoinHandle<()>> {
    thread::Builder::new().name("hedgerow-drill".to_owned()).spawn_boxed(work).ok()
}
