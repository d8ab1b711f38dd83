//! Changes of the placement table. Other parts request them, and this part gets them chosen: committed by a majority of
//! the voters.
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
use crate::state::jobs::{JOBS_MAX, JobStep};
use crate::state::order_id;
use crate::state::scales::SCALES_MAX;
use crate::state::specs::Specs;
use crate::state::table::{DRAINED_MAX, ROWS_MAX, Row, Table};
use crate::wire::WIRE_EXTENSIONS;

/// Changes that wait for the next version.
pub const CHANGES_MAX: usize = 1024;

/// A row that changes, and whether its epoch changes or ends with it.
pub(super) type Moving = (Instance, bool);

impl ChangeOf {
    /// The rows that the change affects, and for each row whether its epoch changes.
    fn moves(&self, table: &Table) -> Vec<Moving> {
        let holder = |row: &Row| (row.active, row.epoch, row.retiring);
        let rows = self.rows().into_iter();
        rows.map(|(instance, _, next)| {
            let moves = table.row(instance).map(holder) != next.map(holder);
            (instance.clone(), moves)
        })
        .collect()
    }
}

impl Change {
    /// The present rows that this change replaces for an operator. Other changes may return to an old order, but try none.
    fn ordered_rows(&self, table: &Table) -> Vec<Row> {
        let changed = self.what.rows().into_iter().filter(|_| self.order.is_some());
        changed.filter_map(|(instance, ..)| table.row(instance).cloned()).collect()
    }
}

impl Authority {
    /// Asks for a change. [`Authority::take_verdicts`] returns the result.
    pub(crate) fn submit(&mut self, ctx: &mut CallContext<'_>, change: Change) {
        let is_full = self.waiting.len() >= CHANGES_MAX;
        if is_full || self.leadership(ctx.now).is_none() {
            self.verdicts.push((change.id, Verdict::Unknown));
            return;
        }
        if self.breaks_promise(ctx, &change) {
            // If the change waited, other decisions would rely on the capacity that it frees (rule
            // `capacity-for-takeovers`).
            self.verdicts.push((change.id, Verdict::Conflict));
            return;
        }

        self.waiting.push(change);
        self.propose_waiting(ctx);
    }

    /// Whether the change conflicts with a lease that this board extended as a voter, before it became master (rule
    /// `voters-extend-lease`).
    fn breaks_promise(&self, ctx: &CallContext<'_>, change: &Change) -> bool {
        change.what.rows().into_iter().any(|(instance, _, next)| {
            self.table.row(instance).is_some_and(|row| self.must_keep(row, next, ctx.now))
        })
    }

    /// The results of changes since the last call.
    pub(crate) fn take_verdicts(&mut self) -> Vec<(u64, Verdict)> {
        core::mem::take(&mut self.verdicts)
    }

    /// Rows that are about to change, and whether the right to run the instance changes. If so, the master
    /// grants no lease for the row until the change is decided (rule `batched-changes`).
    pub(crate) fn changing(&self) -> impl Iterator<Item = Moving> + '_ {
        let waiting = self.waiting.iter().flat_map(|change| change.what.moves(&self.table));
        self.in_flight.iter().flat_map(|(_, moving)| moving.clone()).chain(waiting)
    }

    /// The rows that are about to change, as they will be.
    pub(crate) fn pending(&self) -> Vec<Row> {
        let in_flight = self.in_flight.iter().flat_map(|(_, moving)| moving);
        let in_flight = in_flight.filter_map(|(instance, _)| self.table.row(instance));
        let waiting = self.waiting.iter().flat_map(|change| change.what.rows());
        in_flight.chain(waiting.filter_map(|(.., row)| row)).cloned().collect()
    }

    /// Puts all waiting changes into one new version, if no other version is being chosen.
    pub(super) fn propose_waiting(&mut self, ctx: &mut CallContext<'_>) {
        if self.waiting.is_empty() || !self.is_settled() || self.leadership(ctx.now).is_none() {
            return;
        }

        let mut table = self.table.clone();
        let unix = ctx.time.for_orders(ctx.now);
        // An expired order is refused anyway, so the table need not remember it.
        table.orders.retain(|(_, expires)| *expires > unix);
        let has_extensions = ctx.members.below(WIRE_EXTENSIONS).next().is_none();

        for change in core::mem::take(&mut self.waiting) {
            let moving = change.what.moves(&table);
            let ordered = change.ordered_rows(&table);
            let applied = if self.breaks_promise(ctx, &change) {
                Err(Verdict::Conflict)
            } else {
                apply(&mut table, ctx.specs, &change, unix)
            };

            if let Err(verdict) = applied {
                self.verdicts.push((change.id, verdict));
                continue;
            }
            if has_extensions {
                for before in &ordered {
                    table.record_trial(before, ctx.specs, ctx.directory);
                }
            }
            self.in_flight.push((change.id, moving));
        }

        if !self.in_flight.is_empty() {
            table.forget_finished_trials(ctx.directory);
            if has_extensions {
                table.record_rewinds(&self.table, unix);
                if let Some(changed) = ctx.followers().changed(&table, &self.table) {
                    table.extensions = changed;
                }
            }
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

/// Makes one change in `table`, or returns why it is refused.
fn apply(table: &mut Table, specs: &Specs, change: &Change, unix: u64) -> Result<(), Verdict> {
    // The table remembers recent orders, so that each is carried out once, whichever board is master.
    if let Some((nonce, _)) = change.order
        && table.orders.iter().any(|(known, _)| *known == nonce)
    {
        return Err(Verdict::Repeated);
    }
    if change.order.is_some() && !order_id::has_capacity(&table.orders, unix) {
        return Err(Verdict::Full);
    }

    match &change.what {
        ChangeOf::Row { .. } | ChangeOf::Rows(_) => change_rows(table, specs, &change.what)?,
        ChangeOf::Job { service, epoch, step } => {
            table.put_job(table.job_after(service, *epoch, step).ok_or(Verdict::Conflict)?);
        }
        ChangeOf::Route { service, steering } => table.steer(service, steering)?,
        ChangeOf::Scale { record, .. } => {
            table.check_scale(record)?;
            change_rows(table, specs, &change.what)?;
            table.put_scale((**record).clone());
            // A takeover may have come first in the same version.
            table.follow_retirement(&record.service);
        }
        ChangeOf::Power { node, made_for: base_revision, record } => {
            table.put_power((*node, *base_revision), record.clone())?
        }
        ChangeOf::Drain { node, drained } => list(&mut table.drained, *node, *drained)?,
        ChangeOf::Leave { node, leaving } => list(&mut table.leaving, *node, *leaving)?,
    }

    if let Some(order) = change.order {
        order_id::record(&mut table.orders, order, unix);
    }
    Ok(())
}

/// Changes all rows of `change`, or none: every check comes before the first write.
fn change_rows(table: &mut Table, specs: &Specs, change: &ChangeOf) -> Result<(), Verdict> {
    let rows = change.rows();
    for (instance, base_revision, row) in &rows {
        let revision = table.row(instance).map(|known| known.revision);
        let removes_nothing = revision.is_none() && row.is_none();
        if revision != *base_revision || removes_nothing {
            return Err(Verdict::Conflict);
        }
    }

    let job_of = |row: Option<&Row>| specs.get(&row?.spec)?.later.job.as_ref();
    let is_new_job = |(instance, _, row): &&(&Instance, _, _)| {
        job_of(*row).is_some() && table.job(&instance.service).is_none()
    };
    let jobs = table.jobs.len() + rows.iter().filter(is_new_job).count();

    let scaling_of = |row: Option<&Row>| specs.get(&row?.spec)?.later.scaling.as_ref();
    let is_new_scale = |(instance, _, row): &(&Instance, _, _)| {
        instance.ordinal == 0
            && scaling_of(*row).is_some()
            && table.scale(&instance.service).is_none()
    };
    let scales = table.scales.len() + usize::from(rows.iter().any(is_new_scale));

    let added = rows.iter().filter(|(_, base_revision, _)| base_revision.is_none()).count();
    if table.rows.len() + added > ROWS_MAX || jobs > JOBS_MAX || scales > SCALES_MAX {
        return Err(Verdict::Full);
    }

    for (instance, _, row) in rows {
        let before = job_of(table.row(instance));
        let is_other_order = table.row(instance).map(|old| old.spec) != row.map(|new| new.spec);
        put_row(table, instance, row.cloned());

        // The job and scaling records stay unchanged if the master lacks the order of their row.
        if instance.ordinal == 0 && row.is_none_or(|row| specs.get(&row.spec).is_some()) {
            let could_read = table.job(&instance.service).is_none_or(|job| job.reads_any());
            table.follow_job(&instance.service, before, job_of(row));
            if is_other_order {
                table.follow_scaling(&instance.service, scaling_of(row));
            } else if !could_read
                && let Some(job) = table.job_after(&instance.service, None, &JobStep::Revoke)
            {
                // Only another order gives a revoked right back.
                table.put_job(job);
            }
        }
        table.follow_retirement(&instance.service);
    }
    Ok(())
}

/// Replaces, adds or removes the row of an instance, and gives it its next revision.
fn put_row(table: &mut Table, instance: &Instance, row: Option<Row>) {
    match (table.place_of(instance), row) {
        (Ok(at), Some(row)) => {
            // An epoch that returns to the table skips the revisions that its active may know.
            let known = &table.rows[at];
            let least = if row.epoch > known.epoch { row.revision } else { 0 };
            let revision = least.max(known.revision + 1);

            if row.epoch > known.next_epoch(row.generation) {
                // The first epoch of a new service follows from this number, and must exceed all earlier ones.
                let used = row.epoch.0.saturating_sub(row.generation.first_epoch().0);
                table.version.number = table.version.number.max(used);
            }
            table.rows[at] = Row { revision, ..row };
        }
        (Ok(at), None) => {
            table.rows.remove(at);
            table.forget_weight(instance);
        }
        (Err(at), Some(row)) => table.rows.insert(at, Row { revision: 1, ..row }),
        (Err(_), None) => {}
    }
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
