//! The services of a swarm run, and the faults and orders about them. They have random streams of their own.

use hedgerow_core::service::spec::{Commit, KeepStates, OnIsolation};

use super::{AFTER_A_LOSS, FAULTS_MAX, START, Schedule};
use crate::faults::{Fault, Timed};
use crate::plan::Plan;
use crate::queue::BoardIndex;
use crate::seed::{Purpose, Stream};
use crate::service::{Placing, Service};
use crate::store::States;
use crate::time::{MILLI, Nanos, SECOND};

/// Faults and orders about services, in addition to the faults of their boards.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum ServiceKind {
    Move,
    ServiceCrash,
    CannotStart,
    LacksProgram,
    StateLost,
    Rerun,
    Stop,
}

/// Moves are drawn more often, because they test most and are often refused.
const SERVICE_KINDS: [ServiceKind; 9] = [
    ServiceKind::Move,
    ServiceKind::Move,
    ServiceKind::Move,
    ServiceKind::ServiceCrash,
    ServiceKind::CannotStart,
    ServiceKind::LacksProgram,
    ServiceKind::StateLost,
    ServiceKind::Rerun,
    ServiceKind::Stop,
];

pub(super) fn add(plan: &mut Plan, until: Nanos, family: Schedule) {
    let (seed, boards) = (plan.seed, plan.boards);
    match seed.is_multiple_of(BYTES_EVERY) {
        true => add_store_faults(plan, until),
        false => plan.states = States::Names,
    }
    let mut rng = Stream::new(seed, Purpose::Services, 0, 0);
    if family == Schedule::Swarm && rng.percent(20) {
        return;
    }
    let count = rng.between(1, 3).min(u64::from(boards));
    for number in 0..count {
        let commit = if rng.percent(70) { Commit::Standby } else { Commit::Async };
        let keeps = Stream::new(seed, Purpose::Services, 4, number).percent(40);
        plan.services.push(Service {
            name: format!("s{number}"),
            at: rng.between(8 * SECOND, START + 4 * SECOND),
            board: rng.below(u64::from(boards)) as BoardIndex,
            every: rng.between(200, 2000) * MILLI,
            commit,
            stateful: rng.percent(90),
            on_isolation: match keeps && commit == Commit::Async {
                true => OnIsolation::KeepRunning,
                false => OnIsolation::Fence,
            },
            bytes: rng.between(1, 600) * 1024,
            keep_states: KeepStates::default(),
            fsync: None,
            placing: Placing::default(),
            job: None,
        });
    }
    let chaos = family == Schedule::Chaos;
    if boards >= 4 && rng.percent(25) {
        // The program stays missing on this board. At least three other boards have it.
        let node = rng.below(u64::from(boards)) as BoardIndex;
        let fault = Fault::LacksProgram { node };
        plan.schedule.push(Timed { at: SECOND, cue: None, lasts: None, fault });
    }
    let kinds: Vec<ServiceKind> =
        SERVICE_KINDS.into_iter().filter(|_| rng.percent(50) || chaos).collect();
    let gap_max = if chaos { 30 * SECOND } else { rng.between(5 * SECOND, 60 * SECOND) };
    let mut at = START + 4 * SECOND;
    let mut number = 0;
    let mut lost = None;
    while !kinds.is_empty() {
        at += rng.between(100 * MILLI, gap_max);
        if at >= until || number >= FAULTS_MAX as u64 {
            return;
        }
        let kind = rng.pick(&kinds);
        let mut fault_rng = Stream::new(seed, Purpose::Services, 1, number);
        number += 1;
        if kind == ServiceKind::StateLost {
            if lost.is_some_and(|before| at < before + 3 * AFTER_A_LOSS) {
                continue;
            }
            lost = Some(at);
        }
        let timed = service_fault(kind, at, plan, &mut fault_rng);
        // A stopped service is started again.
        if let Fault::Stop { service } = &timed.fault {
            let at = at + fault_rng.between(5 * SECOND, 20 * SECOND);
            let fault = Fault::Run { service: service.clone() };
            plan.schedule.push(Timed { at: at.min(until), cue: None, lasts: None, fault });
        }
        plan.schedule.push(timed);
    }
}

/// Adds rare orders and faults of stores to half of the seeds with services.
pub(super) fn add_rare(plan: &mut Plan, until: Nanos) {
    let mut rng = Stream::new(plan.seed, Purpose::Services, 5, 0);
    if plan.services.is_empty() || !rng.percent(50) {
        return;
    }
    let mut at = START + 8 * SECOND;
    loop {
        at += rng.between(SECOND, 60 * SECOND);
        let lasts = rng.between(SECOND, 30 * SECOND);
        let node = rng.below(u64::from(plan.boards)) as BoardIndex;
        let which = rng.below(plan.services.len() as u64) as usize;
        let service = plan.services[which].name.clone();
        let (what, back) = (rng.below(3), rng.between(0, 3) as usize);
        if at + lasts >= until || plan.schedule.len() >= FAULTS_MAX {
            return;
        }
        let (lasts, fault) = match what {
            0 => (None, Fault::Restore { service, back }),
            1 => {
                // After a service is removed, another one with the same name is ordered.
                let fault = Fault::Run { service: service.clone() };
                plan.schedule.push(Timed { at: at + lasts, cue: None, lasts: None, fault });
                // Only a removed service may shut down gracefully.
                for node in (0..plan.boards).filter(|_| rng.percent(30)) {
                    let fault = Fault::SlowStop { node };
                    plan.schedule.push(Timed { at, cue: None, lasts: Some(lasts), fault });
                }
                (None, Fault::Remove { service })
            }
            _ if plan.states == States::Names => continue,
            _ => (Some(lasts), Fault::StoreRot { node }),
        };
        plan.schedule.push(Timed { at, cue: None, lasts, fault });
    }
}

/// Makes disks with stores of states full, or makes their syncs fail.
fn add_store_faults(plan: &mut Plan, until: Nanos) {
    let mut rng = Stream::new(plan.seed, Purpose::Services, 3, 0);
    let mut at = START + 4 * SECOND;
    loop {
        at += rng.between(SECOND, 60 * SECOND);
        let lasts = rng.between(SECOND, 20 * SECOND);
        let node = rng.below(u64::from(plan.boards)) as BoardIndex;
        let fault = match rng.percent(60) {
            true => Fault::FullStore { node },
            false => Fault::StoreSyncError { node, names: rng.percent(50) },
        };
        if at + lasts >= until {
            return;
        }
        plan.schedule.push(Timed { at, cue: None, lasts: Some(lasts), fault });
    }
}

/// Lets an operator drain boards for some time, one after the other. If several were drained at once, too few
/// voters might be left.
pub(super) fn add_drains(plan: &mut Plan, until: Nanos) {
    let mut rng = Stream::new(plan.seed, Purpose::Services, 2, 0);
    let mut at = START;
    loop {
        at += rng.between(20 * SECOND, 120 * SECOND);
        let lasts = rng.between(10 * SECOND, 40 * SECOND);
        if at + lasts >= until {
            return;
        }
        let node = rng.below(u64::from(plan.boards)) as BoardIndex;
        plan.schedule.push(Timed {
            at,
            cue: None,
            lasts: Some(lasts),
            fault: Fault::Drain { node },
        });
        at += lasts;
    }
}

fn service_fault(kind: ServiceKind, at: Nanos, plan: &Plan, rng: &mut Stream) -> Timed {
    let node = rng.below(u64::from(plan.boards)) as BoardIndex;
    let which = rng.below(plan.services.len() as u64) as usize;
    let service = plan.services[which].name.clone();
    let lasts = rng.between(SECOND, 20 * SECOND);
    let (lasts, fault) = match kind {
        ServiceKind::Move => (None, Fault::Move { service }),
        ServiceKind::ServiceCrash => (None, Fault::ServiceCrash { node }),
        ServiceKind::CannotStart => (Some(3 * lasts), Fault::CannotStart { node }),
        ServiceKind::LacksProgram => (Some(3 * lasts), Fault::LacksProgram { node }),
        ServiceKind::StateLost => (Some(lasts), Fault::StateLost { node }),
        ServiceKind::Rerun => (None, Fault::Run { service }),
        ServiceKind::Stop => (None, Fault::Stop { service }),
    };
    Timed { at, cue: None, lasts, fault }
}

/// One in `BYTES_EVERY` seeds uses the production store, which nearly doubles the cost of a run.
const BYTES_EVERY: u64 = 8;
