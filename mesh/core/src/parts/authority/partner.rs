//! In a mesh of two boards, the only vote moves to the other board, the *partner*, before its board stops (rule
//! `vote-moves-first`).
//!
//! ```text
//! voter     commits the joint table ──Handover──▶
//! partner                                commits it again, and then a table with itself as the only voter
//! ```
//!
//! The partner stores every table. So it can take the vote at once, and continue by force after a crash of the voter.

use super::{Authority, Role};
use crate::base::id::NodeId;
use crate::parts::call_context::CallContext;
use crate::state::table::Voters;
use crate::wire::WIRE_PAIRS;

impl Authority {
    /// If this board is the only voter: the one other board that is up and could take its place.
    pub(super) fn partner(&self, ctx: &CallContext<'_>) -> Option<NodeId> {
        let me = ctx.me.id();
        if self.table.voters[..] != [me] || self.table.incoming.is_some() {
            return None;
        }

        let mut others =
            ctx.members.up().filter(|(node, member)| **node != me && member.record.board.durable);
        let (node, member) = others.next()?;
        let is_able = member.record.board.runs_services() && ctx.both_speak(node, WIRE_PAIRS);
        // Operators drain a board that must not get the orders of all services.
        (is_able && !self.table.is_drained(node) && others.next().is_none()).then_some(*node)
    }

    /// Begins to move the only vote to the partner, if that can succeed now. Returns whether a move is in progress or
    /// may soon be possible.
    pub(crate) fn give_vote_away(&mut self, ctx: &mut CallContext<'_>) -> bool {
        // A drained board does not store the last table of its move.
        let announced = ctx.directory.newest().map(|newest| &newest.table);
        let is_over = announced
            .is_some_and(|table| table.version > self.table.version && table.incoming.is_none());
        if is_over || !ctx.members.can_write(&ctx.me.id()) {
            return false;
        }

        if let Some(pair) = self.table.moving_vote() {
            return pair.iter().all(|node| *node == ctx.me.id() || ctx.links.is_usable(node));
        }

        let is_fit = |node: &NodeId| self.could_inherit(ctx, node) && ctx.links.is_usable(node);
        let Some(partner) = self.partner(ctx).filter(is_fit) else { return false };
        if self.can_move_vote(ctx, &partner) {
            self.propose(ctx, |table| table.incoming = Some(Voters::capped([partner])));
        }
        true
    }

    /// As for any change of the voters, the new one must answer, and no lease that it does not know of may run.
    fn can_move_vote(&self, ctx: &CallContext<'_>, partner: &NodeId) -> bool {
        let Role::Leader(leadership) = &self.role else { return false };
        let is_idle = self.committed == self.table.version && self.waiting.is_empty();
        let has_no_other_leases = !self.inherits(ctx.now) && !self.supports_any(ctx.now);
        let has_table = leadership.peer(partner).durable >= self.table.version;
        let is_ready = has_table && self.supports(ctx, partner);
        is_idle && self.leadership(ctx.now).is_some() && has_no_other_leases && is_ready
    }

    /// The board to which the vote of this board is moving.
    pub(super) fn vote_receiver(&self, ctx: &CallContext<'_>) -> Option<NodeId> {
        self.table.moving_vote().filter(|[from, _]| *from == ctx.me.id()).map(|[_, to]| to)
    }
}
