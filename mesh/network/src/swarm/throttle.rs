//! The operator's limit for states and images on relayed paths: one token bucket for all streams of a board.

use std::num::NonZeroU64;
use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::time::{Instant, Sleep, sleep_until};

use crate::bucket::Bucket;

/// The bucket holds the bytes of this time.
const BURST: Duration = Duration::from_millis(50);

/// The limit of a board. Cheap to clone.
#[derive(Clone, Default)]
pub(super) struct RelayLimit(Arc<Mutex<Option<Level>>>);

struct Level {
    bytes_per_second: NonZeroU64,
    bucket: Bucket,
}

/// The share of one direction of one stream.
pub(super) struct Throttle {
    limit: RelayLimit,
    pause: Option<Pin<Box<Sleep>>>,
}

impl RelayLimit {
    pub(super) fn set(&self, bytes_per_second: Option<NonZeroU64>) {
        let mut level = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let bucket = level.as_ref().map(|level| level.bucket).unwrap_or_default();
        *level = bytes_per_second.map(|bytes_per_second| Level { bytes_per_second, bucket });
    }

    pub(super) fn throttle(&self) -> Throttle {
        Throttle { limit: self.clone(), pause: None }
    }
}

impl Throttle {
    /// Waits until the last bytes are paid for. Returns how many of `wanted` bytes may pass next.
    pub(super) fn poll_capacity(&mut self, wanted: usize, cx: &mut Context<'_>) -> Poll<usize> {
        if let Some(pause) = &mut self.pause {
            ready!(pause.as_mut().poll(cx));
            self.pause = None;
        }
        let level = self.limit.0.lock().unwrap_or_else(PoisonError::into_inner);
        let burst = |level: &Level| level.bytes_per_second.get() as f64 * BURST.as_secs_f64();
        Poll::Ready(level.as_ref().map_or(wanted, |level| wanted.min(burst(level) as usize + 1)))
    }

    /// Records that this many bytes have passed.
    pub(super) fn pay(&mut self, bytes: usize) {
        let mut level = self.limit.0.lock().unwrap_or_else(PoisonError::into_inner);
        let (now, Some(level)) = (Instant::now(), level.as_mut()) else { return };
        let cost = Duration::from_secs_f64(bytes as f64 / level.bytes_per_second.get() as f64);
        if let Some(paid_at) = level.bucket.charge(cost, BURST, now.into_std()) {
            self.pause = Some(Box::pin(sleep_until(paid_at.into())));
        }
    }
}
