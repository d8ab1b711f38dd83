//! The policy `reactive`: a service grows while its use is high, and shrinks while it is low.
//!
//! The thresholds for the CPU are those of Rausch et al., "A System for Operating Energy-Aware Cloudlets". The rule for memory
//! and disk is Algorithm 3 of Das and Sidhanta.

use core::time::Duration;
use std::collections::BTreeMap;

use super::{Fill, INTERVAL, InstanceLoad, Policy, Proposal, Readiness, ServiceLoad, View};
use crate::base::id::NodeId;
use crate::base::machine::Time;
use crate::service::routing::WEIGHT_UNNAMED;
use crate::words::scaling as words;

/// From this CPU usage on, the real demand is unknown, percent.
const SATURATED: u32 = 95;
/// The metrics of an instance are meaningless until the instance has served for a complete sample.
const SETTLES_IN: Duration = Duration::from_secs(3);
/// After this time, a new instance that does not serve delays no further step.
const START_TIMEOUT: Duration = Duration::from_secs(120);
/// The trends are reset after this time without a call, for example while another board was master.
const FORGETS_AFTER: Duration = Duration::from_secs(20);
/// A shard that was full gets clients again when it is this many percent below the threshold.
const REOPENS_BELOW: u32 = 5;

/// The policy `reactive`. It keeps a service between `min` and `max` of its view, so a policy on top of it sets a floor by raising `min`.
#[derive(Clone, Debug, Default)]
pub struct Reactive {
    trends: BTreeMap<String, Trend>,
    called_at: Time,
}

/// The recent past of one service.
#[derive(Clone, Debug, Default)]
struct Trend {
    count: u16,
    starts_until: Time,
    settled_at: Time,
    busy: ConditionTimer,
    full: ConditionTimer,
    idle: ConditionTimer,
    /// The count that the present overload has asked for, and why.
    wanted: Option<(u16, String)>,
}

/// Since when a condition has held.
#[derive(Clone, Copy, Debug, Default)]
struct ConditionTimer(Option<Time>);

impl Policy for Reactive {
    fn decide(&mut self, now: Time, view: &View) -> Vec<Proposal> {
        let mut before = core::mem::take(&mut self.trends);
        if now.since(core::mem::replace(&mut self.called_at, now)) > FORGETS_AFTER {
            before.clear();
        }
        let mut proposals = Vec::new();
        for service in &view.services {
            let mut trend = before.remove(&service.name).unwrap_or_default();
            proposals.extend(trend.count(now, service, view));
            proposals.extend(weights(service));
            self.trends.insert(service.name.clone(), trend);
        }
        proposals
    }
}

impl Trend {
    fn count(&mut self, now: Time, service: &ServiceLoad, view: &View) -> Option<Proposal> {
        let (count, min, max) = (service.count(), service.scaling.min, service.scaling.max);
        let mut shrinks = None;
        if self.is_settled(now, service) {
            self.track_cpu(now, service);
            shrinks = self.track_idle(now, service);
            if let Some(why) = self.track_storage(now, service).filter(|_| count < max) {
                return Some(
                    Proposal::count(service, count + 1, why).avoiding(full(service, view)),
                );
            }
        }
        match self.wanted.clone() {
            Some((wanted, why)) if wanted > count && wanted >= min => {
                // Another instance on the same board would have no CPU of its own.
                let own = service.instances.iter().filter_map(|it| it.board);
                let own = own.filter(|_| service.is_sharded && service.scaling.millicores == 0);
                Some(Proposal::count(service, wanted, why).avoiding(own))
            }
            _ if count < min => Some(Proposal::count(service, min, words::limit("min", min))),
            _ if count > max => Some(Proposal::count(service, max, words::limit("max", max))),
            _ => {
                shrinks.filter(|_| count > min).map(|why| Proposal::count(service, count - 1, why))
            }
        }
    }

    /// Whether the metrics show the effect of the last change. Until then, the timers do not run.
    fn is_settled(&mut self, now: Time, service: &ServiceLoad) -> bool {
        let any = |readiness| service.instances.iter().any(|it| it.readiness == readiness);
        let is_new = core::mem::replace(&mut self.count, service.count()) != service.count();
        if is_new {
            self.starts_until = now + START_TIMEOUT;
        }
        // Overload may make instances fail. So only the starts after a change are awaited.
        if !any(Readiness::Starts) {
            self.starts_until = now;
        }
        if is_new || now < self.starts_until || any(Readiness::Retires) {
            self.settled_at = now + SETTLES_IN;
            self.busy = ConditionTimer(self.wanted.is_some().then_some(now));
            (self.full, self.idle) = Default::default();
        }
        now >= self.settled_at
    }

    /// The first step adds one instance. If the replicas are still saturated, each further step doubles them, in half the time.
    fn track_cpu(&mut self, now: Time, service: &ServiceLoad) {
        let (scaling, count) = (&service.scaling, service.count());
        let Some(cpu) = service.cpu().filter(|it| it.percent() > scaling.above_percent.into())
        else {
            (self.busy, self.wanted) = Default::default();
            return;
        };
        let last_wanted = self.wanted.as_ref().map(|(wanted, _)| count.max(*wanted));
        let doubled = last_wanted.filter(|_| cpu.percent() >= SATURATED && !service.is_sharded);
        let wait = scaling.grow_after() / if doubled.is_some() { 2 } else { 1 };
        if self.busy.has_lasted(now, true, wait) {
            let one_more = last_wanted.unwrap_or_default().max(count.saturating_add(1));
            let wanted = doubled.map_or(one_more, |it| it.saturating_mul(2)).min(scaling.max);
            self.wanted = Some((wanted, words::busy(cpu, scaling, doubled.is_some())));
            self.busy = ConditionTimer(Some(now));
        }
    }

    /// Tracks the usage of memory and disk. Returns a reason if another shard is needed.
    fn track_storage(&mut self, now: Time, service: &ServiceLoad) -> Option<String> {
        let scaling = &service.scaling;
        let each: Option<Vec<_>> = service.serving().map(fullest).collect();
        let least = each.and_then(|all| all.into_iter().min_by_key(|(_, percent)| *percent));
        let least =
            least.filter(|(_, it)| service.is_sharded && *it > scaling.above_percent.into());
        let is_due = self.full.has_lasted(now, least.is_some(), scaling.grow_after());
        least.filter(|_| is_due).map(|least| words::full(least, scaling))
    }

    /// Tracks how long the service is idle. Returns a reason if one instance can be removed. A missing metric is never
    /// a reason.
    fn track_idle(&mut self, now: Time, service: &ServiceLoad) -> Option<String> {
        let (scaling, count) = (&service.scaling, u64::from(service.count()));
        let is_low = |usage: Option<Fill>| {
            usage.is_some_and(|usage| usage.percent() < scaling.retire_below_percent.into())
        };
        let can_shrink = |it: &InstanceLoad| {
            let has_little = || !scaling.retire.is_empty() && is_low(it.memory) && is_low(it.disk);
            it.readiness == Readiness::Serves
                && it.cpu.is_some()
                && (!service.is_sharded || has_little())
        };
        // With thresholds that are close to each other, the service would grow again at once.
        let others_suffice = |cpu: &Fill| {
            let last = service.instances.last().and_then(|it| it.cpu).unwrap_or_default();
            let after = Fill { total: cpu.total.saturating_sub(last.total), ..*cpu };
            count > 1 && after.percent() < scaling.above_percent.into()
        };
        let cpu = service.cpu().filter(|cpu| {
            cpu.percent() < scaling.below_percent.into()
                && others_suffice(cpu)
                && service.instances.iter().all(can_shrink)
        });
        let is_due = self.idle.has_lasted(now, cpu.is_some(), scaling.shrink_after());
        cpu.filter(|_| is_due).map(|cpu| words::idle(cpu, scaling, service.is_sharded))
    }
}

impl ConditionTimer {
    fn has_lasted(&mut self, now: Time, holds: bool, time: Duration) -> bool {
        self.0 = holds.then(|| self.0.unwrap_or(now));
        // Calls come a little early or late. That must not cost a whole interval.
        self.0.is_some_and(|since| now.since(since) + INTERVAL * 3 / 4 >= time)
    }
}

/// Of memory and disk, the one that is fuller, and its percentage.
fn fullest(instance: &InstanceLoad) -> Option<(&'static str, u32)> {
    let both = [("memory", instance.memory), ("disk", instance.disk)].into_iter();
    both.filter_map(|(what, usage)| Some((what, usage?.percent()))).max_by_key(|(_, it)| *it)
}

/// The boards on which a new shard would be full at once.
fn full(service: &ServiceLoad, view: &View) -> Vec<NodeId> {
    let is_full = |usage: &Fill| usage.percent() > service.scaling.above_percent.into();
    let boards = view.boards.iter().filter(|it| it.memory.iter().chain(&it.disk).any(is_full));
    boards.filter_map(|it| it.node).collect()
}

/// A full shard gets no new clients while another one has capacity.
fn weights(service: &ServiceLoad) -> Option<Proposal> {
    let above = u32::from(service.scaling.above_percent);
    let usages: Vec<_> = service.instances.iter().map(fullest).collect();
    let is_closed = |(ordinal, usage): (usize, &Option<(_, u32)>)| {
        let was_closed = service.weights.get(ordinal) == Some(&0);
        let threshold = if was_closed { above.saturating_sub(REOPENS_BELOW) } else { above };
        service.is_sharded && usage.map_or(was_closed, |(_, percent)| percent > threshold)
    };
    let mut closed: Vec<bool> = usages.iter().enumerate().map(is_closed).collect();
    if closed.iter().all(|is| *is) {
        // The shards below the threshold take the clients. If there is none, all shards do.
        closed =
            usages.iter().map(|usage| usage.is_none_or(|(_, percent)| percent > above)).collect();
    }
    let last = closed.iter().rposition(|is| *is).filter(|_| closed.contains(&false));
    closed.truncate(last.map_or(0, |last| last + 1));
    let weights: Vec<u8> = closed.iter().map(|is| if *is { 0 } else { WEIGHT_UNNAMED }).collect();
    (weights != service.weights).then(|| {
        Proposal::weights(service, weights, words::usage_summary(&usages, &service.scaling))
    })
}

#[cfg(test)]
mod tests;
