//! Counts the failures of one container, to compute its restart backoff and to decide when it counts as failing.

use std::time::Duration;

/// The delays before a restart, milliseconds. The first delays give a database time to start.
const BACKOFF_MS: [u64; 8] = [500, 1_000, 2_000, 4_000, 8_000, 8_000, 16_000, 30_000];
/// A run of this length resets the backoff, as with Docker.
const LONG_RUN: Duration = Duration::from_secs(10);
/// After this many short runs in a row, another start on this board is unlikely to help.
const SHORT_RUNS_MAX: usize = 7;
/// The number of consecutive failures after which the operator is notified.
const REPORT_AFTER_FAILURES: usize = 3;
/// After a run of this length, the container counts as working in the decision whether its service must end.
const GOOD_RUN: Duration = Duration::from_secs(60);
/// A container that was healthy for this long resets the count of reported failures.
const STEADY_RUN: Duration = Duration::from_secs(600);
/// A container has recovered when a run lasts twice as long as the previous run, plus this time.
const RECOVERED_AFTER: Duration = Duration::from_secs(2);

/// The recent failures of a container.
#[derive(Default)]
pub(super) struct Failures {
    consecutive: usize,
    consecutive_reported: usize,
    short_runs: usize,
    last_run: Duration,
}

impl Failures {
    /// Records an exit. `worked` is the length of the run, and `healthy` is the part of the run in which the container
    /// was healthy. `is_error` is false for exit code 0: a repeated job that succeeds after a long run does not count
    /// as failing.
    pub(super) fn count(&mut self, worked: Duration, healthy: Duration, is_error: bool) {
        let is_long = worked >= LONG_RUN;
        self.short_runs = if is_long { 1 } else { self.short_runs.saturating_add(1) };
        let next = |streak: usize, was_good: bool| match was_good || (is_long && !is_error) {
            true => usize::from(is_error),
            false => streak.saturating_add(1),
        };
        self.consecutive = next(self.consecutive, worked >= GOOD_RUN);
        self.consecutive_reported = next(self.consecutive_reported, healthy >= STEADY_RUN);
        self.last_run = worked;
    }

    /// Whether the container has ended only once.
    pub(super) fn is_first(&self) -> bool {
        self.short_runs == 1
    }

    pub(super) fn keeps_failing(&self) -> bool {
        self.consecutive >= REPORT_AFTER_FAILURES
    }

    /// Whether the failures are reported. That includes a container that works for minutes between its failures.
    pub(super) fn is_reported(&self) -> bool {
        self.consecutive_reported >= REPORT_AFTER_FAILURES
    }

    pub(super) fn is_crash_looping(&self) -> bool {
        self.short_runs >= SHORT_RUNS_MAX
    }

    /// The delay before the next start.
    pub(super) fn backoff(&self) -> Duration {
        Duration::from_millis(BACKOFF_MS[self.short_runs.clamp(1, BACKOFF_MS.len()) - 1])
    }

    /// How long the next run must last until the container does not count as failing.
    pub(super) fn recovered_after(&self) -> Duration {
        self.reported_for().min(GOOD_RUN)
    }

    /// How long the next run must last until the container is no longer reported as failing.
    pub(super) fn reported_for(&self) -> Duration {
        (self.last_run.saturating_mul(2).saturating_add(RECOVERED_AFTER)).min(STEADY_RUN)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slow_failures_are_shown_and_do_not_end_the_service() {
        for (worked, healthy) in [(61, 61), (90, 1), (900, 1)] {
            let mut failures = Failures::default();
            for _ in 0..SHORT_RUNS_MAX {
                failures.count(Duration::from_secs(worked), Duration::from_secs(healthy), true);
            }
            assert!(failures.is_reported() && failures.reported_for() > GOOD_RUN);
            assert!(!failures.keeps_failing() && !failures.is_crash_looping());
            assert_eq!(failures.recovered_after(), GOOD_RUN);
            failures.count(STEADY_RUN, STEADY_RUN, true);
            assert!(!failures.is_reported());
        }
    }
}
