//! Flow control for topics. They share the control stream with leases, and a heartbeat waits for each byte before it.
//!
//! The reader sends acknowledgements (receipts) in the other direction of the stream: each byte is a number of topic
//! messages that were read. The writer keeps only a small window of messages in flight, and the window shrinks when the
//! receipts take longer. So a flood waits in the writer's queue, where other messages overtake it. Releases before
//! 0.3.0 ignore receipts and send none.

use std::collections::VecDeque;

use hedgerow_sys::clock::now_ns;

use crate::pace::Pace;

/// The smallest window. All links of a board may share one slow uplink.
const WINDOW_BYTES_MIN: u64 = 8 * 1024;
/// The largest window.
const WINDOW_BYTES_MAX: u64 = 256 * 1024;
/// Each message is charged this many extra bytes, for the work that it causes.
const MESSAGE_BYTES: u64 = 128;

/// The topic messages on one stream that have no receipt yet.
pub(super) struct Window {
    pace: Pace,
    /// Where each message ends, in the bytes of `pace`.
    ends: VecDeque<u64>,
}

impl Window {
    pub(super) fn new() -> Self {
        Self { pace: Pace::between(WINDOW_BYTES_MIN, WINDOW_BYTES_MAX), ends: VecDeque::new() }
    }

    pub(super) fn has_capacity(&self) -> bool {
        self.pace.available() > 0
    }

    pub(super) fn on_sent(&mut self, frame: &[u8]) {
        self.pace.on_sent(frame.len() as u64 + MESSAGE_BYTES, now_ns());
        self.ends.push_back(self.pace.sent());
    }

    /// Receipts for messages that were never sent do not open the window.
    pub(super) fn on_receipts(&mut self, receipts: &[u8]) {
        let count: usize = receipts.iter().copied().map(usize::from).sum();
        if let Some(end) = self.ends.drain(..count.min(self.ends.len())).next_back() {
            let _cannot_fail = self.pace.on_consumed(end, now_ns());
        }
    }
}
