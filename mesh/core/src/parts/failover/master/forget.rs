//! Whether `forget` may remove a dead board from the mesh, and which placement table rows must drop that board
//! (docs/design/membership.md#forgotten-boards).

use crate::base::id::{Incarnation, NodeId};
use crate::interface::reason::CommandError;
use crate::parts::call_context::CallContext;
use crate::parts::failover::Failover;
use crate::state::order_id::has_capacity;
use crate::state::table::Row;
use crate::wire::WIRE_PLACES;
use crate::wire::gossip::Liveness;

/// Whether the other boards can read the order. Those that are down do not count, or two dead boards of an old release would
/// keep each other in the mesh.
pub(super) fn all_can_forget(ctx: &CallContext<'_>, node: &NodeId) -> Result<(), CommandError> {
    let old = ctx.members.below(WIRE_PLACES);
    let old = old.filter(|it| it.standing == Liveness::Up && it.record.node != *node);
    let names: Vec<String> = old.map(|it| it.record.name.to_string()).collect();
    match names.is_empty() {
        true => Ok(()),
        false => Err(CommandError::UpdateFirst("forget".to_owned(), names)),
    }
}

/// As master: whether the mesh can do without a board. `pending`: the rows that are about to be committed.
pub(super) fn may_forget(
    ctx: &CallContext<'_>,
    pending: &[Row],
    node: NodeId,
    incarnation: Incarnation,
) -> Result<(), CommandError> {
    let member = ctx.members.get(&node).ok_or(CommandError::NoBoard(node))?;
    if member.standing == Liveness::Up || member.incarnation() != incarnation {
        return Err(CommandError::NotDown(ctx.name_of(&node)));
    }
    let table = &ctx.directory.newest().ok_or(CommandError::NoMaster)?.table;
    // Only the active can give up the other boards of its row (rule `standby-replacement`).
    let needs = |row: &&Row| {
        let is_stuck = row.lost || !ctx.members.is_up(&row.active);
        row.active == node || is_stuck && [row.standby, row.fill].contains(&Some(node))
    };
    if let Some(row) = table.rows.iter().chain(pending).find(needs) {
        return Err(CommandError::StillNeeded(ctx.name_of(&node), row.instance().to_string()));
    }
    let unix = ctx.time.for_orders(ctx.now);
    let open: Vec<_> = table.orders.iter().copied().filter(|(_, ends)| *ends > unix).collect();
    // The order is announced to all members before the table records it. So the table must not refuse the order.
    if has_capacity(&open, unix) { Ok(()) } else { Err(CommandError::TableFull) }
}

impl Failover {
    /// As active: finds the rows that name a forgotten board.
    pub(crate) fn record_forgotten(&mut self, ctx: &CallContext<'_>) {
        for assignment in self.assignments.values_mut() {
            let Row { standby, fill: next_standby, .. } = assignment.row;
            assignment.names_forgotten =
                ctx.is_forgotten(standby) || ctx.is_forgotten(next_standby);
            if assignment.names_forgotten {
                assignment.claim_at = ctx.now;
            }
        }
    }
}
