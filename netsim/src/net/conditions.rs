//! Faults that delay packets without losing them: delays, jitter, full queues and slow uplinks.
//!
//! These faults change when a segment arrives, not whether it arrives. Packets of a clogged board wait in a queue and
//! arrive at once when the queue empties. Packets on a cut path must be sent again.

use crate::queue::BoardIndex;
use crate::time::{MILLI, Nanos, SECOND};

/// The present delays and bandwidth limits of all links.
#[derive(Debug)]
pub(crate) struct LinkConditions {
    boards: usize,
    /// Additional delay of each direction.
    delays: Vec<Nanos>,
    /// The highest random delay of each packet.
    jitter: Nanos,
    /// For each board, the number of faults that clog it.
    clogs: Vec<u8>,
    uplinks: Vec<Option<Uplink>>,
}

/// The slow uplink of a board.
#[derive(Clone, Copy, Debug)]
struct Uplink {
    bytes_per_second: u64,
    /// The time at which everything that was sent so far has left.
    free_at: Nanos,
}

impl LinkConditions {
    pub(super) fn ideal(boards: usize) -> Self {
        Self {
            boards,
            delays: vec![0; boards * boards],
            jitter: 0,
            clogs: vec![0; boards],
            uplinks: vec![None; boards],
        }
    }

    /// Delays the packets of one direction by this time from now on, ns.
    pub(crate) fn delay(&mut self, from: BoardIndex, to: BoardIndex, by: Nanos) {
        self.delays[usize::from(from) * self.boards + usize::from(to)] = by;
    }

    /// Delays each packet by a random time up to this, ns.
    pub(crate) fn jitter(&mut self, at_most: Nanos) {
        self.jitter = at_most;
    }

    /// Adds or removes one fault that clogs a board.
    pub(crate) fn clog(&mut self, board: BoardIndex, add: bool) {
        let clogs = &mut self.clogs[usize::from(board)];
        *clogs = if add { clogs.saturating_add(1) } else { clogs.saturating_sub(1) };
    }

    /// Limits the bytes that a board sends each second. `None`: no limit.
    pub(crate) fn uplink(&mut self, board: BoardIndex, bytes_per_second: Option<u64>) {
        let uplink = &mut self.uplinks[usize::from(board)];
        // Packets that wait in the queue continue to wait.
        let free_at = uplink.map_or(0, |uplink| uplink.free_at);
        *uplink = bytes_per_second.map(|bytes| Uplink { bytes_per_second: bytes.max(1), free_at });
    }

    /// Whether packets between these two boards wait in a queue.
    pub(crate) fn is_clogged(&self, a: BoardIndex, b: BoardIndex) -> bool {
        self.clogs[usize::from(a)] > 0 || self.clogs[usize::from(b)] > 0
    }

    /// The additional delay of this direction, from 64 random bits.
    pub(crate) fn added_delay(&self, from: BoardIndex, to: BoardIndex, bits: u64) -> Nanos {
        let jitter = if self.jitter > 0 { bits % self.jitter } else { 0 };
        self.delays[usize::from(from) * self.boards + usize::from(to)] + jitter
    }

    /// The additional delay of a packet that leaves now, from 64 random bits.
    pub(crate) fn extra(
        &mut self,
        now: Nanos,
        (from, to): (BoardIndex, BoardIndex),
        bytes: usize,
        bits: u64,
    ) -> Nanos {
        let mut extra = self.added_delay(from, to, bits);
        if let Some(uplink) = &mut self.uplinks[usize::from(from)] {
            let takes = (bytes + HEADERS) as u64 * SECOND / uplink.bytes_per_second;
            // Packets that do not fit into a router's queue are lost and sent again, so the delay has an
            // upper limit.
            uplink.free_at = (uplink.free_at.max(now) + takes).min(now + QUEUE_MAX);
            extra += uplink.free_at - now;
        }
        extra
    }

    /// The time that a board needs to send `bytes` at its present rate, ns.
    pub(crate) fn bulk(&self, from: BoardIndex, bytes: u64) -> Nanos {
        let uplink = self.uplinks[usize::from(from)];
        uplink.map_or(0, |uplink| bytes.saturating_mul(SECOND) / uplink.bytes_per_second)
    }
}

/// Approximate overhead of UDP, QUIC and TLS for each message, bytes.
const HEADERS: usize = 60;
/// The longest time that a packet waits for an uplink.
const QUEUE_MAX: Nanos = 4000 * MILLI;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn packets_wait_when_an_uplink_is_full() {
        let mut conditions = LinkConditions::ideal(2);
        conditions.uplink(0, Some(1000));
        let extra = |conditions: &mut LinkConditions, now| conditions.extra(now, (0, 1), 940, 0);
        assert_eq!(extra(&mut conditions, 0), SECOND);
        assert_eq!(extra(&mut conditions, 0), 2 * SECOND);
        assert_eq!(extra(&mut conditions, 2 * SECOND), SECOND, "the uplink was free again");
        assert_eq!(conditions.extra(0, (1, 0), 940, 0), 0, "the other board's uplink has no limit");
        conditions.uplink(0, None);
        assert_eq!(extra(&mut conditions, 0), 0);
    }

    #[test]
    fn delay_and_jitter_belong_to_one_direction() {
        let mut conditions = LinkConditions::ideal(2);
        conditions.delay(0, 1, 5);
        assert_eq!((conditions.extra(0, (0, 1), 1, 9), conditions.extra(0, (1, 0), 1, 9)), (5, 0));
        conditions.jitter(4);
        assert_eq!((conditions.extra(0, (0, 1), 1, 9), conditions.extra(0, (1, 0), 1, 9)), (6, 1));
    }
}
