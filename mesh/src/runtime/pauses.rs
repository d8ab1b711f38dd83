//! Tells the node which instances their shims can pause, or have paused, for lack of a lease.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use hedgerow_core::interface::io::Input;
use hedgerow_core::service::order::Instance;
use hedgerow_core::service::spec::OnIsolation;
use hedgerow_shim::client::Connection;
use hedgerow_shim::instance::Files;
use hedgerow_shim::wire::{Request, Status};

use super::Workers;
use super::backend::{Job, Run};
use super::worker::Thread;

/// How often the shim and the node are reminded of a pause.
const REMINDER_INTERVAL: Duration = Duration::from_millis(500);

/// An input about one run of an instance.
#[derive(Debug)]
pub(crate) struct PauseReport {
    instance: Instance,
    run_id: u32,
    input: Input,
}

impl PauseReport {
    /// None if the run has ended. The report of that end has another queue, and may have overtaken this one.
    pub(crate) fn into_input(self, workers: &Workers) -> Option<Input> {
        (workers.run_id(&self.instance) == Some(self.run_id)).then_some(self.input)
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

    pub(super) fn is_paused(&self) -> bool {
        self.0.is_some()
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

/// Tells the node if the shim with these files and this status can pause its service.
pub(super) fn report_ability(thread: &Thread, files: &Files, status: &Status) {
    if let Some(kill_bound_ms) = files.pause_bound_ms(&status.containment) {
        report_bound(thread, kill_bound_ms);
    }
}

/// Tells the node that the end of a lease costs this service little, and that it stops acting within this time.
pub(super) fn report_bound(thread: &Thread, kill_bound_ms: u32) {
    send(thread, Input::CanPause { instance: thread.instance.clone(), kill_bound_ms });
}

fn report(thread: &Thread, is_paused: bool) -> bool {
    send(
        thread,
        Input::Paused { instance: thread.instance.clone(), epoch: thread.epoch, is_paused },
    )
}

/// Returns false if the node is gone.
fn send(thread: &Thread, input: Input) -> bool {
    let report = PauseReport { instance: thread.instance.clone(), run_id: thread.run_id, input };
    thread.pauses.as_ref().is_some_and(|node| node.blocking_send(report).is_ok())
}
