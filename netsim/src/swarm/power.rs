//! Boards that sleep and control each other's power, orders about their power, and hooks that fail. These have a random
//! stream of their own.

use hedgerow_core::state::power::PowerVerb;

use super::{FAULTS_MAX, START};
use crate::faults::{Fault, Timed};
use crate::hardware::Sleeps;
use crate::plan::Plan;
use crate::queue::BoardIndex;
use crate::seed::{Purpose, Stream};
use crate::time::{Nanos, SECOND};

pub(super) fn add(plan: &mut Plan, until: Nanos) {
    let mut rng = Stream::new(plan.seed, Purpose::Faults, 40, 0);
    for board in 0..plan.boards {
        let mut hardware = plan.hardware_of(board);
        let power = &mut hardware.power;
        power.sleeps =
            rng.pick(&[None, Some(Sleeps::Off), Some(Sleeps::Suspend), Some(Sleeps::Suspend)]);
        power.sleep_after = rng.pick(&[None, Some(1), Some(1), Some(15)]);
        (power.wakes_in, power.switches) = (Some(rng.pick(&[1, 3, 20])), rng.percent(50));
        plan.hardware.insert(board, hardware);
    }
    let mut at = START;
    loop {
        at += rng.between(SECOND, 25 * SECOND);
        if at >= until || plan.schedule.len() >= FAULTS_MAX {
            return;
        }
        let node = rng.below(plan.boards.into()) as BoardIndex;
        let scaled = plan.services.iter().find(|it| it.placing.count > 0).map(|it| it.name.clone());
        let (fault, lasts) = match (rng.below(7), scaled) {
            (0, _) => {
                let lasts = rng.between(SECOND, 40 * SECOND).min(until - at);
                (Fault::HooksFail { node, hangs: rng.percent(30) }, Some(lasts))
            }
            (1 | 2, Some(service)) => {
                (Fault::Scale { service, count: rng.between(1, 5) as u16 }, None)
            }
            (3, _) => (Fault::Power { node, verb: PowerVerb::Wake }, None),
            (4, _) => (Fault::Power { node, verb: PowerVerb::Cycle }, None),
            _ => (Fault::Power { node, verb: PowerVerb::Sleep }, None),
        };
        plan.schedule.push(Timed { at, cue: None, lasts, fault });
    }
}
