//! Members that an operator has declared permanently gone, with `forget` (docs/design/membership.md#forgotten-boards).
//!
//! The order replaces the board's own `Leave`, and likewise applies to one incarnation. So a board that returns is a
//! member again, and learns what was decided without it.

use super::{Membership, Notice};
use crate::base::id::NodeId;
use crate::interface::io::Event;
use crate::parts::call_context::CallContext;
use crate::service::order::SignedOrder;
use crate::trust::judge::is_revoked;
use crate::wire::gossip::{Fact, Joined};

impl Membership {
    /// Handles an order to forget a board, from a peer or from this board as master.
    pub(crate) fn on_forgotten(
        &mut self,
        ctx: &mut CallContext<'_>,
        from: Option<NodeId>,
        order: Box<SignedOrder>,
    ) {
        let Some((node, joined)) = self.forget(ctx, &order) else { return };
        let name = ctx.name_of(&node);
        ctx.event(Event::MemberLeft { node, name });
        // The journal may have an older incarnation than the order names.
        self.notices.push(Notice::Remember(Box::new(joined)));
        self.notices.push(Notice::Forgotten(order.clone()));
        self.flood(ctx, &Fact::Forgotten(order), from);
    }

    /// Lets a member count as left, if the order is new, genuine, and about its present incarnation. Returns that member.
    pub(crate) fn forget(
        &mut self,
        ctx: &mut CallContext<'_>,
        order: &SignedOrder,
    ) -> Option<(NodeId, Joined)> {
        let (node, incarnation) = order.forgets()?;
        let joined = ctx.members.get(&node).filter(|it| it.incarnation() == incarnation)?.joined();
        if node == ctx.me.id() || ctx.members.is_forgotten(&node) || ctx.authorised(order).is_err()
        {
            return None;
        }
        ctx.members.forget(node, order.clone(), ctx.now);
        ctx.links.block_dials(&node, ctx.now);
        self.suspicions.clear(&node);
        self.rings_stale = true;
        Some((node, joined))
    }

    /// Boards that a revoked operator has forgotten count as down again. A new member would refuse such an order, and
    /// all members must agree (rule `operators-end`).
    pub(super) fn undo_revoked_orders(&mut self, ctx: &mut CallContext<'_>) {
        let orders = ctx.members.forgotten().iter();
        let void = orders.filter(|(_, order)| is_revoked(ctx.members, order));
        for node in void.map(|(node, _)| *node).collect::<Vec<_>>() {
            // A board that had left or was revoked needs no order.
            if !self.leaves.contains_key(&node)
                && ctx.members.is_welcome(&node)
                && let Some(incarnation) = ctx.incarnation_of(&node)
            {
                self.mark_down(ctx, node, incarnation, 0);
            }
        }
    }
}
