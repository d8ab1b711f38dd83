//! Which boards are fit to vote and to lead (rules `unfit-voter-replaced` and `unfit-master-steps-down`).
//!
//! A board is unfit if it reports a fault, or if it does not store a table that a majority has stored. The comparison
//! with the majority keeps all roles in place when every disk is slow.

use core::time::Duration;

use super::{Authority, RETRY_MAX, RETRY_MIN, Role};
use crate::base::id::NodeId;
use crate::base::machine::Time;
use crate::parts::call_context::CallContext;
use crate::state::table::Version;

/// A voter may lack the chosen table for this long without storing any. It may defer a table for one lease.
const BEHIND_MAX: Duration = Duration::from_secs(15);
/// A longer silence is a matter of the network or the power, and says nothing about the disk.
const SILENCE_MAX: Duration = Duration::from_secs(5);
/// A candidate whose own vote has waited this long for the disk lets the others try.
const OWN_VOTE_MAX: Duration = Duration::from_secs(5);

/// How good a board is as a voter, the best first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Fitness {
    Healthy,
    Recovering,
    Unfit,
}

/// Whether a board keeps up with the chosen tables.
#[derive(Clone, Copy, Default, Debug)]
pub(super) struct Progress {
    durable: Version,
    seen_at: Time,
    behind_since: Option<Time>,
}

impl Progress {
    /// The board has stored the table `durable`.
    pub(super) fn observe(&mut self, durable: Version, chosen: Version, now: Time) {
        let is_unchanged = durable <= self.durable && now.since(self.seen_at) <= SILENCE_MAX;
        let since = self.behind_since.filter(|_| is_unchanged).unwrap_or(now);
        *self = Self { durable, seen_at: now, behind_since: (durable < chosen).then_some(since) };
    }

    fn is_stuck(&self) -> bool {
        self.behind_since.is_some_and(|since| self.seen_at.since(since) >= BEHIND_MAX)
    }
}

impl Authority {
    /// As master: how good a board is as a voter. It may be this board.
    pub(super) fn fitness(&self, ctx: &CallContext<'_>, node: &NodeId) -> Fitness {
        let is_stuck =
            matches!(&self.role, Role::Leader(leadership) if leadership.progress(node).is_stuck());
        if is_stuck || ctx.members.fault(node).is_some() {
            Fitness::Unfit
        } else if ctx.members.is_sick(node) {
            Fitness::Recovering
        } else {
            Fitness::Healthy
        }
    }

    /// Steps down if this master is unfit, and the other voters can elect a healthy one. Returns whether it has.
    pub(super) fn step_down_if_unfit(&mut self, ctx: &mut CallContext<'_>) -> bool {
        let me = ctx.me.id();
        let is_healthy = |node: &NodeId| self.fitness(ctx, node) == Fitness::Healthy;
        let can_be_replaced =
            self.can_do_without(ctx, &me) && self.table.voters.iter().any(is_healthy);
        if self.fitness(ctx, &me) != Fitness::Unfit || !can_be_replaced {
            return false;
        }

        // A handover needs a durable vote. An election needs nothing from this board.
        let can_write = ctx.members.can_write(&me) && self.durable >= self.committed;
        if !(can_write && self.hand_over(ctx)) {
            self.step_down(ctx, "this board is sick, and another can decide");
        }
        true
    }

    /// How much later than by its rank this board asks for votes. A candidate that cannot store its own vote collects
    /// the votes of the others, and never wins. So it waits for longer than they do between two attempts.
    pub(super) fn sickness_delay(&self, ctx: &CallContext<'_>) -> Duration {
        let me = ctx.me.id();
        let is_stuck =
            self.persisting_since.is_some_and(|since| ctx.now.since(since) >= OWN_VOTE_MAX);
        let mut others = self.table.voters.iter().filter(|node| **node != me);

        if !others.any(|node| ctx.members.fault(node).is_none()) {
            Duration::ZERO
        } else if is_stuck || ctx.members.fault(&me).is_some() {
            RETRY_MAX
        } else if ctx.members.is_sick(&me) {
            RETRY_MIN
        } else {
            Duration::ZERO
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::parts::call_context::samples::at;

    #[test]
    fn only_a_board_that_answers_and_stores_nothing_is_stuck() {
        let is_stuck = |step: usize, stored: fn(u64) -> u64| {
            let version = |number| Version { number, ..Version::default() };
            let mut progress = Progress::default();
            for second in (0..=40).step_by(step) {
                progress.observe(version(stored(second)), version(9), at(second * 1000));
            }
            progress.is_stuck()
        };
        assert!(is_stuck(1, |_| 8));
        assert!(!is_stuck(1, |_| 9), "it has the table");
        assert!(!is_stuck(1, |second| second / 14), "it is slow");
        assert!(!is_stuck(20, |_| 8), "it was away");
    }
}
