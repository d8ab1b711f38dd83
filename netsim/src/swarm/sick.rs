//! The schedule `sick`: a swarm run with sick disks, memory pressure, old images and clones. Each kind has a random
//! stream of its own.
//!
//! These faults first mix with the ordinary ones. Then boards stay sick in a calm mesh, long enough for the checks of
//! progress and of `status`.

use super::{START, Schedule};
use crate::faults::{CALM_LOSS_PERCENT_MAX, Extended, Sickness, Timed};
use crate::plan::Plan;
use crate::queue::BoardIndex;
use crate::seed::{Purpose, Stream};
use crate::time::{Nanos, SECOND};

pub(super) fn plan(seed: u64, boards: BoardIndex) -> Plan {
    let stream = |kind| Stream::new(seed, Purpose::Faults, STREAMS, kind);
    let base = if stream(0).percent(65) { Schedule::Fsync } else { Schedule::Swarm };
    let mut plan = super::plan(seed, boards, base);
    plan.older.clear();
    let until = plan.heal_at.unwrap_or(plan.horizon);
    allow_calm(&mut plan, until);
    plan.heal_at = Some(until + PAUSE + LONG_SICKNESS);
    plan.horizon += PAUSE + LONG_SICKNESS;
    add_sickness(&mut plan, until, &mut stream(1));
    add_image(&mut plan, until, &mut stream(2));
    add_clone(&mut plan, until, &mut stream(3));
    plan
}

/// Removes or ends whatever would suspend the checks of progress in the last phase.
fn allow_calm(plan: &mut Plan, until: Nanos) {
    plan.loss_percent = plan.loss_percent.min(CALM_LOSS_PERCENT_MAX);
    plan.schedule.retain(|timed| !timed.fault.needs_operator());
    for timed in plan.schedule.iter_mut().filter(|timed| !timed.fault.is_moment()) {
        timed.lasts = timed.lasts.or(Some(until.saturating_sub(timed.at) + SECOND));
    }
}

fn add_sickness(plan: &mut Plan, until: Nanos, rng: &mut Stream) {
    for _ in 0..rng.below(4) {
        let fault = sickness(any_board(plan, rng), rng);
        push(plan, rng.between(START, until), Some(rng.between(SECOND, PAUSE)), fault);
    }
    for _ in 0..rng.pick(&[1, 1, 1, 2, plan.boards]) {
        let fault = sickness(any_board(plan, rng), rng);
        push(plan, until + PAUSE + rng.below(10 * SECOND), None, fault);
    }
}

fn sickness(node: BoardIndex, rng: &mut Stream) -> Extended {
    use Sickness::{Errors, Full, ReadOnly, Slow, Stalled};
    if rng.percent(15) {
        return Extended::MemoryPressure { node };
    }
    let how = rng.pick(&[Stalled, Stalled, Errors, ReadOnly, Full, Slow]);
    Extended::SickDisk { node, how, unreported: rng.percent(20) }
}

fn add_image(plan: &mut Plan, until: Nanos, rng: &mut Stream) {
    if !rng.percent(40) {
        return;
    }
    let (node, taken) = (any_board(plan, rng), rng.between(START, until));
    push(plan, taken, None, Extended::TakeImage { node });
    let at = rng.between(taken + SECOND, until + PAUSE);
    push(plan, at, Some(rng.between(SECOND, 10 * SECOND)), Extended::BootImage { node });
}

/// The clone is one more board.
fn add_clone(plan: &mut Plan, until: Nanos, rng: &mut Stream) {
    if !rng.percent(30) {
        return;
    }
    let (node, onto) = (any_board(plan, rng), plan.boards);
    plan.boards += 1;
    plan.late.insert(onto);
    let lasts = Some(rng.between(5 * SECOND, PAUSE));
    push(plan, rng.between(START, until), lasts, Extended::Clone { node, onto });
}

fn any_board(plan: &Plan, rng: &mut Stream) -> BoardIndex {
    rng.below(u64::from(plan.boards)) as BoardIndex
}

fn push(plan: &mut Plan, at: Nanos, lasts: Option<Nanos>, fault: Extended) {
    plan.schedule.push(Timed { at, cue: None, lasts, fault: fault.into() });
}

/// The key of the random streams of this schedule.
const STREAMS: u64 = 200;
/// The time in which the last ordinary faults end.
const PAUSE: Nanos = 45 * SECOND;
/// The length of the calm phase.
const LONG_SICKNESS: Nanos = 150 * SECOND;
