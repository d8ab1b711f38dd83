//! Decides when a standby runs a [drill](hedgerow_core::service::drill). A board runs one at a time, and ends it when a
//! real service starts.

pub(crate) mod fork;
mod in_place;
mod run;
mod sandbox;

use std::cell::Cell;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use hedgerow_core::base::bounded::Text;
use hedgerow_core::interface::io::Report;
use hedgerow_core::service::drill::Drill;
use hedgerow_core::service::order::Instance;
use hedgerow_core::state::specs::SpecHash;
use hedgerow_sys::clock::unix_now;

#[cfg(test)]
pub(crate) use self::in_place::Origin;
use self::run::{DrillError, Outcome};
use super::backend::{Backends, Job};
use super::workers::{Workers, locked};
use crate::board::health::probe;
use crate::copies::store_worker::Queue;

/// The folder of the drills' shims, among the folders of the other shims.
const SHIMS: &str = "drill";
/// The first drill waits for this time: a new service has little state yet.
const FIRST_AFTER: Duration = Duration::from_secs(60);
/// A drill that has failed is repeated after this time.
const RETRY_DELAY: Duration = Duration::from_secs(3600);
/// Drills of a state in place write this much on average: 2 GiB per day.
const WEAR_BYTES_PER_S: u64 = (2 << 30) / (24 * 3600);
/// No size makes drills rarer than this.
const PAUSE_MAX: Duration = Duration::from_secs(30 * 24 * 3600);
/// If the node does not ask about an instance for this time, this board is not its standby.
const FORGOTTEN_AFTER: Duration = Duration::from_secs(120);
/// How the fault of a drill begins that leaves an operator nothing to fix, as with a proxy. Other boards read this text.
pub(crate) const ONLY_NEEDS_NETWORK: &str =
    "a drill needs a service that works without a network. This one writes no data";

/// The drills of this board.
#[derive(Debug)]
pub(super) struct Drills {
    home: PathBuf,
    backends: Backends,
    /// Reports the results to the node.
    workers: Workers,
    schedule: Mutex<Schedule>,
    cancelled: AtomicBool,
}

#[derive(Debug, Default)]
struct Schedule {
    all: BTreeMap<Instance, Entry>,
    thread: Option<thread::JoinHandle<()>>,
    is_sick: bool,
}

#[derive(Debug)]
struct Entry {
    order: SpecHash,
    checked_at: Instant,
    due: Instant,
    last: Option<Drill>,
    /// Whether a drill has failed, and the store has not checked its copy since.
    needs_verification: bool,
}

impl Drills {
    pub(super) fn new(home: &Path, backends: &Backends, workers: Workers) -> Arc<Self> {
        let mut backends = backends.clone();
        // No agent adopts these shims. They end with their leases.
        backends.shims.launcher = backends.shims.launcher.below(SHIMS);
        let home = home.to_owned();
        // An agent that was killed during a drill has left a full copy of a state.
        let leftover = Some(sandbox::scratch(&home)).filter(|leftover| leftover.exists());
        let thread = leftover.and_then(|leftover| spawn(move || sandbox::remove(&leftover)));
        let schedule = Mutex::new(Schedule { thread, ..Schedule::default() });
        Arc::new(Self { home, backends, workers, schedule, cancelled: AtomicBool::new(false) })
    }

    /// Called when this board is the standby of a service and could start it. Reports the last drill, and begins the
    /// next one if it is due.
    pub(super) fn on_standby_check(
        self: &Arc<Self>,
        job: &Job,
        order: SpecHash,
        store: Option<Queue>,
    ) {
        let Some(every) = job.spec.drill_every() else { return };
        let (Schedule { all, thread, is_sick }, now) =
            (&mut *locked(&self.schedule), Instant::now());
        all.retain(|instance, entry| {
            now < entry.checked_at + FORGOTTEN_AFTER
                && (*instance != job.instance || entry.order == order)
        });
        let first = Entry {
            order,
            checked_at: now,
            due: now + every.min(FIRST_AFTER),
            last: None,
            needs_verification: false,
        };
        let entry = all.entry(job.instance.clone()).or_insert(first);
        entry.checked_at = now;
        if let Some(last) = &entry.last {
            self.workers.report(&job.instance, Report::Drilled(last.clone()));
        }
        if !*is_sick
            && entry.due <= now
            && thread.as_ref().is_none_or(thread::JoinHandle::is_finished)
        {
            self.cancelled.store(false, Ordering::Release);
            let (this, job) = (self.clone(), job.clone());
            *thread = spawn(move || this.run_drill(&job, order, every, store));
        }
    }

    /// True once after each failed drill: the copy may be corrupt.
    pub(super) fn take_needs_verification(&self, instance: &Instance) -> bool {
        let mut schedule = locked(&self.schedule);
        schedule
            .all
            .get_mut(instance)
            .is_some_and(|entry| std::mem::take(&mut entry.needs_verification))
    }

    /// A sick board holds no drill: a failure would say nothing about the copy.
    pub(super) fn set_sick(&self, is_sick: bool) {
        locked(&self.schedule).is_sick = is_sick;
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
        let outcome =
            run::drill(&self.home, self.backends.clone(), job, store, &self.cancelled, &written);
        // The disk may have failed since the last check.
        let outcome = outcome.map_err(|why| why.unless_disk_fails(probe(&self.home)));
        let lacked_network =
            matches!(outcome, Err(DrillError::NoNetwork(_) | DrillError::OnlyNoNetwork(_)));
        let (ended, fault, pause) = match outcome {
            _ if self.cancelled.load(Ordering::Acquire) => return,
            Ok(Outcome::NoCopy) => return,
            Ok(Outcome::Works(since)) => (since, String::new(), every),
            Err(why) => (Instant::now(), why.to_string(), every.min(RETRY_DELAY)),
        };
        let took_ms = u32::try_from((ended - began).as_millis()).unwrap_or(u32::MAX);
        match fault.is_empty() {
            true => tracing::info!(%instance, took_ms, "its copy has passed a drill"),
            false => tracing::warn!(%instance, "its copy did not work in a drill: {fault}"),
        }
        let (node, fault) = (self.backends.shims.node, Text::capped(&fault));
        let drill = Drill { node, at: unix_now(), took_ms, fault };
        // The operator's interval counts, and `status` must not show a failure long after its repair.
        let is_bound = job.spec.later.drill_ms.is_some() || drill.has_failed();
        let pause = pause.max(pause_for_wear(written.get(), is_bound.then_some(every)));
        let mut schedule = locked(&self.schedule);
        if let Some(entry) = schedule.all.get_mut(instance).filter(|entry| entry.order == order) {
            entry.needs_verification = !drill.fault.is_empty() && !lacked_network;
            // A drill that could not be held must not hide a failure.
            let was_held = drill.fault.is_empty() || drill.has_failed() || lacked_network;
            let drill =
                entry.last.take().filter(|it| it.has_failed() && !was_held).unwrap_or(drill);
            (entry.due, entry.last) = (Instant::now() + pause, Some(drill.clone()));
            self.workers.report(instance, Report::Drilled(drill));
        }
    }
}

/// The least time after a drill that has written these bytes.
fn pause_for_wear(bytes: u64, max: Option<Duration>) -> Duration {
    Duration::from_secs(bytes / WEAR_BYTES_PER_S).min(max.unwrap_or(PAUSE_MAX))
}

/// If no thread can be started, the next call tries again.
fn spawn(work: impl FnOnce() + Send + 'static) -> Option<thread::JoinHandle<()>> {
    thread::Builder::new().name("hedgerow-drill".to_owned()).spawn(work).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_large_copy_is_drilled_less_often() {
        let days = |gib: u64| pause_for_wear(gib << 30, None).as_secs() / (24 * 3600);
        assert_eq!([1, 20, 200].map(days), [0, 10, 30]);
        assert_eq!(pause_for_wear(200 << 30, Some(RETRY_DELAY)), RETRY_DELAY);
    }
}
