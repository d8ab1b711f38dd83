//! One trial, with the same steps for every system.
//!
//! A mesh forms without packet loss. Then, for each loss rate, the mesh settles and stays idle while bytes are counted.
//! Then boards lose power one after the other at random times. Each crash comes after all other boards have detected
//! the previous crash. Crashed boards never restart, so a small mesh has only few crashes.

use std::cell::RefMut;
use std::collections::BTreeMap;
use std::time::Duration;

use hedgerow_netsim::campaign;
use hedgerow_netsim::queue::BoardIndex;
use hedgerow_netsim::seed::{Purpose, Stream};
use hedgerow_netsim::time::{MILLI, Nanos, SECOND};

use crate::ledger::{Counts, Ledger};

/// Time without packet loss: at the start, and after each loss rate.
const LOSS_FREE: Nanos = 20 * SECOND;
/// Time from setting a loss rate until bytes are counted.
const SETTLE: Nanos = 20 * SECOND;
/// A crash comes at a random time within this window.
const CRASH_WINDOW: Nanos = 3 * SECOND;
/// The interval between checks whether all boards have noticed. The measured time itself is exact.
const POLL_INTERVAL: Nanos = SECOND / 4;

/// A protocol under test.
pub(crate) trait System {
    /// The mean interval of the rarest periodic work. Bytes are counted for one such interval.
    fn round(&self) -> Nanos;
    /// Runs everything that is due until `end`.
    fn run_until(&mut self, end: Nanos);
    /// Sets the percentage of lost packets.
    fn set_loss(&mut self, percent: u8);
    /// A board loses power, so no peer is notified.
    fn crash(&mut self, board: BoardIndex);
    /// The ledger.
    fn ledger(&self) -> RefMut<'_, Ledger>;
}

/// The settings for one mesh.
#[derive(Clone, Debug)]
pub(crate) struct Trial {
    pub(crate) seed: u64,
    pub(crate) boards: BoardIndex,
    /// The packet loss rates, in per cent.
    pub(crate) losses: Vec<u8>,
    /// Number of crashes at each loss rate.
    pub(crate) crashes: usize,
    /// Time for which bytes are counted at each loss before the first crash. `None`: one round.
    pub(crate) idle: Option<Nanos>,
    /// A crash that some board has not noticed after this time counts as never noticed.
    pub(crate) horizon: Nanos,
}

/// The results for one loss rate, from one mesh or several.
#[derive(Clone, Default, Debug)]
pub(crate) struct Result {
    /// Times until all boards had noticed a crash. `None`: not within the horizon.
    pub(crate) known: Vec<Option<Nanos>>,
    pub(crate) false_positives: u64,
    /// Time under this loss, summed over all boards.
    pub(crate) node_time: Nanos,
    pub(crate) idle_bytes: u64,
    pub(crate) idle_messages: u64,
    pub(crate) idle_kinds: BTreeMap<&'static str, u64>,
    /// The most peers that a board was connected to while idle. Voters are not counted.
    pub(crate) most_links: usize,
    /// Time in which bytes were counted, summed over all boards.
    pub(crate) idle_time: Nanos,
    pub(crate) cpu: Duration,
}

impl Trial {
    /// Runs the trial. The processor time of the first loss includes the forming of the mesh.
    pub(crate) fn run(&self, form: impl FnOnce() -> Box<dyn System>) -> Vec<Result> {
        let mut cpu = campaign::cpu_time();
        let mut system = form();
        let mut victims = self.victims();
        let mut now = LOSS_FREE;
        let mut results = Vec::new();
        for loss in &self.losses {
            system.run_until(now);
            system.ledger().take();
            system.set_loss(*loss);
            let mut result = Result::default();
            now = self.phase(&mut *system, now, &mut victims, &mut result);
            system.set_loss(0);
            now += LOSS_FREE;
            let spent = campaign::cpu_time();
            result.cpu = spent.saturating_sub(std::mem::replace(&mut cpu, spent));
            results.push(result);
        }
        results
    }

    /// The boards in the order of their crashes, with the moment of each.
    fn victims(&self) -> impl Iterator<Item = (Nanos, BoardIndex)> + use<> {
        let mut rng = Stream::new(self.seed, Purpose::Faults, u64::from(self.boards), 0);
        let mut alive: Vec<BoardIndex> = (0..self.boards).collect();
        std::iter::from_fn(move || {
            let moment = rng.between(2 * SECOND, 2 * SECOND + CRASH_WINDOW);
            let which = rng.below(alive.len() as u64) as usize;
            Some((moment, alive.swap_remove(which)))
        })
    }

    /// Runs all steps for one loss rate. Returns the time at which the steps ended.
    fn phase(
        &self,
        system: &mut dyn System,
        began: Nanos,
        victims: &mut impl Iterator<Item = (Nanos, BoardIndex)>,
        result: &mut Result,
    ) -> Nanos {
        let mut now = began + SETTLE;
        system.run_until(now);
        result.collect_counts(system, SETTLE);
        let idle = self.idle.unwrap_or(system.round());
        now += idle;
        system.run_until(now);
        let running = system.ledger().running() as u64;
        let counts = result.collect_counts(system, idle);
        (result.idle_bytes, result.idle_messages) = (counts.bytes, counts.messages);
        result.idle_kinds = counts.kinds;
        result.most_links = counts.most_links;
        result.idle_time = running * idle;
        for (moment, victim) in victims.take(self.crashes) {
            system.run_until(now + moment);
            let crashed = now + moment;
            system.crash(victim);
            let mut at = crashed;
            while system.ledger().unaware() > 0 && at < crashed + self.horizon {
                at += POLL_INTERVAL;
                system.run_until(at);
            }
            let known = system.ledger().known_to_all();
            result.known.push(known.map(|known| known - crashed));
            result.collect_counts(system, at - now);
            now = at;
        }
        now
    }
}

impl Result {
    /// Adds the false positives of the past period to the result, and returns all counts of the ledger.
    fn collect_counts(&mut self, system: &dyn System, period: Nanos) -> Counts {
        let running = system.ledger().running() as u64;
        let counts = system.ledger().take();
        self.false_positives += counts.false_positives;
        self.node_time += running * period;
        counts
    }

    /// Adds the results of another mesh.
    pub(crate) fn add(&mut self, other: &Self) {
        self.known.extend(&other.known);
        self.false_positives += other.false_positives;
        self.node_time += other.node_time;
        self.idle_bytes += other.idle_bytes;
        self.idle_messages += other.idle_messages;
        for (kind, bytes) in &other.idle_kinds {
            *self.idle_kinds.entry(kind).or_default() += bytes;
        }
        self.most_links = self.most_links.max(other.most_links);
        self.idle_time += other.idle_time;
        self.cpu += other.cpu;
    }

    /// The smallest time within which `percent` % of the crashes were noticed. `None`: there is none.
    pub(crate) fn known_by(&self, percent: usize) -> Option<Nanos> {
        let mut known: Vec<Nanos> = self.known.iter().map(|at| at.unwrap_or(Nanos::MAX)).collect();
        known.sort_unstable();
        let rank = (known.len() * percent).div_ceil(100).max(1);
        known.get(rank - 1).copied().filter(|at| *at != Nanos::MAX)
    }

    pub(crate) fn never(&self) -> usize {
        self.known.iter().filter(|at| at.is_none()).count()
    }

    /// Payload bytes that a board sends each second while nothing happens.
    pub(crate) fn bytes_per_second(&self) -> f64 {
        per(self.idle_bytes, self.idle_time, SECOND)
    }

    /// The same by kind of message, the largest first.
    pub(crate) fn bytes_by_kind(&self) -> Vec<(&'static str, f64)> {
        let each =
            |(kind, bytes): (&&'static str, &u64)| (*kind, per(*bytes, self.idle_time, SECOND));
        let mut kinds: Vec<_> = self.idle_kinds.iter().map(each).collect();
        kinds.sort_by(|a, b| b.1.total_cmp(&a.1));
        kinds
    }

    pub(crate) fn messages_per_second(&self) -> f64 {
        per(self.idle_messages, self.idle_time, SECOND)
    }

    pub(crate) fn false_per_hour(&self) -> f64 {
        per(self.false_positives, self.node_time, 3600 * SECOND)
    }

    pub(crate) fn node_hours(&self) -> f64 {
        per(self.node_time / MILLI, 3_600_000, 1)
    }
}

fn per(count: u64, time: Nanos, unit: Nanos) -> f64 {
    count as f64 * unit as f64 / time.max(1) as f64
}
