//! How many bytes of a transfer may be in flight.
//!
//! Chunks share a connection with heartbeats, and a heartbeat waits for every byte that is queued between the two boards. So the
//! window follows the delay that this transfer itself causes, as LEDBAT does (RFC 6817). The delay is the time from sending bytes
//! until the peer says that it has consumed them, minus the smallest recent such time. Below half of [`TARGET_NS`] the window
//! grows, and doubles each round until a delay first shows. Above [`TARGET_NS`] it shrinks at once to the size that would have
//! met the target.
//!
//! This module does no input or output: the caller says what time it is. A slow disk at the other end looks
//! like a slow network. That is right: it gets less.

use std::collections::VecDeque;

/// The smallest window: about 100 ms at 5 Mbit/s.
pub const WINDOW_BYTES_MIN: u64 = 64 << 10;
/// The largest window.
pub(super) const WINDOW_BYTES_MAX: u64 = 4 << 20;
/// The delay that a transfer may add for others on the same connection, in nanoseconds.
const TARGET_NS: u64 = 50_000_000;
/// The smallest time is forgotten after one to two of these intervals, since the route may have changed.
const BASE_KEPT_NS: u64 = 30_000_000_000;

/// The window of one stream. The next transfer on the stream begins with what this one learnt.
#[derive(Clone, Debug)]
pub struct Pace {
    window: u64,
    /// The window grows by half of this in a round trip, once it has met its limit.
    window_min: u64,
    window_max: u64,
    sent: u64,
    consumed: u64,
    /// The end of each piece, and when it was sent.
    pieces: VecDeque<(u64, u64)>,
    /// The smallest times of the present and the former interval, and when the present one began.
    least_ns: [u64; 2],
    least_since_ns: u64,
    /// No limit has been met yet.
    doubling: bool,
    /// Bytes sent before this mark say nothing about the present window.
    shrunk_at: u64,
}

/// The peer claims to have consumed more than was sent.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TooMuch;

impl Pace {
    /// A pace with the window of state transfers.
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
            pieces: VecDeque::new(),
            least_ns: [u64::MAX; 2],
            least_since_ns: 0,
            doubling: true,
            shrunk_at: 0,
        }
    }

    /// Another transfer begins on the same stream.
    pub fn begin(&mut self) {
        (self.sent, self.consumed, self.shrunk_at) = (0, 0, 0);
        self.pieces.clear();
    }

    /// Bytes that may be sent now.
    pub fn available(&self) -> u64 {
        self.window.saturating_sub(self.sent - self.consumed)
    }

    /// The released name of [`Self::available`].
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
        self.pieces.push_back((self.sent, now_ns));
    }

    /// Records that the peer has consumed `total` bytes of this transfer.
    pub fn on_consumed(&mut self, total: u64, now_ns: u64) -> Result<(), TooMuch> {
        if total > self.sent {
            return Err(TooMuch);
        }
        let fresh = total.saturating_sub(self.consumed);
        // Whether the window was the limit, and not a lack of data.
        let was_full = self.available() < self.window_min / 4;
        self.consumed = self.consumed.max(total);
        let mut newest = None;
        while let Some((end, at)) = self.pieces.front().copied()
            && end <= total
        {
            newest = Some((end, at));
            self.pieces.pop_front();
        }
        if let Some((end, at)) = newest {
            self.learn(end, fresh, now_ns.saturating_sub(at), now_ns, was_full);
        }
        Ok(())
    }

    fn learn(&mut self, end: u64, fresh: u64, took_ns: u64, now_ns: u64, was_full: bool) {
        if now_ns.saturating_sub(self.least_since_ns) > BASE_KEPT_NS {
            self.least_ns = [u64::MAX, self.least_ns[0]];
            self.least_since_ns = now_ns;
        }
        self.least_ns[0] = self.least_ns[0].min(took_ns);
        let least_ns = self.least_ns[0].min(self.least_ns[1]);
        let delay_ns = took_ns - least_ns;
        if delay_ns > TARGET_NS {
            self.doubling = false;
            // The window shrinks once for each window of data: earlier bytes were sent before it shrank.
            if end > self.shrunk_at {
                self.shrunk_at = self.sent;
                let fits = u128::from(self.window) * u128::from(least_ns + TARGET_NS);
                self.window = u64::try_from(fits / u128::from(took_ns.max(1))).unwrap_or(u64::MAX);
            }
        } else if delay_ns < TARGET_NS / 2 && was_full {
            self.window += match self.doubling {
                true => fresh,
                false => fresh.saturating_mul(self.window_min / 2) / self.window.max(1) + 1,
            };
        }
        self.window = self.window.clamp(self.window_min, self.window_max);
    }
}

#[cfg(test)]
mod tests;
