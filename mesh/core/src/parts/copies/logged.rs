//! Captures of a service with the write log. They are rare, unless the log or a board that joins needs one.

use core::time::Duration;

use crate::base::machine::Time;
use crate::state::hosting::HostedLog;

/// The shortest time between two timed captures while all targets follow the log.
const FOLLOWED_EVERY: Duration = Duration::from_secs(60);
/// The driver needs a moment to say that the log is content with a new state.
const WANTED_AGAIN: Duration = Duration::from_millis(500);

/// What the captures of an instance have done for its log.
#[derive(Debug, Default)]
pub(super) struct Logged {
    /// The newest [proof](HostedLog::proof) that has its state.
    proved: Option<u64>,
    /// Until then, targets that follow the log need no timed capture.
    fresh_until: Time,
}

impl Logged {
    /// The proof that still needs a capture.
    pub(super) fn open_proof(&self, log: Option<&HostedLog>) -> Option<u64> {
        log?.proof.filter(|proof| self.proved != Some(*proof))
    }

    /// Whether fsyncs or a claim may wait for the next capture.
    pub(super) fn is_asking(&self, log: Option<&HostedLog>) -> bool {
        log.is_some_and(|log| log.wants_state) || self.open_proof(log).is_some()
    }

    /// The earliest time for a capture that nobody waits for.
    pub(super) fn timed_at(&self, log: Option<&HostedLog>) -> Time {
        if log.is_some_and(|log| log.is_followed) { self.fresh_until } else { Time::default() }
    }

    /// A capture that began at `since` has succeeded. Returns when the next one is due, if one is asked for.
    pub(super) fn on_captured(
        &mut self,
        log: Option<&HostedLog>,
        proof: Option<u64>,
        (since, now): (Time, Time),
    ) -> Option<Time> {
        self.proved = proof.or(self.proved);
        self.fresh_until = since + FOLLOWED_EVERY;
        let is_wanted = log?.wants_state;
        self.open_proof(log).map(|_| now).or(is_wanted.then_some(now + WANTED_AGAIN))
    }

    /// The newest state cannot be read, or its capture has failed. The log may continue only behind that state.
    pub(super) fn on_no_state(&mut self) {
        self.fresh_until = Time::default();
    }
}
