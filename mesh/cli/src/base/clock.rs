//! The wall clock.

use std::time::{SystemTime, UNIX_EPOCH};

/// The time of this board's clock, unix seconds.
pub(crate) fn now() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_secs())
}
