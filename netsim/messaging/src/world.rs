//! What both simulations share: randomness, virtual time, a network, and the trace.

use std::collections::BTreeMap;
use std::fmt::{self, Write as _};
use std::ops::Range;
use std::time::Duration;

use hedgerow_core::base::machine::Time;
use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{Rng as _, SeedableRng as _};

/// Each part acts once in this time.
pub(crate) const TICK: Duration = Duration::from_millis(20);

pub(crate) struct Rng(ChaCha8Rng);

impl Rng {
    pub(crate) fn new(seed: u64) -> Self {
        Self(ChaCha8Rng::seed_from_u64(seed))
    }

    pub(crate) fn below(&mut self, limit: u64) -> u64 {
        self.0.next_u64() % limit
    }

    pub(crate) fn index(&mut self, length: usize) -> usize {
        self.below(length as u64) as usize
    }

    pub(crate) fn one_in(&mut self, count: u64) -> bool {
        self.below(count) == 0
    }

    pub(crate) fn millis(&mut self, range: Range<u64>) -> Duration {
        Duration::from_millis(range.start + self.below(range.end - range.start))
    }
}

/// Loses, repeats, delays and reorders messages.
pub(crate) struct Network<M> {
    /// By their time of arrival.
    in_flight: BTreeMap<(Time, u64), M>,
    sent: u64,
    /// One of this many messages has each kind of bad luck. None: the network is healthy.
    pub(crate) fault_period: Option<u64>,
}

impl<M: Clone> Network<M> {
    pub(crate) fn new(rng: &mut Rng) -> Self {
        let fault_period = [8, 30, 200][rng.index(3)];
        Self { in_flight: BTreeMap::new(), sent: 0, fault_period: Some(fault_period) }
    }

    pub(crate) fn send(&mut self, now: Time, rng: &mut Rng, message: M) {
        let period = self.fault_period;
        let is_hit = |rng: &mut Rng| period.is_some_and(|period| rng.one_in(period));

        let copies = if is_hit(rng) { 0 } else { 1 + u64::from(is_hit(rng)) };
        for _ in 0..copies {
            let delay = if is_hit(rng) { rng.millis(0..3000) } else { rng.millis(0..40) };
            self.sent += 1;
            self.in_flight.insert((now + delay, self.sent), message.clone());
        }
    }

    pub(crate) fn receive(&mut self, now: Time) -> Option<M> {
        self.in_flight
            .first_entry()
            .filter(|first| first.key().0 <= now)
            .map(|first| first.remove())
    }
}

/// A hash of all that happens, and on request its text.
pub(crate) struct Trace {
    hasher: blake3::Hasher,
    lines: Option<Vec<String>>,
    line: String,
}

impl Trace {
    pub(crate) fn new(keeps_lines: bool) -> Self {
        Self {
            hasher: blake3::Hasher::new(),
            lines: keeps_lines.then(Vec::new),
            line: String::new(),
        }
    }

    pub(crate) fn note(&mut self, now: Time, text: fmt::Arguments<'_>) {
        self.line.clear();
        let _ = write!(self.line, "{:>8.2} s  {text}", now.since(Time(0)).as_secs_f64());
        self.hasher.update(self.line.as_bytes());
        self.lines.iter_mut().for_each(|lines| lines.push(self.line.clone()));
    }

    pub(crate) fn hash(&self) -> blake3::Hash {
        self.hasher.finalize()
    }

    pub(crate) fn into_lines(self) -> Vec<String> {
        self.lines.unwrap_or_default()
    }
}

/// The times of all ticks in this many seconds.
pub(crate) fn ticks(seconds: Range<u64>) -> impl Iterator<Item = Time> {
    let nanos = |seconds| Duration::from_secs(seconds).as_nanos() as u64;
    (nanos(seconds.start)..nanos(seconds.end)).step_by(TICK.as_nanos() as usize).map(Time)
}
