//! A job, the orders about it, and large jumps of clocks. These have a random stream of their own.

use hedgerow_core::service::spec::{Commit, KeepStates, OnIsolation};

use super::{FAULTS_MAX, START};
use crate::faults::{Fault, Timed};
use crate::plan::Plan;
use crate::queue::BoardIndex;
use crate::seed::{Purpose, Stream};
use crate::service::{JobPlan, Placing, Service};
use crate::time::{MILLI, Nanos, SECOND};

const SEEDS_PERCENT: u64 = 30;
const NAME: &str = "job";
/// Seconds by which a clock jumps, and jumps back later. A year back is before the build, so the board has no clock.
const LEAPS: [i64; 5] = [-365 * 86_400, -40, 25, 3600, 5 * 365 * 86_400];
/// With more large jumps, a record would have to join spans that are years apart.
const LEAPS_MAX: u32 = 4;

/// Adds a job to a part of the seeds with services. Older boards would refuse its file.
pub(super) fn add(plan: &mut Plan, until: Nanos) {
    let mut draw = Stream::new(plan.seed, Purpose::Services, 7, 0);
    if plan.services.is_empty() || !plan.older.is_empty() || !draw.percent(SEEDS_PERCENT) {
        return;
    }
    let boards = u64::from(plan.boards);
    let job =
        JobPlan { period: draw.pick(&[0, 2, 5, 20, 60]), takes: draw.between(10, 6000) * MILLI };
    plan.services.push(Service {
        name: NAME.to_owned(),
        at: draw.between(8 * SECOND, START + 4 * SECOND),
        board: draw.below(boards) as BoardIndex,
        every: SECOND,
        commit: Commit::Async,
        stateful: draw.percent(70),
        on_isolation: OnIsolation::Fence,
        bytes: draw.between(1, 100) * 1024,
        keep_states: KeepStates::default(),
        fsync: None,
        placing: Placing { spare: draw.pick(&[None, None, None, Some(0)]), ..Placing::default() },
        job: Some(job),
    });
    let (mut at, mut leaps) = (START + 4 * SECOND, 0);
    loop {
        at += draw.between(SECOND, 40 * SECOND);
        let (later, node) =
            (at + draw.between(SECOND, 30 * SECOND), draw.below(boards) as BoardIndex);
        if later >= until || plan.schedule.len() + 2 > FAULTS_MAX {
            return;
        }
        let service = || NAME.to_owned();
        let (first, second) = match draw.below(5) {
            0 => (Fault::Stop { service: service() }, Fault::Run { service: service() }),
            1 | 2 if leaps < LEAPS_MAX => {
                let seconds = draw.pick(&LEAPS);
                leaps += 1;
                (Fault::ClockJump { node, seconds }, Fault::ClockJump { node, seconds: -seconds })
            }
            _ => (Fault::Move { service: service() }, Fault::Run { service: service() }),
        };
        let timed = |(at, fault)| Timed { at, cue: None, lasts: None, fault };
        plan.schedule.extend([(at, first), (later, second)].map(timed));
    }
}
