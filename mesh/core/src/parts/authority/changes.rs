//! Changes of the table. Other parts ask for them, and this part has them chosen.
//!
//! All changes that wait go into the next version of the table (rule `batched-changes`). A change names the
//! revision of the row that it was made for. If the row has changed since, the change is refused, never
//! merged.

use super::{Authority, Role};
use crate::base::id::NodeId;
use crate::parts::call_context::CallContext;
use crate::service::order::Instance;
use crate::state::change::ChangeOf;
/// Release 0.1.0 has these types here.
#[doc(hidden)]
pub use crate::state::change::{Change, ChangeOf as What, Verdict};
use crate::state::noted;
use crate::state::table::{DRAINED_MAX, ROWS_MAX, Row, Table};

/// Changes that wait for the next version.
pub const CHANGES_MAX: usize = 1024;

/// A row that changes, and whether its epoch changes or ends with it.
pub(super) type Moving = (Instance, bool);

impl ChangeOf {
    /// Which row it changes, and whether the right to run the instance changes.
    fn moves(&self, table: &Table) -> Option<Moving> {
        let holder = |row: &Row| (row.active, row.epoch, row.retiring);
        match self {
            Self::Row { instance, row, .. } => {
                let moves = table.row(instance).map(holder) != row.as_ref().map(holder);
                Some((instance.clone(), moves))
            }
            Self::Drain { .. } | Self::Leave { .. } => None,
        }
    }
}

impl Authority {
    /// Asks for a change. [`Authority::take_verdicts`] returns the result.
    pub(crate) fn submit(&mut self, ctx: &mut CallContext<'_>, change: Change) {
        let full = self.waiting.len() >= CHANGES_MAX;
        if full || self.reign(ctx.now).is_none() {
            self.verdicts.push((change.id, Verdict::Unknown));
            return;
        }
        self.waiting.push(change);
        self.propose_waiting(ctx);
    }

    /// The results of changes since the last call.
    pub(crate) fn take_verdicts(&mut self) -> Vec<(u64, Verdict)> {
        core::mem::take(&mut self.verdicts)
    }

    /// Rows that are about to change, and whether the right to run the instance changes. If so, the master
    /// grants no lease for the row until the change is decided (rule `batched-changes`).
    pub(crate) fn changing(&self) -> impl Iterator<Item = Moving> + '_ {
        let waiting = self.waiting.iter().filter_map(|change| change.what.moves(&self.table));
        self.in_flight.iter().filter_map(|(_, moving)| moving.clone()).chain(waiting)
    }

    /// Puts all waiting changes into one new version, if no other version is being chosen.
    pub(super) fn propose_waiting(&mut self, ctx: &mut CallContext<'_>) {
        let settled = self.committed == self.table.version && self.table.incoming.is_none();
        if self.waiting.is_empty() || !settled || self.reign(ctx.now).is_none() {
            return;
        }
        let mut table = self.table.clone();
        let unix = ctx.time.for_orders(ctx.now);
        table.orders.retain(|(_, expires)| *expires > unix);
        for change in core::mem::take(&mut self.waiting) {
            let moving = change.what.moves(&table);
            match apply(&mut table, &change, unix) {
                Ok(()) => self.in_flight.push((change.id, moving)),
                Err(verdict) => self.verdicts.push((change.id, verdict)),
            }
        }
        if !self.in_flight.is_empty() {
            self.propose(ctx, |current| *current = table);
        }
    }

    /// The version in flight was chosen, and its changes with it.
    pub(super) fn settle_changes(&mut self) {
        let settled = core::mem::take(&mut self.in_flight);
        self.verdicts.extend(settled.into_iter().map(|(id, ..)| (id, Verdict::Chosen)));
    }

    /// This node stops being master. Another master may still choose the changes, or not.
    pub(super) fn abandon_changes(&mut self) {
        debug_assert!(matches!(self.role, Role::Leader(_)), "only a master has changes");
        let in_flight = core::mem::take(&mut self.in_flight).into_iter().map(|(id, ..)| id);
        let waiting = core::mem::take(&mut self.waiting).into_iter().map(|change| change.id);
        self.verdicts.extend(in_flight.chain(waiting).map(|id| (id, Verdict::Unknown)));
    }
}

fn apply(table: &mut Table, change: &Change, unix: u64) -> Result<(), Verdict> {
    if let Some((nonce, _)) = change.order
        && table.orders.iter().any(|(known, _)| *known == nonce)
    {
        return Err(Verdict::Repeated);
    }
    if change.order.is_some() && !noted::has_room(&table.orders, unix) {
        return Err(Verdict::Full);
    }
    match &change.what {
        ChangeOf::Row { instance, made_for, row } => {
            change_row(table, instance, *made_for, row.clone())?;
        }
        ChangeOf::Drain { node, drained } => list(&mut table.drained, *node, *drained)?,
        ChangeOf::Leave { node, leaving } => list(&mut table.leaving, *node, *leaving)?,
    }
    if let Some(order) = change.order {
        noted::note(&mut table.orders, order, unix);
    }
    Ok(())
}

fn change_row(
    table: &mut Table,
    instance: &Instance,
    made_for: Option<u64>,
    row: Option<Row>,
) -> Result<(), Verdict> {
    let place = table.place_of(instance);
    let revision = place.ok().map(|at| table.rows[at].revision);
    if revision != made_for || (place.is_err() && row.is_none()) {
        return Err(Verdict::Conflict);
    }
    if place.is_err() && table.rows.len() >= ROWS_MAX {
        return Err(Verdict::Full);
    }
    match (place, row) {
        (Ok(at), Some(row)) => {
            table.rows[at] = Row { revision: table.rows[at].revision + 1, ..row };
        }
        (Ok(at), None) => drop(table.rows.remove(at)),
        (Err(at), Some(row)) => table.rows.insert(at, Row { revision: 1, ..row }),
        (Err(_), None) => {}
    }
    Ok(())
}

/// Puts a board on the list of drained or leaving boards, or takes it off.
fn list(listed: &mut Vec<NodeId>, node: NodeId, on: bool) -> Result<(), Verdict> {
    match (listed.binary_search(&node), on) {
        (Err(_), true) if listed.len() >= DRAINED_MAX => return Err(Verdict::Full),
        (Err(at), true) => listed.insert(at, node),
        (Ok(at), false) => drop(listed.remove(at)),
        (Ok(_), true) | (Err(_), false) => {}
    }
    Ok(())
}
