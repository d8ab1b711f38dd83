//! Shares the slots for incoming handshakes among their sources.
//!
//! If a board without free slots refused the newest handshake, a few idle sockets would keep all members out. So a new
//! handshake evicts the oldest handshake of the busiest source.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use tokio::sync::oneshot;

use super::{Bucket, Rate, Source};

#[derive(Default)]
pub(super) struct Handshakes {
    /// Oldest first.
    open: Vec<(Source, Handshake)>,
    buckets: BTreeMap<Source, Bucket>,
}

struct Handshake {
    began: Instant,
    slot: oneshot::Sender<()>,
}

/// Resolves when the handshake has lost its slot. Dropping it frees the slot.
pub(super) type Slot = oneshot::Receiver<()>;

impl Handshakes {
    /// None if the handshake is refused.
    pub(super) fn begin(&mut self, source: Source, now: Instant) -> Option<Slot> {
        self.open.retain(|(_, it)| !it.slot.is_closed());
        let displaced = match self.open.len() < OPEN_MAX {
            true => None,
            false => Some(self.displaced_by(source, now)?),
        };
        if self.buckets.len() >= SOURCES_MAX && !self.buckets.contains_key(&source) {
            let least_active = *self.buckets.iter().min_by_key(|(_, bucket)| **bucket)?.0;
            self.buckets.remove(&least_active);
        }
        if !self.buckets.entry(source).or_default().take(RATE, 1, now) {
            return None;
        }
        if let Some(at) = displaced {
            self.open.remove(at);
        }
        let (slot, evicted) = oneshot::channel();
        self.open.push((source, Handshake { began: now, slot }));
        Some(evicted)
    }

    /// Between sources that are about equally busy, only a slow handshake is evicted. Otherwise no handshake would
    /// finish under high load.
    fn displaced_by(&self, source: Source, now: Instant) -> Option<usize> {
        let at = Source::first_of_busiest(&self.open)?;
        let (busiest, oldest) = &self.open[at];
        let has_more = busiest.count_in(&self.open) > source.count_in(&self.open) + 1;
        (has_more || now >= oldest.began + SLOW).then_some(at)
    }
}

const OPEN_MAX: usize = 32;
const SLOW: Duration = Duration::from_secs(1);
/// The rate for each source. The burst lets a large site behind one NAT reconnect after a power failure.
const RATE: Rate = Rate { per_second: 50, burst: 512 };
const SOURCES_MAX: usize = 256;

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot::error::TryRecvError;

    use super::*;

    fn source(network: usize, host: usize) -> Source {
        Source::of(&format!("/ip6/2001:db8:{network:x}::{host:x}/tcp/1").parse().unwrap())
    }

    #[test]
    fn a_newcomer_displaces_the_busiest_source_and_an_equal_only_when_that_is_slow() {
        let (mut all, now) = (Handshakes::default(), Instant::now());
        let mut slots: Vec<_> =
            (0..OPEN_MAX).map(|at| all.begin(source(at.min(1), at), now).unwrap()).collect();
        assert!(all.begin(source(1, 99), now).is_none());
        slots.push(all.begin(source(2, 0), now).unwrap());
        slots.push(all.begin(source(1, 99), now + SLOW).unwrap());
        let evicted =
            (0..slots.len()).filter(|at| slots[*at].try_recv() == Err(TryRecvError::Closed));
        assert_eq!(evicted.collect::<Vec<_>>(), [1, 2]);
    }

    #[test]
    fn a_source_keeps_its_rate_while_many_other_sources_come() {
        let (mut all, now) = (Handshakes::default(), Instant::now());
        let mut passed = |network, tries, now| {
            (0..tries).filter_map(|_| all.begin(source(network, 0), now)).count()
        };
        assert_eq!(passed(0, 1000, now), 512);
        assert!((1..1000).all(|network| passed(network, 1, now) == 1));
        assert_eq!(passed(0, 1000, now + Duration::from_secs(1)), 50);
        assert_eq!(all.buckets.len(), SOURCES_MAX);
    }
}
