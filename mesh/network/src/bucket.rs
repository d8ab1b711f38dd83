//! The token bucket that all rate limits use.

use std::time::{Duration, Instant};

/// How fast a bucket fills, and how many tokens it holds.
#[derive(Clone, Copy)]
pub(crate) struct Rate {
    pub(crate) per_second: u32,
    pub(crate) burst: u32,
}

/// A token bucket, stored as the time at which the bucket is full again. So a fuller bucket compares as smaller.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Bucket(Option<Instant>);

impl Bucket {
    /// Takes the tokens if there are enough.
    pub(crate) fn take(&mut self, rate: Rate, tokens: u32, now: Instant) -> bool {
        let time = |tokens: u32| Duration::from_secs(tokens.into()) / rate.per_second;
        self.try_charge(time(tokens), time(rate.burst), now)
    }

    /// Takes `cost` from a bucket of the size `burst`, if it has enough tokens. Both are given as the time to refill them.
    pub fn try_charge(&mut self, cost: Duration, burst: Duration, now: Instant) -> bool {
        let mut after = *self;
        let has_enough = after.charge(cost, burst, now).is_none();
        if has_enough {
            *self = after;
        }
        has_enough
    }

    /// As [`Bucket::try_charge`], but the bucket may go into debt. Then it returns the time at which the debt is paid.
    pub(crate) fn charge(
        &mut self,
        cost: Duration,
        burst: Duration,
        now: Instant,
    ) -> Option<Instant> {
        let full = self.0.map_or(now, |full| full.max(now)) + cost;
        self.0 = Some(full);
        (full > now + burst).then(|| full - burst)
    }

    /// Whether no token is missing.
    pub fn is_full(self, now: Instant) -> bool {
        self.0.is_none_or(|full| full <= now)
    }
}
