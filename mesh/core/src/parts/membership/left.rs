//! Members that have left by their own signed decision (docs/design/membership.md#boards-that-have-left).
//!
//! The journal keeps each leave. The board that signed it is gone, so nobody could repeat it after all members have
//! restarted.

use super::{Membership, Notice};
use crate::base::id::NodeId;
use crate::base::signed::Signed;
use crate::interface::io::Event;
use crate::parts::call_context::CallContext;
use crate::service::order::{Action, Order, SignedOrder};
use crate::trust::myself::OwnIdentity;
use crate::trust::record::Leave;
use crate::wire::gossip::{Fact, Liveness};

impl Membership {
    pub(super) fn on_left(
        &mut self,
        ctx: &mut CallContext<'_>,
        from: NodeId,
        signed: &Signed<Leave>,
    ) {
        let Ok(claimed) = signed.peek() else {
            return ctx.misbehaved(from, "a leave that cannot be read");
        };
        let Some(member) = ctx.members.get(&claimed.node) else { return };
        if member.standing == Liveness::Left || member.incarnation() != claimed.incarnation {
            return;
        }
        if signed.open(&claimed.node).is_err() {
            return ctx.misbehaved(from, format!("forged a leave of {}", claimed.node.short()));
        }
        if claimed.node != ctx.me.id() {
            // The journal may have an older incarnation than the leave names.
            self.notices.push(Notice::Remember(Box::new(member.joined())));
            self.notices.push(Notice::Forgotten(Box::new(wrap(ctx.me, &claimed, signed))));
        }
        let name = ctx.name_of(&claimed.node);
        self.mark_left(ctx, claimed.node, signed.clone());
        ctx.event(Event::MemberLeft { node: claimed.node, name });
        self.flood(ctx, &Fact::Left(Box::new(signed.clone())), Some(from));
    }

    /// Applies an order from the journal: an operator's order to forget a member, or a wrapped leave.
    pub(crate) fn reload_departure(&mut self, ctx: &mut CallContext<'_>, order: &SignedOrder) {
        if let Some((node, _)) = order.forgets()
            && let Ok(signed) = order.order.peek_later::<Signed<Leave>>()
            && let Ok(leave) = signed.open(&node)
            && ctx.incarnation_of(&node) == Some(leave.incarnation)
        {
            self.mark_left(ctx, node, signed);
        } else {
            self.forget(ctx, order);
        }
    }

    fn mark_left(&mut self, ctx: &mut CallContext<'_>, node: NodeId, signed: Signed<Leave>) {
        ctx.members.set_standing(&node, Liveness::Left, ctx.now);
        self.suspicions.clear(&node);
        self.leaves.insert(node, signed);
        self.rings_stale = true;
    }
}

/// A leave in the form that the journal keeps: after the fields of an order to forget the board.
///
/// An older release would not start with a new kind of record. It ignores this order, since no operator has signed it.
/// The order is never sent.
fn wrap(me: &OwnIdentity, leave: &Leave, signed: &Signed<Leave>) -> SignedOrder {
    let order = Order {
        mesh: me.belonging.mesh,
        cell: me.config().cell,
        operator: me.id(),
        nonce: [0; 16],
        issued: 0,
        expires: 0,
        action: Action::Forget { node: leave.node, incarnation: leave.incarnation },
    };
    SignedOrder {
        order: Signed::seal_with(&order, signed, &me.config().keypair)
            .expect("a leave is far below the limit of an order"),
        credential: me.belonging.credential.clone(),
    }
}
