//! The older states that a board keeps: the newest one of each of the last hours and days.
//!
//! Only the time when a state came to this board counts, by this board's clock. Hours and days without a new
//! state do not count. So a clock that jumps by years adds one hour and one day, and removes at most the
//! oldest ones.

use std::collections::BTreeSet;

use crate::service::spec::KeepStates;
use crate::state::table::CheckpointId;

/// For a service with the write log whose file says nothing.
pub(super) const DEFAULT_HISTORY: KeepStates = KeepStates { hourly: 24, daily: 7 };
const HOUR: u64 = 3_600;
const DAY: u64 = 24 * HOUR;

/// The states to keep, newest first. `states` is everything in the store, oldest first, with the time of each
/// in unix seconds.
pub(super) fn history(
    states: impl DoubleEndedIterator<Item = (CheckpointId, u64)>,
    keep: KeepStates,
) -> Vec<CheckpointId> {
    let (mut hours, mut days) = (BTreeSet::new(), BTreeSet::new());
    let mut is_newest_of_period = |unix: u64| {
        let new = |periods: &mut BTreeSet<u64>, seconds: u64, most: u16| {
            periods.len() < usize::from(most) && periods.insert(unix / seconds)
        };
        let of_hour = new(&mut hours, HOUR, keep.hourly);
        let of_day = new(&mut days, DAY, keep.daily);
        of_hour || of_day
    };
    states.rev().filter(|(_, unix)| is_newest_of_period(*unix)).map(|(id, _)| id).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::id::Epoch;

    const KEEP: KeepStates = KeepStates { hourly: 24, daily: 7 };

    /// Stores a state every ten minutes at the times that `clock` shows, and removes what is not kept. Returns
    /// the times of the kept states, oldest first.
    fn kept(keep: KeepStates, count: u64, clock: impl Fn(u64) -> u64) -> Vec<u64> {
        let mut states: Vec<(CheckpointId, u64)> = Vec::new();
        for seq in 0..count {
            states.push((CheckpointId { epoch: Epoch(1), seq }, clock(seq * 600)));
            let stay = history(states.iter().copied(), keep);
            states.retain(|(id, _)| stay.contains(id));
        }
        states.into_iter().map(|(_, unix)| unix).collect()
    }

    #[test]
    fn one_state_of_each_of_the_last_hours_and_days_stays() {
        let last = 40 * 144 - 1;
        let times = kept(KEEP, last + 1, |unix| unix);
        let newest = last * 600;
        let hours = (0..24).rev().map(|hour| newest - hour * HOUR);
        let days = (1..7).rev().map(|day| newest - day * DAY);
        assert_eq!(times, days.chain(hours).collect::<Vec<_>>());
        assert!(kept(KeepStates::default(), 10, |unix| unix).is_empty());
    }

    #[test]
    fn a_clock_that_leaps_costs_only_the_oldest_states() {
        let leap = 1_000 * 600;
        for ahead in [-400_000_i64, 3 * 365 * DAY as i64] {
            let clock = |unix: u64| match unix {
                // The clock is wrong for an hour, and then right again.
                wrong if (leap..leap + HOUR).contains(&wrong) => wrong.saturating_add_signed(ahead),
                right => right,
            };
            let (before, after) = (kept(KEEP, 1_000, clock), kept(KEEP, 1_007, clock));
            let lost = before.iter().filter(|time| !after.contains(time)).count();
            assert!(lost <= 5, "{lost} of {} states are gone", before.len());
        }
    }
}
