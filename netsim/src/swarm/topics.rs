//! A swarm run in which applications subscribe to topics and publish streams.

use super::{START, Schedule};
use crate::faults::{Extended, Timed};
use crate::plan::Plan;
use crate::queue::BoardIndex;
use crate::seed::{Purpose, Stream};
use crate::time::SECOND;

pub(super) fn plan(seed: u64, boards: BoardIndex) -> Plan {
    let mut plan = super::plan(seed, boards, Schedule::Swarm);
    // Two boards with one key give the same numbers to different messages.
    plan.schedule.retain(|it| it.fault.cloned().is_none());
    let until = plan.heal_at.unwrap_or(plan.horizon);
    let mut rng = Stream::new(seed, Purpose::Rough, 40, 0);
    let mut push = |at, lasts, fault: Extended| {
        plan.schedule.push(Timed { at, cue: None, lasts, fault: fault.into() });
    };
    for (topic, at) in [("early", 0), ("late", rng.between(START, until))] {
        push(at, None, Extended::Subscribe { nodes: None, topic: topic.to_owned() });
        for _ in 0..2 {
            let (ms, burst, bytes) = rng.pick(&[(300, 1, 100), (5000, 1, 100), (3000, 8, 9000)]);
            let node = rng.between(0, u64::from(boards) - 1) as BoardIndex;
            let (topic, burst, bytes) = (topic.to_owned(), Some(burst), Some(bytes));
            let (at, lasts) = (rng.between(0, until - SECOND), rng.between(1, 60) * SECOND);
            push(at, Some(lasts), Extended::Stream { node, topic, ms, burst, bytes });
        }
    }
    plan
}
