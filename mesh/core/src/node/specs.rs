//! The exchange of the orders that the placement table names by their hashes.

use crate::base::id::NodeId;
use crate::interface::journal::Record;
use crate::parts::authority::Authority;
use crate::parts::call_context::CallContext;
use crate::parts::ops::Purpose;
use crate::service::networks::are_neighbours;
use crate::service::order::SignedOrder;
use crate::state::specs::SpecHash;
use crate::state::table::{Row, Table};
use crate::wire::failover::Spec;

/// Answers a member that asks for the order with that hash.
pub(super) fn give_spec(
    ctx: &mut CallContext<'_>,
    authority: &Authority,
    to: NodeId,
    hash: &SpecHash,
) {
    if let Some(order) = ctx.specs.order(hash).cloned()
        && may_have_spec(ctx, authority, &to, hash)
    {
        ctx.send(to, Spec { order });
    }
}

/// Whether a member may have the order with that hash. Orders hold passwords. The member must have a role in the
/// service or in a service that shares a network with it, or be a voter or a future voter (rule
/// `orders-for-their-boards`).
fn may_have_spec(
    ctx: &CallContext<'_>,
    authority: &Authority,
    node: &NodeId,
    hash: &SpecHash,
) -> bool {
    let is_neighbour = |row: &Row| {
        let both = ctx.specs.members(&row.spec).zip(ctx.specs.members(hash));
        both.is_some_and(|(one, other)| are_neighbours(one, other))
    };
    let allows = |table: &Table| {
        let mut own = table.rows.iter().filter(|row| table.holders(row).any(|it| it == *node));
        let is_named = || table.rows.iter().any(|row| row.spec == *hash);
        table.electorate().contains(node)
            || own.any(|row| row.spec == *hash || (is_neighbour(row) && is_named()))
    };
    let announced = ctx.directory.newest().map(|newest| &newest.table);
    // The table of a board that was a voter once is old.
    let newest = |table: &&Table| table.version >= ctx.directory.version();
    authority.is_learner(node) || authority.tables().filter(newest).chain(announced).any(allows)
}

/// Keeps an order that a peer has sent, if a row of the table names its hash.
pub(super) fn keep_spec(
    ctx: &mut CallContext<'_>,
    authority: &Authority,
    from: NodeId,
    order: SignedOrder,
) {
    let hash = order.hash();
    let announced = ctx.directory.newest().map(|newest| &newest.table);
    let named = authority
        .tables()
        .chain(announced)
        .any(|table| table.rows.iter().any(|row| row.spec == hash));
    // Several boards were asked, and the order from the first answer may not be durable yet.
    let is_pending = ctx.ops.any(|p| matches!(p, Purpose::Spec(written) if written.hash() == hash));
    if !named || is_pending || ctx.specs.get(&hash).is_some() {
        return;
    }
    match order.verify(&ctx.me.belonging.root, ctx.me.config().cell) {
        Ok(_) => {
            let record = Record::Spec(Box::new(order.clone()));
            ctx.persist(record, Purpose::Spec(Box::new(order)));
        }
        Err(error) => ctx.misbehaved(from, error.to_string()),
    }
}
