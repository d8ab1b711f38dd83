//! The schedule `followers`: a run of `swarm`, `fsync` or `sick` whose services have three copies. Some boards may be at
//! another site.

use super::{Schedule, sick};
use crate::faults::{Extended, Timed};
use crate::hardware::Hardware;
use crate::plan::Plan;
use crate::queue::BoardIndex;
use crate::seed::{Purpose, Stream};

pub(super) fn plan(seed: u64, boards: BoardIndex) -> Plan {
    let mut rng = Stream::new(seed, Purpose::Rough, 50, 0);
    let mut plan = match rng.below(10) {
        0..2 => super::plan(seed, boards, Schedule::Swarm),
        2..8 => super::plan(seed, boards, Schedule::Fsync),
        _ => sick::plan(seed, boards),
    };
    plan.older.clear();
    let fault = Extended::ThreeCopies.into();
    plan.schedule.push(Timed { at: 0, cue: None, lasts: None, fault });

    for _ in 0..rng.below(3) {
        let board = rng.below(boards.into()) as BoardIndex;
        let hardware = plan.hardware.entry(board).or_insert_with(|| Hardware::usual(board));
        hardware.labels.insert("site".to_owned(), "office".to_owned());
    }
    plan
}
