//! Voters from old images can undo a table that an active has already followed (rule `old-voter-catches-up`).
//!
//! An active never returns to an older row, and no board grants a lease for an unknown epoch. So the master puts that
//! epoch into the table again, and its active continues from its folder. If the table names another active, that one has
//! to stop first. The master can be sure of that only if it is that active itself, as with two boards.

use crate::base::id::NodeId;
use crate::interface::lineage::Preserve;
use crate::parts::call_context::CallContext;
use crate::parts::failover::{AuthoritySnapshot, Failover};
use crate::service::order::Instance;
use crate::state::directory::Directory;
use crate::state::lineage::Setback;
use crate::state::table::Row;
use crate::wire::direct::Direct;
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

    /// The rows that have made this board the active, and that the newest table has forgotten: an older row names another
    /// active.
    pub(crate) fn undone_rows<'a>(
        &'a self,
        directory: &'a Directory,
    ) -> impl Iterator<Item = (&'a Instance, &'a Row)> {
        self.assignments.iter().filter_map(|(instance, own)| {
            let row = directory.newest()?.table.row(instance)?;
            let is_undone = row.active != own.row.active && row.age() <= own.row.age();
            is_undone.then_some((instance, &own.row))
        })
    }

    /// As the second of two boards: tells the other one which rows its table has forgotten.
    pub(in crate::parts::failover) fn report_undone_rows(&self, ctx: &mut CallContext<'_>) {
        let undone = self.undone_rows(ctx.directory);
        let messages: Vec<_> =
            undone.filter_map(|(_, row)| Direct::UndoneRow(Box::new(row.clone())).wrap()).collect();
        for message in messages {
            if let Some(partner) = ctx.members.only_other(&ctx.me.id()) {
                ctx.send(partner, message);
            }
        }
    }

    /// As master of two boards: gives an instance back to the partner, who has it under a later epoch (rule
    /// `later-epoch-wins`).
    pub(crate) fn restore_undone_takeover(
        &mut self,
        ctx: &mut CallContext<'_>,
        snapshot: &AuthoritySnapshot,
        from: NodeId,
        theirs: Row,
    ) {
        let (me, instance) = (ctx.me.id(), theirs.instance());
        if snapshot.reign.is_none() || snapshot.changing.contains_key(&instance) {
            return;
        }
        let newest = ctx.directory.newest().and_then(|it| it.table.row(&instance));
        let Some(row) = newest.cloned() else { return };

        let is_from_partner = ctx.members.only_other(&me) == Some(from) && theirs.active == from;
        let lead = theirs.epoch.0.saturating_sub(row.epoch.0);
        let is_later =
            theirs.generation == row.generation && (1..UNDONE_CHANGES_MAX).contains(&lead);
        if row.active != me || row.removing || !is_from_partner || !is_later {
            return;
        }

        self.give_up_old_folder(ctx, &row, from);
        let restored = Row {
            revision: row.revision.saturating_add(UNDONE_CHANGES_MAX),
            standby: Some(me),
            ready: false,
            able: None,
            fill: None,
            ..theirs
        };
        self.change(&row, Some(restored));
    }

    /// Keeps the folder that this board has used under `row`. It is a loss only if the service has run with it.
    fn give_up_old_folder(&self, ctx: &mut CallContext<'_>, row: &Row, successor: NodeId) {
        let instance = row.instance();
        if let Some(lineage) = ctx.holdings.lineage(&instance) {
            lineage.note.preserve = Some(Preserve::OlderFolder(row.epoch));
        }

        ctx.holdings.record_setback(Setback::Own, ctx.now);
        if self.assignments.get(&instance).is_some_and(|it| it.starts > 0) {
            let setback = Setback::RanOnOldData { instance, by: ctx.name_of(&successor) };
            ctx.holdings.record_setback(setback, ctx.now);
        }
    }
}
