//! Adds boards that shut down gracefully, and faults that begin while a master hands its role over. These have a random
//! stream of their own.

use super::{FAULTS_MAX, START, Schedule};
use crate::cue::Cue;
use crate::faults::{Fault, Timed};
use crate::plan::Plan;
use crate::queue::BoardIndex;
use crate::seed::{Purpose, Stream};
use crate::time::{MILLI, Nanos, SECOND};

/// A shutdown is over, and its board is back, this long after its beginning.
const OVER_AFTER: Nanos = 25 * SECOND;

/// Adds rolling restarts to two of five seeds, and to every chaos run.
pub(super) fn add(plan: &mut Plan, until: Nanos, family: Schedule) {
    let mut rng = Stream::new(plan.seed, Purpose::Faults, 20, 0);
    let chaos = family == Schedule::Chaos;
    if (!chaos && !rng.percent(40)) || until <= START + OVER_AFTER {
        return;
    }
    let last = until - OVER_AFTER;
    for number in 0..rng.between(1, if chaos { 4 } else { 2 }) {
        let mut round_rng = Stream::new(plan.seed, Purpose::Faults, 21, number);
        let faults = round(plan.boards, round_rng.between(START, last), &mut round_rng);
        let faults_left = FAULTS_MAX.saturating_sub(plan.schedule.len());
        plan.schedule.extend(faults.into_iter().filter(|timed| timed.at <= last).take(faults_left));
    }
}

/// One rolling restart. Each board shuts down, so the master does too. A board does not always wait for the previous
/// board.
fn round(boards: BoardIndex, mut at: Nanos, rng: &mut Stream) -> Vec<Timed> {
    let (first, agent_only) = (rng.below(u64::from(boards)) as BoardIndex, rng.percent(50));
    let (pause_max, has_faults) = (rng.pick(&[SECOND, 6 * SECOND]), rng.percent(50));
    let mut faults = Vec::new();
    for node in (0..boards).map(|board| (first + board) % boards) {
        if has_faults {
            faults.push(handover_fault(boards, node, at, rng));
        }
        let fault = Fault::Shutdown { node, ms: rng.between(50, 3000), agent_only };
        faults.push(Timed { at, cue: None, lasts: None, fault });
        at += rng.between(0, pause_max);
    }
    faults
}

/// A fault of a board, right after it has sent or got the vote for a successor.
fn handover_fault(boards: BoardIndex, node: BoardIndex, at: Nanos, rng: &mut Stream) -> Timed {
    let act = rng.pick(&["sends", "gets"]);
    let cue: Cue = format!("n{node} {act} Handover?").parse().expect("there is such a message");
    let cue = Some(Cue { plus: rng.pick(&[0, MILLI, 20 * MILLI, 200 * MILLI]), ..cue });
    let rest = (0..boards).filter(|board| *board != node).collect();
    let fault = match rng.below(4) {
        0 => Fault::PowerCut { node },
        1 => Fault::Crash { node },
        2 => Fault::Pause { node },
        _ => Fault::Partition { groups: vec![vec![node], rest] },
    };
    Timed { at, cue, lasts: Some(rng.between(200 * MILLI, 8 * SECOND)), fault }
}
