//! Forwards the supervisor's reports about its containers to the node. The node tells all members.

use std::sync::mpsc::{RecvTimeoutError, sync_channel};
use std::thread;
use std::time::{Duration, Instant};

use hedgerow_containers::reports::Reports;
use hedgerow_core::interface::io::Report;
use hedgerow_core::service::order::Condition;

use crate::runtime::worker::Thread;

/// `run` waits for the result of a start, so this interval is short.
const START_POLL_INTERVAL: Duration = Duration::from_millis(100);
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// A node that has just started drops a report until it knows the placement table row of the service.
const REPEAT_AFTER: Duration = Duration::from_secs(5);

/// Reports the current condition. Call it before a start, so that the service is never seen without one.
pub(super) fn report(thread: &Thread, supervisor: &Reports) {
    thread.report(Report::Containers { epoch: thread.epoch, condition: supervisor.condition() });
}

/// Reports each change of the condition while `watch` runs. No report follows the return.
pub(super) fn report_during<T>(
    thread: &Thread,
    supervisor: &Reports,
    watch: impl FnOnce() -> T,
) -> T {
    let (instance, epoch, reports) = (&thread.instance, thread.epoch, &thread.reports);
    let (running, ended) = sync_channel::<()>(0);
    let follow = move || {
        let mut reported: Option<(Condition, Instant)> = None;
        loop {
            let condition = supervisor.condition();
            let pause = if condition.is_starting { START_POLL_INTERVAL } else { POLL_INTERVAL };
            let is_known = reported.as_ref().is_some_and(|(reported, at)| {
                *reported == condition && (condition.is_fine() || at.elapsed() < REPEAT_AFTER)
            });
            if !is_known {
                reported = Some((condition.clone(), Instant::now()));
                // An error means that the driver is gone.
                let _ = reports
                    .blocking_send((instance.clone(), Report::Containers { epoch, condition }));
            }
            if ended.recv_timeout(pause) != Err(RecvTimeoutError::Timeout) {
                return;
            }
        }
    };
    // The supervisor reports through files. The caller renews the lease, so it must not wait for a disk.
    thread::scope(|scope| {
        let name = "hedgerow-reports".to_owned();
        if let Err(error) = thread::Builder::new().name(name).spawn_scoped(scope, follow) {
            tracing::warn!(%instance, %error, "cannot watch whether its containers fail");
            thread.report(Report::Containers { epoch, condition: Condition::default() });
        }
        let _running = running;
        watch()
    })
}
