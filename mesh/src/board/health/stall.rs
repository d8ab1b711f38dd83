//! Tells a stalled disk from a busy one: a busy disk completes requests, however long each caller waits.

use std::time::Duration;

/// A longer time between two readings means that this process did not run.
const STEP_MAX: Duration = Duration::from_secs(2);
/// Without the counters of a device, only the agent's own calls are known. On a busy disk, one of them can take this long.
const BUSY_CALL_MAX: Duration = Duration::from_secs(50);
/// 64 KiB. A larger request counts as several, so that an upload does not look like a worn card.
const REQUEST_SECTORS: u64 = 128;

/// The requests to a device, or the agent's own calls to a disk.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Requests {
    pub(super) completed: u64,
    pub(super) in_flight: u64,
    pub(super) busy_ms: u64,
    /// Read and written, of 512 bytes each.
    pub(super) sectors: u64,
}

impl Requests {
    pub(super) fn is_stuck_since(&self, before: &Self) -> bool {
        self.completed == before.completed && self.in_flight.min(before.in_flight) > 0
    }
}

/// What follows from the last readings.
#[derive(Debug, Default)]
pub(super) struct Progress {
    pub(super) stalled_for: Duration,
    /// The time that the device needed for a request, without the wait in its queue. Zero if it has completed none.
    pub(super) latency: Duration,
    /// For how long the [pool](super::pool) has seemed stuck.
    pub(super) pool_stuck_for: Duration,
    waited: Duration,
    before: Requests,
}

impl Progress {
    /// Adds a reading, which was taken `elapsed` after the last one.
    pub(super) fn update(&mut self, elapsed: Duration, device: Option<Requests>, own: Requests) {
        // A frozen file system sends nothing to its device, but the agent's calls wait.
        let now =
            device.map_or(own, |it| Requests { in_flight: it.in_flight + own.in_flight, ..it });
        let before = std::mem::replace(&mut self.before, now);
        let is_stuck = now.is_stuck_since(&before);
        self.waited = if is_stuck { self.waited + elapsed.min(STEP_MAX) } else { Duration::ZERO };
        let allowed = if device.is_some() { Duration::ZERO } else { BUSY_CALL_MAX };
        self.stalled_for = self.waited.saturating_sub(allowed);
        let busy_us = now.busy_ms.saturating_sub(before.busy_ms).saturating_mul(1000);
        let by_size = now.sectors.saturating_sub(before.sectors) / REQUEST_SECTORS;
        let each_us =
            busy_us.checked_div(now.completed.saturating_sub(before.completed).max(by_size));
        self.latency = Duration::from_micros(each_us.unwrap_or(0));
    }

    /// Call this after [`Self::update`]. A stuck pool shows that a call of the agent does not wait for a busy disk.
    pub(super) fn update_pool(&mut self, elapsed: Duration, is_stuck: bool) {
        let longer = self.pool_stuck_for + elapsed.min(STEP_MAX);
        self.pool_stuck_for = if is_stuck { longer } else { Duration::ZERO };
        self.stalled_for = self.stalled_for.max(self.waited.min(self.pool_stuck_for));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The stall after a minute. `device` gives the completed and the waiting requests of each second.
    fn stalled_seconds(own_calls: u64, device: fn(u64) -> Option<(u64, u64)>) -> u64 {
        let requests =
            |(completed, in_flight)| Requests { completed, in_flight, ..Requests::default() };
        let mut progress = Progress::default();
        for second in 0..=60 {
            let (device, own) = (device(second).map(requests), requests((0, own_calls)));
            progress.update(Duration::from_secs(1), device, own);
        }
        progress.stalled_for.as_secs()
    }

    #[test]
    fn a_stuck_pool_counts_only_while_a_call_waits() {
        let stalled_seconds = |in_flight, is_stuck| {
            let (mut progress, second) = (Progress::default(), Duration::from_secs(1));
            for _ in 0..=10 {
                progress.update(second, None, Requests { in_flight, ..Requests::default() });
                progress.update_pool(second, is_stuck);
            }
            progress.stalled_for.as_secs()
        };
        assert_eq!(stalled_seconds(1, true), 10);
        assert_eq!(stalled_seconds(1, false), 0, "busy");
        assert_eq!(stalled_seconds(0, true), 0, "the device belongs to something else");
    }

    #[test]
    fn large_requests_do_not_raise_the_latency() {
        for (sectors, expected_ms) in [(25 * 8, 40), (25 * 1024, 5)] {
            let device = Requests { completed: 25, in_flight: 1, busy_ms: 1000, sectors };
            let mut progress = Progress::default();
            progress.update(Duration::from_secs(1), Some(device), Requests::default());
            assert_eq!(progress.latency.as_millis(), expected_ms);
        }
    }

    #[test]
    fn a_disk_is_stalled_only_while_requests_wait_and_none_completes() {
        assert_eq!(stalled_seconds(0, |_| Some((5, 0))), 0, "idle");
        assert_eq!(stalled_seconds(1, |second| Some((second, 100))), 0, "busy");
        assert_eq!(stalled_seconds(0, |second| Some((second.min(45), 1))), 15, "stalled");
        assert_eq!(stalled_seconds(1, |_| Some((5, 0))), 60, "frozen");
        assert_eq!(stalled_seconds(1, |_| None), 10, "no block device");
    }
}
