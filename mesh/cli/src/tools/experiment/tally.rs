//! The outcomes and latencies of some requests. Unlike percentiles, the tallies of several boards or seconds can be
//! added.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

/// How a request has ended.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub(super) enum Ending {
    /// With a complete response, and a status below 400.
    Ok,
    /// With a status of 400 or higher.
    BadStatus,
    /// The connection was refused, or it broke.
    Broken,
    TimedOut,
    /// It was not sent, because too many were open.
    Dropped,
    /// It was open when the experiment was interrupted.
    Cut,
}

#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub(super) struct Tally {
    endings: BTreeMap<Ending, u64>,
    /// Requests by their latency. Bucket n ends at `GROWTH` to the power of n microseconds.
    buckets: BTreeMap<u16, u64>,
    longest_us: u64,
    /// The sum of the times from being due to being sent.
    waited_us: u64,
}

impl Ending {
    pub(super) const ALL: [Self; 6] =
        [Self::Ok, Self::BadStatus, Self::Broken, Self::TimedOut, Self::Dropped, Self::Cut];

    pub(super) fn is_failure(self) -> bool {
        !matches!(self, Self::Ok | Self::Cut)
    }
}

impl Tally {
    pub(super) fn count(&mut self, ending: Ending, latency: Duration, waited: Duration) {
        *self.endings.entry(ending).or_default() += 1;
        *self.buckets.entry(bucket(latency)).or_default() += 1;
        self.longest_us = self.longest_us.max(latency.as_micros() as u64);
        self.waited_us += waited.as_micros() as u64;
    }

    /// `other` may come from another board, so no number in it may cause an overflow.
    pub(super) fn add(&mut self, other: &Self) {
        fn merge<K: Ord + Copy>(sums: &mut BTreeMap<K, u64>, more: &BTreeMap<K, u64>) {
            for (key, count) in more {
                let sum = sums.entry(*key).or_default();
                *sum = sum.saturating_add(*count).min(COUNT_MAX);
            }
        }
        merge(&mut self.endings, &other.endings);
        merge(&mut self.buckets, &other.buckets);
        self.longest_us = self.longest_us.max(other.longest_us);
        self.waited_us = self.waited_us.saturating_add(other.waited_us);
    }

    pub(super) fn sum<'a>(all: impl IntoIterator<Item = &'a Self>) -> Self {
        let mut sum = Self::default();
        all.into_iter().for_each(|it| sum.add(it));
        sum
    }

    pub(super) fn due(&self) -> u64 {
        self.endings.values().sum()
    }

    pub(super) fn ended(&self, ending: Ending) -> u64 {
        self.endings.get(&ending).copied().unwrap_or(0)
    }

    pub(super) fn failed(&self) -> u64 {
        self.endings.iter().filter(|(it, _)| it.is_failure()).map(|(_, count)| count).sum()
    }

    /// The requests that have failed, or took longer than `target`.
    pub(super) fn late(&self, target: Duration) -> u64 {
        let slow = self.buckets.iter().filter(|(it, _)| **it > bucket(target));
        // A failure counts with the timeout, which may be below the target.
        slow.map(|(_, count)| count).sum::<u64>().max(self.failed())
    }

    /// The latency percentile for `share` (0 to 1), at most 2 % too high. None: there was no request.
    pub(super) fn percentile_ms(&self, share: f64) -> Option<f64> {
        let (rank, mut seen) = ((self.due() as f64 * share).ceil() as u64, 0);
        let (bucket, _) = self.buckets.iter().find(|(_, count)| {
            seen += **count;
            seen >= rank
        })?;
        Some(GROWTH.powi((*bucket).into()).min(self.longest_us as f64) / 1e3)
    }

    pub(super) fn mean_wait_ms(&self) -> Option<f64> {
        (self.due() > 0).then(|| self.waited_us as f64 / 1e3 / self.due() as f64)
    }

    /// The number of buckets, as a measure of memory use.
    pub(super) fn size(&self) -> usize {
        self.buckets.len()
    }
}

fn bucket(latency: Duration) -> u16 {
    (latency.as_secs_f64() * 1e6).max(1.0).log(GROWTH).ceil() as u16
}

/// The ratio of the ends of two neighbouring buckets.
const GROWTH: f64 = 1.02;
/// Beyond any real count. The sum of all buckets still fits.
const COUNT_MAX: u64 = 1 << 44;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentiles_of_added_tallies_are_those_of_all_requests() {
        let mut halves = [Tally::default(), Tally::default()];
        for ms in 1..=1000 {
            let half = &mut halves[usize::from(ms > 900)];
            half.count(Ending::Ok, Duration::from_millis(ms), Duration::from_millis(2));
        }
        let all = Tally::sum(&halves);
        for (share, exact) in [(0.5, 500.0), (0.95, 950.0), (0.99, 990.0), (1.0, 1000.0)] {
            let found = all.percentile_ms(share).unwrap();
            assert!((exact..=exact * GROWTH).contains(&found), "{share}: {found}");
        }
        assert!((184..=200).contains(&all.late(Duration::from_millis(800))));
        assert_eq!((all.due(), all.failed(), all.mean_wait_ms()), (1000, 0, Some(2.0)));
        assert_eq!(Tally::default().percentile_ms(0.5), None);
    }

    #[test]
    fn huge_numbers_of_a_board_do_not_overflow() {
        let huge = Tally {
            endings: Ending::ALL.map(|it| (it, u64::MAX)).into(),
            buckets: [(0, u64::MAX), (u16::MAX, u64::MAX)].into(),
            longest_us: u64::MAX,
            waited_us: u64::MAX,
        };
        let sum = Tally::sum([&huge, &huge]);
        assert!(sum.failed() < sum.due() && sum.late(Duration::ZERO) > 0);
        assert!(sum.percentile_ms(0.1).is_some_and(f64::is_finite));
    }
}
