//! The timeout for a board that is downloading or sending a blob. The wait continues as long as the blob grows fast
//! enough.

use std::time::Duration;

use tokio::time::Instant;

/// The longest time without a new byte.
const GRACE: Duration = Duration::from_secs(20);
/// A board that gets or sends a blob more slowly, in bytes per second, is not waited for.
const SLOWEST: u64 = 8 << 10;
/// The longest wait for a board that has the blob, and sends to others first.
const BUSY_MAX: Duration = Duration::from_secs(600);

/// The progress of a blob that another board gets or sends.
pub(super) struct Promise {
    bytes: u64,
    began: Instant,
    deadline: Instant,
}

impl Promise {
    pub(super) fn new(now: Instant) -> Self {
        Self { bytes: 0, began: now, deadline: now + GRACE }
    }

    /// The blob has this many bytes now. New bytes extend the deadline, to at most [`GRACE`] from now.
    pub(super) fn reached(&mut self, bytes: u64, now: Instant) {
        let earned_ms = bytes.saturating_sub(self.bytes).saturating_mul(1000) / SLOWEST;
        self.deadline = (self.deadline + Duration::from_millis(earned_ms)).min(now + GRACE);
        self.bytes = self.bytes.max(bytes);
    }

    /// The board has all bytes, and sends to other boards first.
    pub(super) fn queued(&mut self, now: Instant) {
        self.deadline = self.deadline.max((now + GRACE).min(self.began + BUSY_MAX));
    }

    /// The time at which the wait ends, unless the blob grows.
    pub(super) fn deadline(&self) -> Instant {
        self.deadline
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The second at which a promise is broken, if the blob has this many bytes at each second.
    fn broken_at(bytes: impl Fn(u64) -> u64) -> Option<u64> {
        let start = Instant::now();
        let mut promise = Promise::new(start);
        (0..3600).find(|second| {
            let now = start + Duration::from_secs(*second);
            promise.reached(bytes(*second), now);
            now >= promise.deadline()
        })
    }

    #[test]
    fn only_a_blob_that_grows_is_waited_for() {
        assert_eq!(broken_at(|second| second * SLOWEST), None);
        assert_eq!(broken_at(|_| u64::MAX), Some(20));
        assert_eq!(broken_at(|second| second), Some(20));
        assert_eq!(broken_at(|second| second.min(5) << 30), Some(25));
        assert_eq!(broken_at(|second| (second % 2) << 30), Some(21));
    }
}
