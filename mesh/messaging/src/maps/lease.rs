//! A leader's view of its lease.

use std::time::Duration;

use hedgerow_core::base::machine::Time;

/// A lease is renewed after this part of it. A leader also stops that much early, for the drift of clocks and its last steps.
const PARTS: u32 = 10;

#[derive(Clone, Copy, Debug)]
pub struct Lease {
    length: Duration,
    until: Time,
}

impl Lease {
    /// A lease that is not granted yet.
    pub fn new(length: Duration) -> Self {
        Self { length, until: Time(0) }
    }

    pub fn length(&self) -> Duration {
        self.length
    }

    /// The time from one renewal to the next.
    pub fn renewal_interval(&self) -> Duration {
        self.length / PARTS
    }

    /// The service has granted the request that left at `sent`. Returns false if the answer has taken so long that the
    /// request must be repeated.
    pub fn on_granted(&mut self, sent: Time, now: Time) -> bool {
        self.extend_if(now.since(sent) < self.length / 3, sent)
    }

    /// The service has answered the renewal that left at `sent`. Returns false if the lease has ended meanwhile.
    pub fn on_renewed(&mut self, sent: Time, now: Time) -> bool {
        self.extend_if(now < self.until, sent)
    }

    /// Ends the lease now and for good.
    pub fn end(&mut self) {
        self.until = Time(0);
    }

    /// For how long it is certain that no other leader exists.
    pub fn time_left(&self, now: Time) -> Duration {
        self.until.since(now)
    }

    /// The service counts the lease from a later moment than `sent`.
    fn extend_if(&mut self, is_in_time: bool, sent: Time) -> bool {
        if is_in_time {
            self.until = self.until.max(sent + (self.length - self.length / PARTS));
        }
        is_in_time
    }
}
