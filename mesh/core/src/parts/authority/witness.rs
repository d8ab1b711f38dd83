//! A witness is a voter on which nothing else depends (rule `witness-only-votes`).
//!
//! It must be able to win an election, since it may be the only living voter with the newest table. But it may be far
//! away, and its death must disturb nothing. So it does not stay master.

use core::time::Duration;

use super::fitness::Fitness;
use super::{Authority, Role};
use crate::base::id::NodeId;
use crate::parts::call_context::CallContext;

/// A witness keeps its vote for so long while it is silent. If the master dies in that time, the other board continues as
/// soon as the witness returns.
const KEEPS_VOTE_FOR: Duration = Duration::from_secs(3600);

impl Authority {
    /// Whether the witness among the voters must give its vote up, while both boards answer: because one of them is about
    /// to stop, or because it has been away for long. With one vote, either board can reboot.
    pub(super) fn has_lost_witness(&self, ctx: &CallContext<'_>) -> bool {
        let voters = &self.table.voters;
        let is_stopping =
            |node: &NodeId| self.withdraws(ctx, node) && !ctx.members.is_witness(node);
        let is_lost = |witness: &NodeId| {
            let is_long = self.silence_of(witness, ctx.now) >= KEEPS_VOTE_FOR;
            let is_silent = !ctx.members.is_up(witness) || self.is_gone(ctx, witness);
            is_long || is_silent && voters.iter().any(is_stopping)
        };

        let mut witnesses = voters.iter().filter(|node| ctx.members.is_witness(node));
        witnesses.any(|witness| is_lost(witness) && self.can_do_without(ctx, witness))
    }

    /// Whether a board that is about to stop must wait until the master has the only vote.
    pub(crate) fn drops_witness(&self, ctx: &CallContext<'_>) -> bool {
        let is_shrinking = self.table.voters.iter().any(|node| ctx.members.is_witness(node))
            && self.table.incoming.as_ref().is_some_and(|incoming| incoming.len() == 1);
        self.leadership(ctx.now).is_some() && (is_shrinking || self.has_lost_witness(ctx))
    }

    /// If this master is a witness, hands its role to a healthy board. Returns whether it has.
    pub(super) fn hand_over_if_witness(&mut self, ctx: &mut CallContext<'_>) -> bool {
        let Role::Leader(leadership) = &self.role else { return false };
        // A successor delays takeovers for one lease. So those that have waited for this election come first.
        let is_idle =
            ctx.now.since(leadership.since()) >= self.preset.lease && self.waiting.is_empty();
        let is_better = |node: NodeId| {
            !ctx.members.is_witness(&node) && self.fitness(ctx, &node) == Fitness::Healthy
        };

        ctx.me.record().board.is_witness()
            && is_idle
            && self.successor(ctx).is_some_and(is_better)
            && self.hand_over(ctx)
    }
}

/// Whether `node` would be the second witness among `voters`. The boards would then have no majority of their own.
pub(super) fn is_second_witness(ctx: &CallContext<'_>, voters: &[NodeId], node: &NodeId) -> bool {
    ctx.members.is_witness(node) && voters.iter().any(|voter| ctx.members.is_witness(voter))
}
