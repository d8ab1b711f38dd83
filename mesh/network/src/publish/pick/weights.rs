//! The weights of the instances behind one port, and weighted round robin.
//!
//! The weights are updated only when a client arrives. A port without clients has no timer, and asks no board for its
//! free CPU.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use hedgerow_core::base::id::NodeId;
use hedgerow_core::policy::weights::{self, Level};
use hedgerow_core::service::routing::{Policy, Weighing};
use tokio::sync::Notify;
use tokio::time::Instant;

use super::{Choice, Place};

/// The time between two updates (steps) of the weights.
pub(super) const STEP: Duration = Duration::from_secs(2);
/// An older metric counts as missing.
pub(super) const METRIC_TTL: Duration = Duration::from_secs(20);

/// A value, and when it was measured.
type Metric = (u32, Instant);

/// The free CPU of boards. Pickers register the boards that they need, and the agent queries those boards.
#[derive(Debug, Default)]
pub struct FreeCpu {
    millicores: Mutex<BTreeMap<NodeId, Metric>>,
    wanted: Mutex<BTreeSet<NodeId>>,
    wake: Notify,
}

impl FreeCpu {
    /// Waits until new metrics are needed, and returns the boards. There is one caller at a time.
    pub async fn wanted(&self) -> BTreeSet<NodeId> {
        self.wake.notified().await;
        std::mem::take(&mut lock(&self.wanted))
    }

    /// Records the free CPU of a board in thousandths of a core, and the age of that metric. None: the metric is
    /// unknown.
    pub fn set(&self, board: NodeId, metric: Option<(u32, Duration)>) {
        let (mut all, now) = (lock(&self.millicores), Instant::now());
        all.retain(|known, metric| *known != board && fresh(metric, now).is_some());
        all.extend(metric.and_then(|(free, age)| Some((board, (free, now.checked_sub(age)?)))));
    }

    fn want(&self, boards: BTreeSet<NodeId>) {
        lock(&self.wanted).extend(boards);
        self.wake.notify_one();
    }

    fn of(&self, board: &NodeId, now: Instant) -> Option<u32> {
        fresh(lock(&self.millicores).get(board)?, now)
    }
}

/// The weights of the instances behind one port.
#[derive(Debug, Default)]
pub(super) struct Weights {
    /// Each step removes the instances that were not offered since the previous step, so the map stays bounded.
    instances: BTreeMap<Place, Instance>,
    last_step: Option<Instant>,
    /// When the latency of a response was last measured. Connect times are a weaker metric, and must not be mixed with
    /// response times.
    answered: Option<Instant>,
}

#[derive(Debug, Default)]
struct Instance {
    weighing: Weighing,
    level: Level,
    /// How far the instance is behind its share of the clients.
    credit: i64,
    is_offered: bool,
    /// The sum and the number of the latencies since the last step.
    measured: (Duration, u32),
    /// Microseconds.
    latency: Option<Metric>,
}

impl Weights {
    /// Records that a client could go to these instances, and makes a step if one is due.
    pub(super) fn offer(&mut self, choices: &[impl Choice], cpu: Option<&FreeCpu>, now: Instant) {
        let mut has_changed = false;
        for choice in choices {
            let instance = self.instances.entry(choice.place()).or_default();
            if instance.weighing != choice.weighing() {
                *instance = Instance { weighing: choice.weighing(), ..Instance::default() };
                has_changed = true;
            }
            instance.is_offered = true;
        }
        if has_changed {
            // Credit that was earned with large weights would distort many rounds with small weights.
            self.instances.values_mut().for_each(|it| it.credit = 0);
        }
        if let Some(first) = choices.first().filter(|_| !is_within(self.last_step, STEP, now)) {
            let policy = match first.weighing() {
                Weighing::By(policy) => policy,
                _ => Policy::Equal,
            };
            self.step(policy, cpu, now);
        }
    }

    fn step(&mut self, policy: Policy, cpu: Option<&FreeCpu>, now: Instant) {
        self.instances.retain(|_, it| std::mem::take(&mut it.is_offered));
        let boards: BTreeSet<NodeId> = self.instances.keys().map(|place| place.1).collect();
        let cpu = cpu.filter(|_| policy == Policy::Cpu && boards.len() > 1);
        let since = self.last_step.replace(now).unwrap_or(now);
        let metric = |(place, it): (&Place, &mut Instance)| {
            let (sum, count) = std::mem::take(&mut it.measured);
            if let Some(mean) = sum.checked_div(count) {
                it.latency = Some((mean.as_micros().try_into().unwrap_or(u32::MAX), since));
            }
            let metric = match policy {
                Policy::Latency => it.latency.and_then(|it| fresh(&it, now)),
                _ => cpu.and_then(|cpu| cpu.of(&place.1, now)),
            };
            (it.level, metric)
        };
        let metrics: Vec<_> = self.instances.iter_mut().map(metric).collect();
        for (instance, level) in self.instances.values_mut().zip(weights::step(policy, &metrics)) {
            instance.level = level;
        }
        if let Some(cpu) = cpu {
            cpu.want(boards);
        }
    }

    /// The weight of an instance, at least 1.
    pub(super) fn of(&self, choice: &impl Choice, now: Instant) -> u32 {
        if let Weighing::Manual(weight) = choice.weighing() {
            return weight.max(1).into();
        }
        let is_valid = |it: &&Instance| {
            it.weighing == choice.weighing() && is_within(self.last_step, METRIC_TTL, now)
        };
        let known = self.instances.get(&choice.place()).filter(is_valid);
        known.map(|it| it.level).unwrap_or_default().weight()
    }

    /// Smooth weighted round robin, as in nginx: each instance gains its weight, and the one with the most credit loses the sum of
    /// all weights. So the turns of an instance are spread evenly. Returns the index of that instance in `all`.
    pub(super) fn turn(&mut self, all: impl Iterator<Item = (Place, u32)>) -> usize {
        let (mut total, mut most_credit) = (0, None::<(i64, usize, Place)>);
        for (at, (place, weight)) in all.enumerate() {
            let credit = &mut self.instances.entry(place).or_default().credit;
            *credit += i64::from(weight);
            total += i64::from(weight);
            if most_credit.is_none_or(|(most, ..)| *credit > most) {
                most_credit = Some((*credit, at, place));
            }
        }
        let Some((_, at, place)) = most_credit else { return 0 };
        self.instances.entry(place).or_default().credit -= total;
        at
    }

    pub(super) fn answered(&mut self, place: Place, latency: Duration, now: Instant) {
        self.answered = Some(now);
        self.measure(place, latency);
    }

    pub(super) fn connected(&mut self, place: Place, latency: Duration, now: Instant) {
        if !is_within(self.answered, METRIC_TTL, now) {
            self.measure(place, latency);
        }
    }

    fn measure(&mut self, place: Place, latency: Duration) {
        if let Some(Instance { measured: (sum, count), .. }) = self.instances.get_mut(&place) {
            (*sum, *count) = (sum.saturating_add(latency), count.saturating_add(1));
        }
    }
}

fn is_within(at: Option<Instant>, time: Duration, now: Instant) -> bool {
    at.is_some_and(|at| now < at + time)
}

fn fresh((value, at): &Metric, now: Instant) -> Option<u32> {
    is_within(Some(*at), METRIC_TTL, now).then_some(*value)
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
impl Weights {
    /// Simulates that `time` has passed.
    pub(super) fn age(&mut self, cpu: Option<&FreeCpu>, time: Duration) {
        let latencies =
            self.instances.values_mut().filter_map(|it| Some(&mut it.latency.as_mut()?.1));
        latencies.chain(&mut self.last_step).chain(&mut self.answered).for_each(|at| *at -= time);
        if let Some(cpu) = cpu {
            lock(&cpu.millicores).values_mut().for_each(|(_, at)| *at -= time);
        }
    }
}
