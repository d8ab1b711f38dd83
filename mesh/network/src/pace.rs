//! How many bytes of a transfer may be in flight.
//!
//! Chunks share a connection with heartbeats, and a heartbeat waits for every byte that is queued between the two
//! boards. So the window follows the delay that this transfer itself causes, as LEDBAT does (RFC 6817). A round trip is
//! the time from sending bytes until the peer acknowledges that it has consumed them. The delay is the round trip minus
//! the shortest recent round trip. Below half of [`TARGET_NS`] the window grows. It doubles in each round trip until
//! the delay first exceeds the target. Above [`TARGET_NS`] the window shrinks at once to the size that would have met
//! the target.
//!
//! This module does no input or output: the caller passes the current time. A slow disk at the receiver looks like a
//! slow network. That is intended: such a receiver should get less data.

use std::collections::VecDeque;

/// The smallest window: about 100 ms at 5 Mbit/s.
pub const WINDOW_BYTES_MIN: u64 = 64 << 10;
/// The largest window.
pub(super) const WINDOW_BYTES_MAX: u64 = 4 << 20;
/// The delay that a transfer may add for others on the same connection, in nanoseconds.
const TARGET_NS: u64 = 50_000_000;
/// The shortest round trip expires after one to two of these intervals, because the route may have changed.
const MIN_RTT_INTERVAL_NS: u64 = 30_000_000_000;

/// The congestion window of one stream. The next transfer on the stream starts with the window of the previous
/// transfer.
#[derive(Clone, Debug)]
pub struct Pace {
    window: u64,
    /// After the slow start, the window grows by half of this size in each round trip.
    window_min: u64,
    window_max: u64,
    sent: u64,
    consumed: u64,
    /// The end offset and the send time of each unacknowledged write.
    in_flight: VecDeque<(u64, u64)>,
    /// The shortest round trips of the current and the previous interval, and the start of the current interval.
    min_rtt_ns: [u64; 2],
    interval_start_ns: u64,
    /// The delay has never exceeded the target, so the window doubles in each round trip.
    in_slow_start: bool,
    /// The value of `sent` when the window last shrank. The delay of earlier bytes was caused by the old window.
    shrunk_at: u64,
}

/// The peer claims to have consumed more than was sent.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TooMuch;

impl Pace {
    /// Uses the window limits of state transfers.
    #[expect(clippy::new_without_default, reason = "tunnels have another window")]
    pub fn new() -> Self {
        Self::between(WINDOW_BYTES_MIN, WINDOW_BYTES_MAX)
    }

    /// With other limits for the window, in bytes.
    pub(crate) fn between(window_min: u64, window_max: u64) -> Self {
        Self {
            window: window_min,
            window_min,
            window_max,
            sent: 0,
            consumed: 0,
            in_flight: VecDeque::new(),
            min_rtt_ns: [u64::MAX; 2],
            interval_start_ns: 0,
            in_slow_start: true,
            shrunk_at: 0,
        }
    }

    /// Starts another transfer on the same stream.
    pub fn begin(&mut self) {
        (self.sent, self.consumed, self.shrunk_at) = (0, 0, 0);
        self.in_flight.clear();
    }

    /// Bytes that may be sent now.
    pub fn available(&self) -> u64 {
        self.window.saturating_sub(self.sent - self.consumed)
    }

    /// An alias of [`Self::available`], for compatibility with earlier releases.
    #[doc(hidden)]
    pub fn room(&self) -> u64 {
        self.available()
    }

    /// Bytes that may be in flight at most.
    pub fn window(&self) -> u64 {
        self.window
    }

    /// Bytes sent so far.
    pub fn sent(&self) -> u64 {
        self.sent
    }

    /// Records that this many bytes are sent now.
    pub fn on_sent(&mut self, bytes: u64, now_ns: u64) {
        self.sent += bytes;
        self.in_flight.push_back((self.sent, now_ns));
    }

    /// Records that the peer has consumed `total` bytes of this transfer.
    pub fn on_consumed(&mut self, total: u64, now_ns: u64) -> Result<(), TooMuch> {
        if total > self.sent {
            return Err(TooMuch);
        }
        let acked = total.saturating_sub(self.consumed);
        // Whether the window was the limit, and not a lack of data.
        let was_full = self.available() < self.window_min / 4;
        self.consumed = self.consumed.max(total);
        let mut newest = None;
        while let Some((end, at)) = self.in_flight.front().copied()
            && end <= total
        {
            newest = Some((end, at));
            self.in_flight.pop_front();
        }
        if let Some((end, at)) = newest {
            self.adjust_window(end, acked, now_ns.saturating_sub(at), now_ns, was_full);
        }
        Ok(())
    }

    fn adjust_window(&mut self, end: u64, acked: u64, rtt_ns: u64, now_ns: u64, was_full: bool) {
        if now_ns.saturating_sub(self.interval_start_ns) > MIN_RTT_INTERVAL_NS {
            self.min_rtt_ns = [u64::MAX, self.min_rtt_ns[0]];
            self.interval_start_ns = now_ns;
        }
        self.min_rtt_ns[0] = self.min_rtt_ns[0].min(rtt_ns);
        let min_rtt_ns = self.min_rtt_ns[0].min(self.min_rtt_ns[1]);
        let delay_ns = rtt_ns - min_rtt_ns;
        if delay_ns > TARGET_NS {
            self.in_slow_start = false;
            // The window shrinks once for each window of data: earlier bytes were sent before it shrank.
            if end > self.shrunk_at {
                self.shrunk_at = self.sent;
                let scaled = u128::from(self.window) * u128::from(min_rtt_ns + TARGET_NS);
                self.window = u64::try_from(scaled / u128::from(rtt_ns.max(1))).unwrap_or(u64::MAX);
            }
        } else if delay_ns < TARGET_NS / 2 && was_full {
            self.window += match self.in_slow_start {
                true => acked,
                false => acked.saturating_mul(self.window_min / 2) / self.window.max(1) + 1,
            };
        }
        self.window = self.window.clamp(self.window_min, self.window_max);
    }
}

#[cfg(test)]
mod tests;
