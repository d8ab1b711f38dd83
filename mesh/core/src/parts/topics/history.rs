//! The batches that a publisher keeps, for subscriptions that are still on their way, and to repair gaps.

use core::time::Duration;
use std::collections::VecDeque;
use std::sync::Arc;

use super::queues::Sealed;
use crate::base::machine::Time;
use crate::wire::topics::Serial;

/// A gap shows only when a later batch takes another way, which may be after several dead forwarders in a row.
pub(super) const HISTORY_TIME: Duration = Duration::from_secs(30);
/// For all topics together.
const HISTORY_BYTES_MAX: usize = 4 << 20;

/// The last batches of all topics, in the order of their serials.
#[derive(Default, Debug)]
pub(super) struct History {
    batches: VecDeque<Arc<Sealed>>,
    bytes: usize,
}

impl History {
    pub(super) fn push(&mut self, sealed: Arc<Sealed>) {
        self.bytes += sealed.cost();
        self.batches.push_back(sealed);
    }

    /// The batches above a serial that were published at `since` or later.
    pub(super) fn after(
        &self,
        serial: Option<Serial>,
        since: Time,
    ) -> impl Iterator<Item = &Arc<Sealed>> {
        let is_earlier = |it: &Arc<Sealed>| Some(it.serial) <= serial || it.published < since;
        self.batches.range(self.batches.partition_point(is_earlier)..)
    }

    pub(super) fn expire(&mut self, now: Time) {
        while let Some(oldest) = self.batches.front()
            && (self.bytes > HISTORY_BYTES_MAX || oldest.published + HISTORY_TIME < now)
        {
            self.bytes -= oldest.cost();
            self.batches.pop_front();
        }
    }
}
