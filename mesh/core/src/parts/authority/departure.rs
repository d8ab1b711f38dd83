//! Departure: whether a board may leave the mesh (rule `leave-by-permission`).
//!
//! Two of three voters are a quorum. If two voters left at the same moment, each because it still sees the other in the
//! member list, the third would never have a majority again. So a board asks the master first. The master lists the
//! board as leaving in a committed placement table before it agrees. Then no later decision, and no later master,
//! relies on that board.

use super::{Authority, Role};
use crate::base::id::NodeId;
use crate::parts::call_context::CallContext;
use crate::state::change::{Change, ChangeOf};
use crate::state::members::Member;
use crate::state::table::Version;
use crate::wire::authority::{Clearance, Depart, Departure, Intent};
use crate::wire::gossip::Liveness;

/// The id of changes whose result nobody waits for.
const NO_REQUEST: u64 = 0;

impl Authority {
    /// A board wants to leave.
    pub(crate) fn on_depart(&mut self, ctx: &mut CallContext<'_>, from: NodeId, depart: Depart) {
        if let Some(verdict) = self.judge_departure(ctx, from, depart.intent) {
            ctx.send(from, Departure { sent: depart.sent, word: verdict });
        }
    }

    /// Whether `node` may leave. `None` if this node cannot decide that.
    pub(crate) fn judge_departure(
        &mut self,
        ctx: &mut CallContext<'_>,
        node: NodeId,
        intent: Intent,
    ) -> Option<Clearance> {
        self.leadership(ctx.now)?;
        let is_listed = self.table.is_leaving(&node);
        // An uncommitted change may still change the voters. And a newly elected master does not know yet which boards
        // answer.
        let is_idle = self.is_settled() && self.waiting.is_empty();
        let Role::Leader(leadership) = &self.role else { return None };

        if intent == Intent::Stays {
            // The board may repeat this message many times. One change is enough.
            if is_listed && is_idle {
                self.record_departure(ctx, node, false);
            }
            return None;
        }

        let is_new_master = ctx.now.since(leadership.since()) < self.preset.heartbeat * 2;
        if !is_idle || is_new_master {
            return Some(Clearance::Wait);
        }

        let is_voter = self.table.voters.contains(&node);
        let replacing = self.new_voters(ctx).next().is_some();
        if is_voter && !self.can_do_without(ctx, &node) {
            // A voter that has restarted may defer the newest table for a moment (rule `voters-extend-lease`).
            let catches_up = self.has_majority_without(ctx, &node, Version::default());
            return Some(if replacing || catches_up { Clearance::Wait } else { Clearance::Needed });
        }

        if intent == Intent::Asks {
            return Some(Clearance::Go);
        }
        if !is_listed {
            self.record_departure(ctx, node, true);
            return Some(Clearance::Wait);
        }

        // A master never removes itself: it first steps down, and another board becomes master.
        let waits = node == ctx.me.id() || (is_voter && replacing);
        Some(if waits { Clearance::Wait } else { Clearance::Go })
    }

    /// Whether a majority of the voters answers without this board, and none of that majority is leaving or has a fault.
    pub(super) fn can_do_without(&self, ctx: &CallContext<'_>, node: &NodeId) -> bool {
        self.has_majority_without(ctx, node, self.table.version)
    }

    fn has_majority_without(&self, ctx: &CallContext<'_>, node: &NodeId, durable: Version) -> bool {
        let me = ctx.me.id();
        let Role::Leader(leadership) = &self.role else { return false };
        let recent = ctx.now - self.preset.heartbeat * 2;
        let is_responsive =
            |other: &NodeId| *other == me || leadership.peer(other).keeps_up(durable, recent);
        let stays = |other: &NodeId| {
            !self.table.is_draining_or_leaving(other)
                && !ctx.members.has_left(other)
                && ctx.members.fault(other).is_none()
        };

        self.table.is_majority(|other| other != node && is_responsive(other) && stays(other))
    }

    /// Removes boards from the lists of drained and leaving boards, if they have left or have died while leaving.
    pub(super) fn forget_departed(&mut self, ctx: &mut CallContext<'_>) -> bool {
        let has_left = |node: &NodeId| ctx.members.has_left(node);
        let is_gone = |node: &NodeId| has_left(node) || self.has_died(ctx, node);
        let drained: Vec<NodeId> = self.table.drained.iter().copied().filter(has_left).collect();
        let leaving: Vec<NodeId> = self.table.leaving.iter().copied().filter(is_gone).collect();
        if drained.is_empty() && leaving.is_empty() {
            return false;
        }

        self.propose(ctx, |table| {
            table.drained.retain(|node| !drained.contains(node));
            table.leaving.retain(|node| !leaving.contains(node));
        });
        true
    }

    /// Whether a leaving board is down for so long that it no longer counts, and is no voter.
    fn has_died(&self, ctx: &CallContext<'_>, node: &NodeId) -> bool {
        let is_down = |member: &Member| {
            let is_long = ctx.now.since(member.since) >= self.preset.voter_grace;
            member.standing == Liveness::Down && is_long
        };
        !self.table.electorate().contains(node) && ctx.members.get(node).is_some_and(is_down)
    }

    fn record_departure(&mut self, ctx: &mut CallContext<'_>, node: NodeId, leaving: bool) {
        let what = ChangeOf::Leave { node, leaving };
        self.submit(ctx, Change { id: NO_REQUEST, what, order: None });
    }
}
