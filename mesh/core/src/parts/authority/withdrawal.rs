//! Withdrawal: whether a board can stop for a while without costing the master its lease (rule
//! `stop-after-silence`).
//!
//! A voter that has just restarted confirms no lease yet. If the next voter stopped during that silence, the
//! master would lose its majority. So a board asks before it stops. The answer is advice: unlike a departure,
//! it changes no placement table, and the board stops in any case after some time.

use core::time::Duration;

use super::{Authority, Role};
use crate::base::id::NodeId;
use crate::base::machine::Time;
use crate::parts::call_context::CallContext;
use crate::state::members::Members;
use crate::wire::authority::{Clearance, Withdraw, Withdrawal};

/// A board that has announced its stop counts as stopped for this long, unless it restarts earlier.
const WITHDRAWN_FOR: Duration = Duration::from_secs(30);
/// While a board withdraws, the heartbeat rate rises by this factor. The board waits for the voters' answers, and for
/// fresh leases of actives that replace it as their standby.
const HEARTBEAT_SPEEDUP: u32 = 8;

impl Authority {
    /// Handles the announcement that a board is about to stop. The sender may be this board.
    pub(crate) fn on_withdraw(
        &mut self,
        ctx: &mut CallContext<'_>,
        from: NodeId,
        withdraw: Withdraw,
    ) {
        // Every voter records the announcement, since any voter may be master in a moment.
        self.withdrawn.retain(|_, (_, until)| ctx.now < *until);
        self.withdrawn.insert(from, (withdraw.life, ctx.now + WITHDRAWN_FOR));

        let Role::Leader(leadership) = &mut self.role else { return };
        leadership.advance_heartbeat(self.preset.heartbeat / HEARTBEAT_SPEEDUP);
        let verdict = self.judge_withdrawal(ctx, &from);
        ctx.send(from, Withdrawal { sent: withdraw.sent, word: verdict });
    }

    /// Whether this master, or its successor, keeps a lease without that board.
    pub(super) fn judge_withdrawal(&self, ctx: &CallContext<'_>, node: &NodeId) -> Clearance {
        let me = ctx.me.id();
        let has_majority = |counts: &dyn Fn(&NodeId) -> bool| {
            let stays = |voter: &NodeId| !self.withdraws(ctx, voter) && counts(voter);
            self.table.is_majority(|voter| voter != node && (*voter == me || stays(voter)))
        };

        let is_confirming = |voter: &NodeId| self.supports(ctx, voter);
        // A voter that is connected but silent may have just restarted, and will confirm the lease soon.
        let is_connected = |voter: &NodeId| ctx.links.is_usable(voter) && ctx.members.is_up(voter);

        if !self.table.electorate().contains(node) || has_majority(&is_confirming) {
            Clearance::Go
        } else if has_majority(&is_connected) || self.drops_witness(ctx) {
            Clearance::Wait
        } else {
            Clearance::Needed
        }
    }

    /// Whether the present process of that voter has confirmed this master's lease lately.
    pub(super) fn supports(&self, ctx: &CallContext<'_>, node: &NodeId) -> bool {
        let Role::Leader(leadership) = &self.role else { return false };
        let peer = leadership.peer(node);
        let is_recent = peer.acked > Some(ctx.now - self.preset.heartbeat * 2);
        is_recent && peer.life == ctx.incarnation_of(node) && ctx.links.is_usable(node)
    }

    /// Whether that board has announced its stop, and has not restarted since.
    pub(super) fn withdraws(&self, ctx: &CallContext<'_>, node: &NodeId) -> bool {
        self.withdrawn(ctx.members, ctx.now).any(|withdrawn| withdrawn == *node)
    }

    /// All boards that have announced their stop. They get no new role.
    pub(crate) fn withdrawn<'a>(
        &'a self,
        members: &'a Members,
        now: Time,
    ) -> impl Iterator<Item = NodeId> + 'a {
        self.withdrawn.iter().filter_map(move |(node, (incarnation, until))| {
            (now < *until && members.get(node)?.incarnation() <= *incarnation).then_some(*node)
        })
    }
}
