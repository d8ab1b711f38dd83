//! Voters from old images can undo a table that an active has already followed (rule `old-voter-catches-up`).
//!
//! An active never returns to an older row, and no board grants a lease for an unknown epoch. So the master puts that
//! epoch into the table again. The active stays the same, and continues from its folder.

use crate::base::id::NodeId;
use crate::parts::call_context::CallContext;
use crate::parts::failover::{AuthoritySnapshot, Failover};
use crate::state::table::Row;
use crate::wire::failover::Renew;

/// The voters have forgotten fewer changes of one row than this.
pub(in crate::parts::failover) const UNDONE_CHANGES_MAX: u64 = 1 << 16;

impl Failover {
    /// As master: changes a row whose active asks for a lease under a later epoch.
    pub(in crate::parts::failover) fn restore_undone_epoch(
        &mut self,
        ctx: &CallContext<'_>,
        snapshot: &AuthoritySnapshot,
        from: NodeId,
        renew: &Renew,
    ) {
        if snapshot.reign.is_none() || snapshot.changing.contains_key(&renew.instance) {
            return;
        }
        let Some(newest) = ctx.directory.newest() else { return };
        let Some(row) = newest.table.row(&renew.instance) else { return };
        // The first epoch of a new service follows from the version of the table, and must exceed all earlier ones.
        let most = row.generation.first_epoch().0.saturating_add(newest.table.version.number);
        let is_undone = (row.next_epoch(row.generation).0..=most).contains(&renew.epoch.0);
        if row.active != from || row.lost || !is_undone {
            return;
        }
        let stateless = ctx.specs.get(&row.spec).is_some_and(|spec| spec.state.is_none());
        let restored = Row {
            epoch: renew.epoch,
            previous: row.epoch,
            revision: row.revision.saturating_add(UNDONE_CHANGES_MAX),
            ready: row.ready && stateless,
            able: None,
            fill: None,
            released: false,
            ..row.clone()
        };
        self.change(row, Some(restored));
    }
}
