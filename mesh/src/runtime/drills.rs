//! Decides when a standby runs a [drill](hedgerow_core::service::drill). A board runs one at a time, and ends it when a
//! real service starts.

mod failure;
pub(crate) mod fork;
mod in_place;
mod run;
mod sandbox;

use std::cell::Cell;
use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use hedgerow_core::base::bounded::Text;
use hedgerow_core::interface::io::Report;
use hedgerow_core::node::Node;
use hedgerow_core::service::drill::Drill;
use hedgerow_core::service::order::Instance;
use hedgerow_core::state::specs::SpecHash;
use hedgerow_sys::clock::unix_now;

pub(crate) use self::failure::{retain_failures, stored_failures};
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
/// The cause of a single failure is often gone after this time, as with a disk that was full or slow.
const FIRST_RETRY_DELAY: Duration = Duration::from_secs(300);
/// The least time between the further tries.
const RETRY_DELAY: Duration = Duration::from_secs(3600);
/// Drills of a state in place write this much on average: 2 GiB per day.
const WEAR_BYTES_PER_S: u64 = (2 << 30) / (24 * 3600);
/// No size makes drills rarer than this.
const PAUSE_MAX: Duration = Duration::from_secs(30 * 24 * 3600);
/// A failure is reported this often until the active announces it.
const REPEAT_INTERVAL: Duration = Duration::from_secs(1);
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
    writing: Mutex<()>,
    cancelled: AtomicBool,
    is_sick: AtomicBool,
}

#[derive(Debug, Default)]
struct Schedule {
    all: BTreeMap<Instance, Entry>,
    thread: Option<thread::JoinHandle<()>>,
}

#[derive(Debug)]
struct Entry {
    order: SpecHash,
    /// None until this board could start the service.
    due: Option<Instant>,
    results: Results,
    /// When a failure was repeated, and the stamp of the active's announcement at that time.
    repeated: Option<(Instant, Option<u64>)>,
}

#[derive(Debug, Default)]
struct Results {
    last: Option<Drill>,
    /// Whether the disk lacks `last`.
    is_unsaved: bool,
    /// Whether `last` shows a fault of the copy or of the disk.
    needs_repair: bool,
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
        let (writing, cancelled, is_sick) = Default::default();
        Arc::new(Self { home, backends, workers, schedule, writing, cancelled, is_sick })
    }

    /// Reads the failure that an earlier agent has stored, reports the last result, and stores it if the disk has refused
    /// it so far. Call it before each check of a standby: that check may take long, or fail. Blocks.
    pub(super) fn before_standby_check(&self, instance: &Instance, order: SpecHash) {
        let last = failure::load(&self.home, instance, order)
            .filter(|it| it.node == self.backends.shims.node);
        let results = Results { last, ..Results::default() };
        let first = Entry { order, due: None, results, repeated: None };
        let mut schedule = locked(&self.schedule);
        // A new entry may be of a former version, until `follow_table` has seen it.
        let known = schedule.all.get(instance).filter(|it| it.order == order);
        if let Some(last) = known.and_then(|it| it.results.last.clone()) {
            self.workers.report(instance, Report::Drilled(last));
        }
        schedule.all.entry(instance.clone()).or_insert(first);
        drop(schedule);
        if let Err(error) = self.store_result(instance) {
            tracing::debug!(%instance, %error, "still cannot store the result of its drill");
        }
    }

    /// Called when this board is the standby of a service and could start it. Begins the next drill if it is due.
    pub(super) fn on_standby_check(
        self: &Arc<Self>,
        job: &Job,
        order: SpecHash,
        store: Option<Queue>,
    ) {
        let Some(every) = job.spec.drill_every() else { return };
        let (Schedule { all, thread }, now) = (&mut *locked(&self.schedule), Instant::now());
        let Some(entry) = all.get_mut(&job.instance).filter(|it| it.order == order) else { return };
        let due = *entry.due.get_or_insert(now + every.min(FIRST_AFTER));
        if !self.is_sick.load(Ordering::Acquire)
            && due <= now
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
            .is_some_and(|entry| std::mem::take(&mut entry.results.needs_verification))
    }

    /// Forgets the drills of former roles and versions. A result names no version, so the active would take it for the new one.
    pub(super) fn follow_table(&self, node: &Node) {
        let Some(newest) = node.directory().newest() else { return };
        locked(&self.schedule).all.retain(|instance, entry| {
            newest.table.row(instance).is_some_and(|row| {
                row.spec == entry.order && [row.standby, row.fill].contains(&Some(node.id()))
            })
        });
    }

    /// Reports each failure and its end again, without waiting for the next check. An active loses the failure when it restarts.
    pub(super) fn repeat_failures(&self, node: &Node) {
        for (instance, entry) in &mut locked(&self.schedule).all {
            let Some(last) = &entry.results.last else { continue };
            let serving = node.directory().serving(instance);
            let stamp = serving.map(|it| it.stamp);
            let announced = serving.and_then(|it| it.later.drill.as_ref());
            let is_missing = announced != Some(last)
                && (last.has_failed() || announced.is_some_and(Drill::has_failed))
                && serving.is_none_or(|it| it.spec == entry.order || !it.runs);
            let is_due =
                |(at, seen): (Instant, _)| seen != stamp || at.elapsed() >= REPEAT_INTERVAL;
            if is_missing && entry.repeated.is_none_or(is_due) {
                entry.repeated = Some((Instant::now(), stamp));
                self.workers.report(instance, Report::Drilled(last.clone()));
            }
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
        let outcome =
            run::drill(&self.home, self.backends.clone(), job, store, &self.cancelled, &written);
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
        let mut schedule = locked(&self.schedule);
        if let Some(entry) = schedule.all.get_mut(instance).filter(|entry| entry.order == order) {
            let (drill, pause) = entry.results.record(drill, error.as_ref(), every, for_wear);
            entry.due = Some(Instant::now() + pause);
            self.workers.report(instance, Report::Drilled(drill));
        }
        drop(schedule);
        if let Err(error) = self.store_result(instance) {
            tracing::warn!(%instance, %error, "cannot store the result of its drill");
        }
    }

    fn store_result(&self, instance: &Instance) -> io::Result<()> {
        // Without this lock, an older result could be written last.
        let _writing = locked(&self.writing);
        // The node takes the lock of the schedule, and must not wait for the disk.
        let unsaved = locked(&self.schedule).all.get_mut(instance).and_then(|entry| {
            let is_unsaved = std::mem::take(&mut entry.results.is_unsaved);
            Some((entry.order, entry.results.last.clone().filter(|_| is_unsaved)?))
        });
        let Some((order, drill)) = unsaved else { return Ok(()) };
        failure::save(&self.home, instance, order, &drill).inspect_err(|_| {
            if let Some(entry) = locked(&self.schedule).all.get_mut(instance) {
                entry.results.is_unsaved = true;
            }
        })
    }
}

impl Results {
    /// Returns the result to report, and the time until the next drill.
    fn record(
        &mut self,
        drill: Drill,
        error: Option<&DrillError>,
        every: Duration,
        for_wear: Duration,
    ) -> (Drill, Duration) {
        let lacked_network =
            matches!(error, Some(DrillError::NoNetwork(_) | DrillError::OnlyNoNetwork(_)));
        // A drill that could not be held must not hide a failure.
        let drill =
            self.last.take().filter(|it| it.has_failed() && !drill.was_held()).unwrap_or(drill);
        let needs_repair = drill.has_failed() || matches!(error, Some(DrillError::Disk(_)));
        let is_repeated = std::mem::replace(&mut self.needs_repair, needs_repair);
        let pause = match error {
            None => every.max(for_wear),
            Some(_) if !needs_repair => every.min(RETRY_DELAY).max(for_wear),
            // `status` must not show a fault long after its repair.
            Some(_) if is_repeated => RETRY_DELAY.max(for_wear).min(every),
            Some(_) => every.min(FIRST_RETRY_DELAY),
        };
        self.needs_verification = error.is_some() && !lacked_network;
        self.is_unsaved = true;
        (self.last.insert(drill).clone(), pause)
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
    use hedgerow_core::base::id::Keypair;
    use hedgerow_core::interface::io::Exit;

    use super::*;

    const DAY: Duration = Duration::from_secs(24 * 3600);

    /// Records a daily drill of a large copy.
    fn record(results: &mut Results, error: Option<&DrillError>) -> (Drill, Duration) {
        let fault = Text::capped(&error.map(ToString::to_string).unwrap_or_default());
        let drill = Drill { node: Keypair::from_seed(&[1; 32]).public(), at: 1, took_ms: 1, fault };
        results.record(drill, error, DAY, DAY * 10)
    }

    fn bad_copy_and_bad_disk() -> [DrillError; 2] {
        let disk = DrillError::Disk(io::ErrorKind::StorageFull.into());
        [DrillError::Sandbox("a chunk is damaged".to_owned().into()), disk]
    }

    #[test]
    fn only_the_first_fault_in_a_row_is_retried_soon() {
        for error in &bad_copy_and_bad_disk() {
            let mut results = Results::default();
            let pauses =
                [Some(error), Some(error), None, Some(error)].map(|it| record(&mut results, it).1);
            assert_eq!(pauses, [FIRST_RETRY_DELAY, DAY, DAY * 10, FIRST_RETRY_DELAY]);
        }
    }

    #[test]
    fn a_failure_is_retried_daily_also_if_a_retry_lacks_memory() {
        let ([copy, _], mut results) = (bad_copy_and_bad_disk(), Results::default());
        record(&mut results, Some(&copy));
        assert_eq!(record(&mut results, Some(&DrillError::NoMemory)).1, DAY);
    }

    #[test]
    fn a_full_disk_hides_no_failure() {
        let ([copy, disk], mut results) = (bad_copy_and_bad_disk(), Results::default());
        let errors = [Some(&copy), Some(&disk), None, Some(&disk)];
        let has_failed = errors.map(|it| record(&mut results, it).0.has_failed());
        assert_eq!(has_failed, [true, true, false, false]);
    }

    #[test]
    fn a_copy_that_only_lacks_its_network_ends_a_failure() {
        for lacks_network in [DrillError::NoNetwork, DrillError::OnlyNoNetwork] {
            let ([copy, _], mut results) = (bad_copy_and_bad_disk(), Results::default());
            record(&mut results, Some(&copy));
            assert!(!record(&mut results, Some(&lacks_network(Exit::Stopped))).0.has_failed());
        }
    }

    #[test]
    fn a_large_copy_is_drilled_less_often() {
        let days = |gib: u64| pause_for_wear(gib << 30, None).as_secs() / (24 * 3600);
        assert_eq!([1, 20, 200].map(days), [0, 10, 30]);
        assert_eq!(pause_for_wear(200 << 30, Some(RETRY_DELAY)), RETRY_DELAY);
    }
}
