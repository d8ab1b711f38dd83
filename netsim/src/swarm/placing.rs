//! Replicas, shards, memory reservations and heavy services, and the orders about them. These have a random stream of
//! their own.

use hedgerow_core::service::spec::Commit;

use super::{FAULTS_MAX, START};
use crate::faults::{Fault, Timed};
use crate::plan::Plan;
use crate::queue::BoardIndex;
use crate::seed::{Purpose, Stream};
use crate::service::Service;
use crate::time::{MILLI, Nanos, SECOND};

/// Changes the services of a part of the seeds. Older boards would refuse their files.
pub(super) fn add(plan: &mut Plan, until: Nanos) {
    let mut rng = Stream::new(plan.seed, Purpose::Services, 6, 0);
    if plan.services.is_empty() || !plan.older.is_empty() || !rng.percent(SEEDS_PERCENT) {
        return;
    }
    plan.services.iter_mut().for_each(|service| place(service, &mut rng));
    let gap_max = rng.between(5 * SECOND, 40 * SECOND);
    let mut at = START + 4 * SECOND;
    loop {
        at += rng.between(100 * MILLI, gap_max);
        if at >= until || plan.schedule.len() >= FAULTS_MAX {
            return;
        }
        let fault = order(plan, &mut rng);
        // A version that fails is replaced.
        if let Fault::Update { service, fails: true, .. } = &fault {
            let fault = Fault::Update { service: service.clone(), fails: false, reserve: None };
            let at = until.min(at + rng.between(SECOND, 30 * SECOND));
            plan.schedule.push(Timed { at, cue: None, lasts: None, fault });
        }
        plan.schedule.push(Timed { at, cue: None, lasts: None, fault });
    }
}

/// The values are large enough to fill the boards, which have 768, 3,840 and 7,936 MiB for services.
fn place(service: &mut Service, rng: &mut Stream) {
    let placing = &mut service.placing;
    if rng.percent(70) {
        placing.count = rng.between(1, 3) as u16;
        service.stateful &= rng.percent(40);
        placing.is_sharded = service.stateful;
    }
    placing.reserve_mib = rng.pick(&[0, 0, 400, 700, 2000]);
    placing.uses_mib = rng.pick(&[0, 0, 300, 1500]);
    placing.is_heavy = rng.percent(35);
    placing.spare = rng.pick(&[None, None, None, None, Some(0), Some(2)]);
    if placing.spare == Some(0) {
        service.commit = Commit::Async;
    }
}

fn order(plan: &Plan, rng: &mut Stream) -> Fault {
    let of = &plan.services[rng.below(plan.services.len() as u64) as usize];
    let instance = of.instance_at(rng.below(of.placing.count.max(1).into()) as u16).to_string();
    let service = of.name.clone();
    match rng.below(8) {
        0 | 1 if of.placing.count > 0 => Fault::Scale { service, count: rng.between(1, 4) as u16 },
        2 => Fault::Move { service: instance },
        3 => Fault::Rebalance,
        4 | 5 => {
            let reserve = rng.pick(&[None, None, Some(300), Some(2500)]);
            let fails = rng.percent(25);
            // The version that replaces a failing one could be refused if it reserved more memory.
            Fault::Update { service, fails, reserve: reserve.filter(|_| !fails) }
        }
        _ => Fault::MoveTo { service: instance, node: rng.below(plan.boards.into()) as BoardIndex },
    }
}

/// The share of seeds with such services. It is low, because more instances make a run slower.
const SEEDS_PERCENT: u64 = 30;
