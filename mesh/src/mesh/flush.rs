//! Before a board stops, it sends the messages that `publish` has accepted.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::POLL_INTERVAL;

/// How long the backlog may fail to shrink. A subscriber that does not answer blocks its topic for 2 s, so this is longer.
const STALL_MAX: Duration = Duration::from_secs(3);

/// Waits while a backlog shrinks, but not beyond the deadline. Returns whether it has become empty.
///
/// A fixed timeout would either drop messages on a slow link, or wait long for a dead subscriber.
pub(super) async fn wait_while_shrinking(backlog: impl Fn() -> usize, deadline: Instant) -> bool {
    let mut smallest = usize::MAX;
    let mut give_up_at = deadline;

    loop {
        let (remaining, now) = (backlog(), Instant::now());
        if remaining == 0 {
            return true;
        }
        if remaining < smallest {
            smallest = remaining;
            give_up_at = deadline.min(now + STALL_MAX);
        }
        if now >= give_up_at {
            return false;
        }
        sleep(POLL_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The result and the seconds of a wait with a deadline of 18 s. `backlog_at` gets the seconds so far.
    async fn wait(backlog_at: fn(usize) -> usize) -> (bool, usize) {
        let start = Instant::now();
        let seconds = || start.elapsed().as_secs() as usize;
        let deadline = start + Duration::from_secs(18);

        (wait_while_shrinking(|| backlog_at(seconds()), deadline).await, seconds())
    }

    #[tokio::test(start_paused = true)]
    async fn progress_extends_the_wait_up_to_the_deadline() {
        assert_eq!(wait(|_| 0).await, (true, 0));
        assert_eq!(wait(|seconds| 10 - seconds).await, (true, 10));
        assert_eq!(wait(|seconds| 100 - seconds).await, (false, 18));
    }

    #[tokio::test(start_paused = true)]
    async fn a_dead_subscriber_or_an_endless_publisher_delays_a_shutdown_only_briefly() {
        assert_eq!(wait(|_| 1).await, (false, 3));
        assert_eq!(wait(|seconds| 200 + seconds % 2).await, (false, 3));
    }
}
