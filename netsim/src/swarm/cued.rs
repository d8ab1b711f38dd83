//! Adds faults that begin right after an action of a board. If something can go wrong in the five
//! milliseconds between a message and its fsync, a fault at a random time finds it once in a million runs.
//! These faults have a random stream of their own.

use super::{FAULTS_MAX, START, Schedule};
use crate::cue::Cue;
use crate::faults::{Fault, Timed};
use crate::plan::Plan;
use crate::queue::BoardIndex;
use crate::seed::{Purpose, Stream};
use crate::service::Service;
use crate::time::{MILLI, Nanos, SECOND};

/// Actions that faults begin after. The last two need the name of a service.
const ACTIONS: [&str; 20] = [
    "writes Assigned",
    "writes Table",
    "writes LastTableActedOn",
    "writes Began",
    "writes Released",
    "writes Switching",
    "writes Term",
    "writes Admission",
    "writes Revocation",
    "sends Take",
    "sends Release",
    "sends Filled",
    "sends Ready",
    "sends NeedStandby",
    "sends Stored",
    "gets Take",
    "gets Release",
    "gets Stored",
    "begins",
    "ends",
];
/// Times from the action to the fault.
const DELAYS: [Nanos; 7] = [0, MILLI, 5 * MILLI, 20 * MILLI, 100 * MILLI, 500 * MILLI, 2 * SECOND];
/// The longest fault, so that it can end before the schedule does.
const FAULT_DURATION_MAX: Nanos = 20 * SECOND;

/// The longest fault of a split-brain attempt.
const SPLIT_MAX: Nanos = 40 * SECOND;

/// Adds such faults to two of five seeds, and to every chaos run.
pub(super) fn add(plan: &mut Plan, until: Nanos, family: Schedule) {
    let mut rng = Stream::new(plan.seed, Purpose::Faults, 3, 0);
    let chaos = family == Schedule::Chaos;
    if (!chaos && !rng.percent(40)) || until <= START + FAULT_DURATION_MAX {
        return;
    }
    let cues = if chaos { 12 } else { 4 };
    for number in 0..rng.between(1, cues) {
        let mut fault_rng = Stream::new(plan.seed, Purpose::Faults, 4, number);
        for timed in after_a_cue(plan, until - FAULT_DURATION_MAX, &mut fault_rng) {
            if plan.schedule.len() < FAULTS_MAX {
                plan.schedule.push(timed);
            }
        }
    }
}

/// Adds split-brain attempts to some of the seeds with services, and to every chaos run.
pub(super) fn add_split_brains(plan: &mut Plan, until: Nanos, family: Schedule) {
    let mut rng = Stream::new(plan.seed, Purpose::Faults, 5, 0);
    let chaos = family == Schedule::Chaos;
    let fits = until > START + SPLIT_MAX && plan.boards > 2 && !plan.services.is_empty();
    if !fits || (!chaos && !rng.percent(25)) {
        return;
    }
    for number in 0..rng.between(1, if chaos { 3 } else { 1 }) {
        let mut fault_rng = Stream::new(plan.seed, Purpose::Faults, 6, number);
        for timed in split_brain(plan, until - SPLIT_MAX, &mut fault_rng) {
            if plan.schedule.len() < FAULTS_MAX {
                plan.schedule.push(timed);
            }
        }
    }
}

/// Tries to make two boards both believe that they are the active of a service. The board that probably runs the
/// service is cut off. The other board takes over and loses power when it starts the service. Then the two boards can
/// only reach each other.
fn split_brain(plan: &Plan, until: Nanos, rng: &mut Stream) -> Vec<Timed> {
    let service = &plan.services[rng.below(plan.services.len() as u64) as usize];
    let former = service.board;
    // At this time the service probably still runs where it was ordered.
    let at = rng.between(START, until.min(START + 30 * SECOND));
    let (cut_off, off) = (rng.between(10 * SECOND, 25 * SECOND), rng.between(SECOND, 5 * SECOND));
    let (plus, alone) = (rng.pick(&DELAYS[..5]), rng.between(20 * SECOND, SPLIT_MAX));
    let is_slow = rng.percent(70);
    let apart = |pair: &[BoardIndex]| {
        let others = (0..plan.boards).filter(|one| !pair.contains(one)).collect();
        Fault::Partition { groups: vec![pair.to_vec(), others] }
    };
    let timed = |cue, lasts, fault| Timed { at, cue, lasts: Some(lasts), fault };
    let mut faults = vec![timed(None, cut_off, apart(&[former]))];
    for successor in (0..plan.boards).filter(|board| *board != former) {
        let begins =
            format!("n{successor} begins {}?", service.name).parse().expect("a service begins");
        let cue = Some(Cue { plus, ..begins });
        faults.push(timed(cue.clone(), off, Fault::PowerCut { node: successor }));
        faults.push(timed(cue, alone, apart(&[former, successor])));
        if is_slow {
            faults.push(timed(None, cut_off, Fault::SlowFsync { node: successor }));
        }
    }
    faults
}

/// One trigger (cue), and one to three faults that begin with it. For example, a board with a slow disk loses power
/// after its action, and can reach only one other board when it is back.
fn after_a_cue(plan: &Plan, until: Nanos, rng: &mut Stream) -> Vec<Timed> {
    let board = rng.below(u64::from(plan.boards)) as BoardIndex;
    let other = rng.below(u64::from(plan.boards)) as BoardIndex;
    let at = rng.between(START, until);
    let cue = cue(&plan.services, board, rng);
    let plus = rng.pick(&DELAYS);
    let lasts = rng.between(SECOND, FAULT_DURATION_MAX);
    let rest = || (0..plan.boards).filter(move |one| *one != board);
    let fault = match rng.below(6) {
        0..=2 => Fault::PowerCut { node: board },
        3 => Fault::Crash { node: board },
        4 => Fault::OneWayCut { from: vec![board], to: rest().collect() },
        _ => Fault::Pause { node: board },
    };
    let timed = |plus, lasts, fault| {
        let cue = Cue { plus, ..cue.clone() };
        Timed { at, cue: Some(cue), lasts: Some(lasts), fault }
    };
    let mut faults = vec![timed(plus, lasts, fault)];
    if rng.percent(50) && plan.boards > 2 {
        let pair = if other == board { vec![board] } else { vec![board, other] };
        let others = rest().filter(|one| *one != other).collect();
        let fault = Fault::Partition { groups: vec![pair, others] };
        faults.push(timed(plus, rng.between(SECOND, 3 * FAULT_DURATION_MAX), fault));
    }
    if rng.percent(40) {
        let fault = Fault::SlowFsync { node: board };
        faults.push(Timed { at, cue: None, lasts: Some(lasts), fault });
    }
    faults
}

fn cue(services: &[Service], board: BoardIndex, rng: &mut Stream) -> Cue {
    let act = rng.pick(&ACTIONS);
    let service = match services.len() as u64 {
        0 => None,
        count => Some(&services[rng.below(count) as usize]),
    };
    let named = act.contains(' ');
    let text = match service {
        _ if named => format!("n{board} {act}?"),
        Some(service) => format!("n{board} {act} {}?", service.name),
        // Without services, no service starts or ends.
        None => format!("n{board} writes Table?"),
    };
    text.parse().expect("each act is a cue: a test draws them all")
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn every_act_is_a_cue() {
        let mut plans = (1..).map(|seed| super::super::plan(seed, 5, Schedule::Chaos));
        let services = plans.find(|plan| !plan.services.is_empty()).expect("most have").services;
        for services in [&services[..1], &[]] {
            let mut rng = Stream::new(1, Purpose::Faults, 9, 0);
            let drawn: BTreeSet<String> =
                (0..500).map(|_| cue(services, 3, &mut rng).to_string()).collect();
            // Two of the actions need a service.
            assert_eq!(
                drawn.len(),
                if services.is_empty() { ACTIONS.len() - 2 } else { ACTIONS.len() }
            );
            assert!(drawn.iter().all(|cue| cue.starts_with("n3 ") && cue.ends_with('?')));
        }
        let plans = (0..200).map(|seed| super::super::plan(seed, 5, Schedule::Swarm));
        let cues: Vec<Timed> =
            plans.flat_map(|plan| plan.schedule).filter(|timed| timed.cue.is_some()).collect();
        assert!(cues.len() > 100, "{}", cues.len());
    }
}
