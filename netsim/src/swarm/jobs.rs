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
/// Seconds by which a clock jumps, and jumps back later. A year back is before the build date, so the board treats its
/// clock as not set.
const JUMPS: [i64; 5] = [-365 * 86_400, -40, 25, 3600, 5 * 365 * 86_400];
/// With more large jumps, the record of a job would have to merge time spans that are years apart.
const JUMPS_MAX: u32 = 4;

/// Adds a job to a part of the seeds with services. Older boards would refuse its file.
pub(super) fn add(plan: &mut Plan, until: Nanos) {
    let mut rng = Stream::new(plan.seed, Purpose::Services, 7, 0);
    if plan.services.is_empty() || !plan.older.is_empty() || !rng.percent(SEEDS_PERCENT) {
        return;
    }
    let boards = u64::from(plan.boards);
    let job =
        JobPlan { period: rng.pick(&[0, 2, 5, 20, 60]), takes: rng.between(10, 6000) * MILLI };
    plan.services.push(Service {
        name: NAME.to_owned(),
        at: rng.between(8 * SECOND, START + 4 * SECOND),
        board: rng.below(boards) as BoardIndex,
        every: SECOND,
        commit: Commit::Async,
        stateful: rng.percent(70),
        on_isolation: OnIsolation::Fence,
        bytes: rng.between(1, 100) * 1024,
        keep_states: KeepStates::default(),
        fsync: None,
        placing: Placing { spare: rng.pick(&[None, None, None, Some(0)]), ..Placing::default() },
        job: Some(job),
    });
    let (mut at, mut jumps) = (START + 4 * SECOND, 0);
    loop {
        at += rng.between(SECOND, 40 * SECOND);
        let (later, node) =
            (at + rng.between(SECOND, 30 * SECOND), rng.below(boards) as BoardIndex);
        if later >= until || plan.schedule.len() + 2 > FAULTS_MAX {
            return;
        }
        let service = || NAME.to_owned();
        let (first, second) = match rng.below(5) {
            0 => (Fault::Stop { service: service() }, Fault::Run { service: service() }),
            1 | 2 if jumps < JUMPS_MAX => {
                let seconds = rng.pick(&JUMPS);
                jumps += 1;
                (Fault::ClockJump { node, seconds }, Fault::ClockJump { node, seconds: -seconds })
            }
            _ => (Fault::Move { service: service() }, Fault::Run { service: service() }),
        };
        let timed = |(at, fault)| Timed { at, cue: None, lasts: None, fault };
        plan.schedule.extend([(at, first), (later, second)].map(timed));
    }
}
