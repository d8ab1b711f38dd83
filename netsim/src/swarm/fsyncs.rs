//! The schedule `fsync`: a swarm run whose services have the write log. Its faults begin when an active changes the set
//! of boards that its fsyncs wait for. These faults have a random stream of their own.

use hedgerow_core::service::spec::{Commit, Fsync, OnIsolation};

use super::{FAULTS_MAX, START};
use crate::cue::Cue;
use crate::faults::{Fault, Timed};
use crate::plan::Plan;
use crate::seed::{Purpose, Stream};
use crate::time::{MILLI, Nanos, SECOND};

/// The longest fault: longer than a takeover with any preset.
const FAULT_DURATION_MAX: Nanos = 15 * SECOND;
const CUES: [&str; 6] = [
    "writes Vouched",
    "sends Ready",
    "sends Unready",
    "writes Switching",
    "sends Filled",
    "writes Began",
];

pub(super) fn add(plan: &mut Plan, until: Nanos) {
    let mut rng = Stream::new(plan.seed, Purpose::Services, 100, 0);
    // Boards with an older release cannot read an order for a service with the write log.
    plan.older.clear();
    for service in plan.services.iter_mut().filter(|service| service.stateful) {
        let may_wait = service.placing.spare != Some(0);
        service.commit = Commit::Async;
        service.fsync = Some(match rng.percent(30) {
            _ if service.on_isolation == OnIsolation::KeepRunning => Fsync::Local,
            true if may_wait => Fsync::Strict,
            _ => Fsync::Standby,
        });
    }
    for node in 0..plan.boards {
        let others = || (0..plan.boards).filter(|other| *other != node).collect();
        let faults = [
            Fault::Crash { node },
            Fault::PowerCut { node },
            Fault::Clog { node },
            Fault::Partition { groups: vec![vec![node], others()] },
        ];
        for _ in 0..rng.below(3).min(FAULTS_MAX.saturating_sub(plan.schedule.len()) as u64) {
            let fault = faults[rng.below(faults.len() as u64) as usize].clone();
            let cue: Cue = format!("n{node} {}?", rng.pick(&CUES)).parse().expect("known names");
            let cue = Some(Cue { plus: rng.between(0, 200 * MILLI), ..cue });
            let at = rng.between(START, until - FAULT_DURATION_MAX);
            let lasts = Some(rng.between(200 * MILLI, FAULT_DURATION_MAX));
            plan.schedule.push(Timed { at, cue, lasts, fault });
        }
    }
}
