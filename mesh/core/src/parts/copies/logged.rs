//! When to capture a service with the write log. Captures are rare, with two exceptions. A *repair* capture restarts a
//! broken log. A *catch-up* capture gives a joining board all writes that were acknowledged without that board.

use core::time::Duration;

use crate::base::machine::Time;
use crate::state::hosting::HostedLog;

/// The shortest time between two timed captures while all targets follow the log. Each state writes the changed chunks
/// again on both boards, so frequent ones wear out SD cards. The ledger asks for an earlier state when the log is long.
const FOLLOWED_INTERVAL: Duration = Duration::from_secs(3600);
/// The delay before the log gets another capture. The driver needs a moment to report that the last one was enough.
const REPAIR_BACKOFF: Duration = Duration::from_millis(500);
/// The maximum backoff exponent for a log that breaks repeatedly.
const BACKOFF_EXPONENT_MAX: u32 = 6;
/// The backoff is reset if the log stays intact for this long after a delay.
const BACKOFF_RESET_AFTER: Duration = Duration::from_secs(5);

/// The capture schedule of an instance with the write log.
#[derive(Debug, Default)]
pub(super) struct Logged {
    /// The number of the newest [catch-up request](HostedLog::catch_up) whose capture has succeeded.
    completed_catch_up: Option<u64>,
    /// Until then, targets that follow the log need no timed capture.
    fresh_until: Time,
    /// How many captures in a row were made for a log that no target could follow.
    repairs: u32,
    /// Whether the present capture is such a repair.
    is_repairing: bool,
    /// The earliest time of the next repair.
    repair_at: Time,
}

impl Logged {
    /// The number of the catch-up request that still needs a capture.
    pub(super) fn pending_catch_up(&self, log: Option<&HostedLog>) -> Option<u64> {
        log?.catch_up.filter(|catch_up| self.completed_catch_up != Some(*catch_up))
    }

    /// Whether fsyncs or a claim may wait for the next capture.
    pub(super) fn requests_capture(&self, log: Option<&HostedLog>) -> bool {
        let is_wanted = log.is_some_and(|log| log.wants_state) && self.paused_until(log).is_none();
        is_wanted || self.pending_catch_up(log).is_some()
    }

    /// The end of the backoff before the next repair, if a backoff applies. On a full disk, each repair lasts only for
    /// a moment.
    pub(super) fn paused_until(&self, log: Option<&HostedLog>) -> Option<Time> {
        let may_wait = |log: &HostedLog| log.wants_state && !log.is_followed && !log.holds_fsyncs;
        (log.is_some_and(may_wait) && self.repairs > 1).then_some(self.repair_at)
    }

    /// A capture begins. Returns whether it is made for the log, which can continue only after a state with a new id.
    pub(super) fn on_capture(&mut self, log: Option<&HostedLog>, now: Time) -> bool {
        let is_due = self.paused_until(log).is_none_or(|until| until <= now);
        let wanted = log.filter(|log| log.wants_state && is_due);
        self.is_repairing = wanted.is_some_and(|log| !log.is_followed);
        if self.is_repairing {
            let before = if now < self.repair_at + BACKOFF_RESET_AFTER { self.repairs } else { 0 };
            self.repairs = before.min(BACKOFF_EXPONENT_MAX) + 1;
        }
        wanted.is_some()
    }

    /// The service starts or ends. Each process has a log of its own.
    pub(super) fn on_another_run(&mut self) {
        (self.repairs, self.is_repairing) = (0, false);
    }

    /// The earliest time for a capture that nobody waits for.
    pub(super) fn timed_at(&self, log: Option<&HostedLog>) -> Time {
        if log.is_some_and(|log| log.is_followed) { self.fresh_until } else { Time::default() }
    }

    /// A capture that began at `since` has succeeded. Returns when the next one is due, if one is asked for.
    pub(super) fn on_captured(
        &mut self,
        log: Option<&HostedLog>,
        catch_up: Option<u64>,
        (since, now): (Time, Time),
    ) -> Option<Time> {
        self.completed_catch_up = catch_up.or(self.completed_catch_up);
        self.fresh_until = since + FOLLOWED_INTERVAL;
        if core::mem::take(&mut self.is_repairing) {
            self.repair_at = now + REPAIR_BACKOFF * (1 << (self.repairs - 1));
        }
        let is_wanted = self.requests_capture(log);
        self.pending_catch_up(log).map(|_| now).or(is_wanted.then_some(now + REPAIR_BACKOFF))
    }

    /// Timed captures resume. After a state that cannot be read or captured, the log may continue only from a new one.
    pub(super) fn end_freshness(&mut self) {
        self.fresh_until = Time::default();
    }
}
