//! The operator's bandwidth limit for states and images on relayed paths: one token bucket for all streams of a board.

use std::num::NonZeroU64;
use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::time::{Instant, Sleep, sleep_until};

use crate::bucket::Bucket;

/// The burst size, as a time at the full rate.
const BURST: Duration = Duration::from_millis(50);

/// The limit of a board. Cheap to clone.
#[derive(Clone, Default)]
pub(super) struct RelayLimit(Arc<Mutex<Option<Limiter>>>);

struct Limiter {
    bytes_per_second: NonZeroU64,
    bucket: Bucket,
}

/// Applies the limit to one direction of one stream.
pub(super) struct Throttle {
    limit: RelayLimit,
    pause: Option<Pin<Box<Sleep>>>,
}

impl RelayLimit {
    pub(super) fn set(&self, bytes_per_second: Option<NonZeroU64>) {
        let mut limiter = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let bucket = limiter.as_ref().map(|limiter| limiter.bucket).unwrap_or_default();
        *limiter = bytes_per_second.map(|bytes_per_second| Limiter { bytes_per_second, bucket });
    }

    pub(super) fn throttle(&self) -> Throttle {
        Throttle { limit: self.clone(), pause: None }
    }
}

impl Throttle {
    /// Waits until the bucket has no debt from earlier bytes. Returns how many of `wanted` bytes may be transferred
    /// next.
    pub(super) fn poll_capacity(&mut self, wanted: usize, cx: &mut Context<'_>) -> Poll<usize> {
        if let Some(pause) = &mut self.pause {
            ready!(pause.as_mut().poll(cx));
            self.pause = None;
        }
        let limiter = self.limit.0.lock().unwrap_or_else(PoisonError::into_inner);
        let burst = |limiter: &Limiter| limiter.bytes_per_second.get() as f64 * BURST.as_secs_f64();
        Poll::Ready(
            limiter.as_ref().map_or(wanted, |limiter| wanted.min(burst(limiter) as usize + 1)),
        )
    }

    /// Records that this many bytes have passed.
    pub(super) fn consume(&mut self, bytes: usize) {
        let mut limiter = self.limit.0.lock().unwrap_or_else(PoisonError::into_inner);
        let (now, Some(limiter)) = (Instant::now(), limiter.as_mut()) else { return };
        let cost = Duration::from_secs_f64(bytes as f64 / limiter.bytes_per_second.get() as f64);
        if let Some(paid_at) = limiter.bucket.charge(cost, BURST, now.into_std()) {
            self.pause = Some(Box::pin(sleep_until(paid_at.into())));
        }
    }
}
