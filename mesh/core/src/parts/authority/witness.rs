//! A witness is a voter on which nothing else depends (rule `witness-only-votes`).
//!
//! It must be able to win an election, since it may be the only living voter with the newest table. But it may be far
//! away, and its death must disturb nothing. So it does not stay master.

use super::fitness::Fitness;
use super::{Authority, Role};
use crate::base::id::NodeId;
use crate::parts::call_context::CallContext;

impl Authority {
    /// Whether the witness among the voters stays away, while both boards answer. With one vote, either of them can
    /// reboot again.
    pub(super) fn has_lost_witness(&self, ctx: &CallContext<'_>) -> bool {
        let mut witnesses = self.table.voters.iter().filter(|node| ctx.members.is_witness(node));
        witnesses.any(|witness| self.is_gone(ctx, witness) && self.can_do_without(ctx, witness))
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
