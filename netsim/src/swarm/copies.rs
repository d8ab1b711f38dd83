//! Older boards, and faults that begin while a state is copied. Only runs with the production store have them.
//! They have a random stream of their own.

use super::{FAULTS_MAX, START};
use crate::cue::Cue;
use crate::faults::{Fault, Timed};
use crate::plan::Plan;
use crate::queue::BoardIndex;
use crate::seed::{Purpose, Stream};
use crate::store::States;
use crate::time::{MILLI, Nanos, SECOND};

/// The longest fault. Most faults end before the standby is replaced, so the same delta is resumed.
const FAULT_DURATION_MAX: Nanos = 3 * SECOND;
/// About the time from the offer of a state until the first frame is sent, over the internet.
const FIRST_FRAME: Nanos = 150 * MILLI;
/// The time to send one byte of a state over the internet.
const BYTE: Nanos = 1000;
/// How often bits flip in the store of each board. A flip mostly hits a manifest, which ends a delta before its frames
/// and the old chunks are read. So damage to those needs many attempts.
const CORRUPTIONS: usize = 12;

pub(super) fn add(plan: &mut Plan, until: Nanos) {
    if plan.states != States::Bytes || plan.services.is_empty() {
        return;
    }
    let mut rng = Stream::new(plan.seed, Purpose::Services, 6, 0);
    if rng.percent(25) {
        plan.older = (0..plan.boards).filter(|_| rng.percent(40)).collect();
    }
    let mut faults = Vec::new();
    for node in 0..plan.boards {
        let kinds = [Fault::Crash { node }, Fault::PowerCut { node }, Fault::FullStore { node }];
        for _ in 0..rng.below(4) {
            faults.push((node, kinds[rng.below(kinds.len() as u64) as usize].clone()));
        }
    }
    // Some invariants do not apply to a board with a corrupted store, so not every run has bit rot.
    if rng.percent(60) {
        let boards = (0..CORRUPTIONS).flat_map(|_| 0..plan.boards);
        faults.extend(boards.map(|node| (node, Fault::StoreRot { node })));
    }
    faults.truncate(FAULTS_MAX.saturating_sub(plan.schedule.len()));
    for (node, fault) in faults {
        let cue = Some(during_a_copy(plan, node, &mut rng));
        let at = rng.between(START, until - FAULT_DURATION_MAX);
        let lasts = Some(rng.between(200 * MILLI, FAULT_DURATION_MAX));
        plan.schedule.push(Timed { at, cue, lasts, fault });
    }
}

/// A moment at which a board is probably fetching a state. It never comes if the board gets no offer.
fn during_a_copy(plan: &Plan, node: BoardIndex, rng: &mut Stream) -> Cue {
    let bytes = plan.services.iter().map(|service| service.bytes).max().unwrap_or(0);
    let offer = format!("n{node} gets Offer?").parse().expect("an offer is a message");
    Cue { plus: FIRST_FRAME + rng.between(0, bytes * BYTE), ..offer }
}

#[cfg(test)]
mod tests {
    use super::super::{Schedule, plan};
    use super::*;

    #[test]
    fn both_formats_are_drawn_and_mostly_the_present_one() {
        let plans = (0..800).map(|seed| plan(seed, 5, Schedule::Swarm));
        let copies = |plan: &Plan| plan.states == States::Bytes && !plan.services.is_empty();
        let (present, mixed): (Vec<Plan>, Vec<Plan>) =
            plans.filter(copies).partition(|plan| plan.older.is_empty());
        assert!(mixed.len() >= 10 && present.len() >= 2 * mixed.len(), "{}", mixed.len());
    }
}
