//! Tells the node which instances their shims have paused for lack of a lease.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use hedgerow_core::base::id::Epoch;
use hedgerow_core::interface::io::Input;
use hedgerow_core::service::order::Instance;
use hedgerow_core::service::spec::OnIsolation;
use hedgerow_shim::client::Connection;
use hedgerow_shim::wire::Request;

use super::Workers;
use super::backend::{Job, Run};
use super::worker::Thread;

/// How often the shim and the node are reminded of a pause.
const REMINDER_INTERVAL: Duration = Duration::from_millis(500);

/// Whether one run of an instance is paused.
#[derive(Debug)]
pub(crate) struct PauseReport {
    instance: Instance,
    epoch: Epoch,
    run_id: u32,
    is_paused: bool,
}

impl PauseReport {
    /// None if the run has ended. The report of that end has another queue, and may have overtaken this one.
    pub(crate) fn into_input(self, workers: &Workers) -> Option<Input> {
        let Self { instance, epoch, run_id, is_paused } = self;
        (workers.run_id(&instance) == Some(run_id)).then_some(Input::Paused {
            instance,
            epoch,
            is_paused,
        })
    }
}

/// Whether the end of the lease may pause this run.
pub(super) fn are_allowed(job: &Job, run: &Run) -> bool {
    // Drills and services that run everywhere have no place for a log, and no grantor to wait for.
    run.log.is_some()
        && job.spec.on_isolation == OnIsolation::Fence
        // CRIU uses the freezer too, and must not be stopped half-way.
        && job.spec.containers().is_none_or(|all| !all.memory)
}

/// When the next reminder is due. None: the service is not paused.
#[derive(Default)]
pub(super) struct Reminder(Option<Instant>);

impl Reminder {
    /// A pause begins or ends.
    pub(super) fn set(&mut self, thread: &Thread, is_paused: bool) {
        self.0 = is_paused.then(Instant::now);
        thread.shared.pauses.fetch_add(is_paused.into(), Ordering::Relaxed);
        report(thread, is_paused);
    }

    /// Sends the reminders if they are due. Returns the time until the next call.
    pub(super) fn send(&mut self, thread: &Thread, shim: &mut Connection) -> Option<Duration> {
        let (due, now) = (self.0.as_mut()?, Instant::now());
        if now >= *due {
            *due = now + REMINDER_INTERVAL;
            // Only a node can learn that the epoch is over.
            if report(thread, true) {
                let _ = shim.send(Request::KeepPaused);
            }
        }
        Some(*due - now)
    }
}

/// Returns false if the node is gone.
fn report(thread: &Thread, is_paused: bool) -> bool {
    let (instance, epoch, run_id) = (thread.instance.clone(), thread.epoch, thread.run_id);
    let report = PauseReport { instance, epoch, run_id, is_paused };
    thread.pauses.as_ref().is_some_and(|node| node.blocking_send(report).is_ok())
}
