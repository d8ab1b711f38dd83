//! Before a board stops, it sends the messages that `publish` has accepted.

use std::time::Duration;

use tokio::time::{Instant, sleep};

const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// How long the backlog may fail to shrink. A subscriber that does not answer blocks its topic for 2 s, so this is longer.
const STALL_MAX: Duration = Duration::from_secs(3);

/// What has not arrived yet. One message becomes a batch for each peer, so comparisons look at the messages first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct Backlog {
    /// The node has not taken these.
    pub(super) messages: usize,
    /// The peers have not acknowledged these.
    pub(super) batches: usize,
}

impl Backlog {
    pub(super) const EMPTY: Self = Self { messages: 0, batches: 0 };
}

/// Waits while a backlog shrinks, but not beyond the deadline. Returns whether it has become empty.
///
/// A fixed timeout would either drop messages on a slow link, or wait long for a dead subscriber.
pub(super) async fn wait_while_shrinking(backlog: impl Fn() -> Backlog, deadline: Instant) -> bool {
    let mut smallest = backlog();
    let mut progress_at = Instant::now();

    loop {
        let (remaining, now) = (backlog(), Instant::now());
        if remaining == Backlog::EMPTY {
            return true;
        }
        if remaining < smallest {
            smallest = remaining;
            progress_at = now;
        }
        if now >= deadline.min(progress_at + STALL_MAX) {
            return false;
        }
        sleep(POLL_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The result and the seconds of a wait with a deadline of 18 s. `backlog_at` gets the seconds so far.
    async fn wait(backlog_at: fn(usize) -> Backlog) -> (bool, usize) {
        let start = Instant::now();
        let seconds = || start.elapsed().as_secs() as usize;
        let deadline = start + Duration::from_secs(18);

        (wait_while_shrinking(|| backlog_at(seconds()), deadline).await, seconds())
    }

    #[tokio::test(start_paused = true)]
    async fn progress_extends_the_wait_up_to_the_deadline() {
        assert_eq!(wait(|_| Backlog::EMPTY).await, (true, 0));
        assert_eq!(wait(|second| Backlog { messages: 0, batches: 10 - second }).await, (true, 10));
        assert_eq!(
            wait(|second| Backlog { messages: 99 - second, batches: 9 * second }).await,
            (false, 18)
        );
    }

    #[tokio::test(start_paused = true)]
    async fn a_dead_subscriber_or_an_endless_publisher_delays_a_shutdown_only_briefly() {
        assert_eq!(wait(|_| Backlog { messages: 0, batches: 1 }).await, (false, 3));
        assert_eq!(
            wait(|second| Backlog { messages: 200 + second % 2, batches: 9 }).await,
            (false, 3)
        );
    }
}
