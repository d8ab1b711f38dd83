//! The steps that change a count. They make the same placement table rows as `hedgerow scale`.

use core::time::Duration;
use std::collections::BTreeSet;

use super::{Step, Subject, WANTED_FOR, decided, plain, refused};
use crate::base::bounded::List;
use crate::base::id::NodeId;
use crate::interface::reason::CommandError;
use crate::parts::call_context::CallContext;
use crate::parts::failover::master::run_decisions::{Basis, check_scale, decide_start, first_row};
use crate::parts::failover::master::search::Search;
use crate::parts::failover::master::standby_choice::placer;
use crate::parts::failover::{AuthoritySnapshot, Failover};
use crate::policy::growth;
use crate::policy::placement::NoCapacity;
use crate::service::order::Instance;
use crate::state::change::{ChangeOf, RowChange};
use crate::state::scales::{Retirement, ScaleAction, ScaleRecord};
use crate::state::table::Row;
use crate::trust::record::Name;

/// The minimum time from a change of the count to the removal of an instance.
const SHRINK_PAUSE: Duration = Duration::from_secs(10);

impl Failover {
    /// Adds as many of the wanted instances as fit. None: nothing changes.
    pub(super) fn grow(
        &mut self,
        ctx: &mut CallContext<'_>,
        snapshot: &AuthoritySnapshot,
        subject: &Subject,
        (count, avoid): (u16, &[NodeId]),
        why: &str,
    ) -> Result<Option<Step>, CommandError> {
        let (record, from) = (&subject.record, subject.count());
        if record.retirement.is_some() {
            return Ok(Some(self.keep_shard(ctx, subject, why)));
        }
        let pending = self.pending(snapshot);
        check_scale(ctx, &pending, &record.service, count)?;
        let without = snapshot.suspected.iter().chain(avoid).copied().collect();
        let table = &ctx.directory.newest().ok_or(CommandError::NoMaster)?.table;
        let first = &subject.live[0];
        let blank = first_row(first.instance(), ctx.me.id(), first.spec, table.version);
        let waiting =
            self.wake_to_grow(ctx, snapshot, (&blank, &subject.spec, from..count), &without);
        let scale_history = self.scale_history(ctx, &record.service);
        if ctx.now >= scale_history.wanted_until {
            scale_history.search = Search::default();
        }
        scale_history.wanted_until = ctx.now + WANTED_FOR;
        scale_history.search.needs(usize::from(count - from));
        let mut basis = Basis { pending, suspected: &without, search: &mut scale_history.search };
        let (mut rows, mut to, mut shortage) = (vec![subject.first_unchanged()], from, None);
        while to < count {
            if waiting == Some(to) {
                shortage = Some(plain("a sleeping board is being woken"));
                break;
            }
            match next_row(ctx, &mut basis, subject, to) {
                Ok(Some(change)) => {
                    basis.pending.extend(change.row.clone());
                    rows.push(change);
                    to += 1;
                }
                // All instances that fit are added in one step, so the search for boards must end first.
                Ok(None) => return Err(CommandError::Busy),
                Err(NoCapacity { reasons }) => {
                    shortage = Some(plain(&reasons));
                    break;
                }
            }
        }
        scale_history.search = Search::default();
        let next = ScaleRecord { wanted: if to < count { count } else { 0 }, ..record.next() };
        let Some(shortage) = shortage.filter(|_| to == from) else {
            scale_history.shrinks_at = scale_history.shrinks_at.max(ctx.now + SHRINK_PAUSE);
            return Ok(Some((decided(ctx, next, ScaleAction::Resizes(from, to), why), rows)));
        };
        let is_recorded = record.wanted == count
            && record
                .last
                .as_ref()
                .is_some_and(|last| !matches!(last.deed, ScaleAction::Resizes(..)));
        Ok((!is_recorded)
            .then(|| (decided(ctx, next, ScaleAction::Waits(count, shortage), why), Vec::new())))
    }

    /// Takes the last instance away. A shard first hands its data over.
    pub(super) fn shrink(
        &mut self,
        ctx: &CallContext<'_>,
        snapshot: &AuthoritySnapshot,
        subject: &Subject,
        why: &str,
    ) -> Result<Step, CommandError> {
        let (record, is_sharded) = (&subject.record, subject.spec.later.placement.is_sharded);
        if is_sharded && subject.scaling.retire.is_empty() {
            return Err(refused("a shard is removed only with `scale.retire`"));
        }
        let is_rolling = subject.live.iter().any(|row| row.spec != subject.live[0].spec);
        let is_suspected = subject.live.iter().any(|row| snapshot.suspected.contains(&row.active));
        let is_under_way =
            is_rolling || record.retirement.is_some() || self.repairs.moves(&record.service);
        if is_under_way || is_suspected || !subject.can_spare_last(ctx) {
            return Err(refused("not all of the other instances serve steadily"));
        }
        if ctx.now < self.scale_history(ctx, &record.service).shrinks_at {
            return Err(CommandError::Busy);
        }
        if !is_sharded {
            return Ok(self.remove_last(ctx, subject, why));
        }
        let next = record.next();
        let retirement = Retirement::of(&subject.live.iter().collect::<Vec<_>>(), next.revision);
        let next = ScaleRecord { retirement, wanted: 0, ..next };
        let action = ScaleAction::Retires(subject.last().ordinal);
        Ok((decided(ctx, next, action, why), vec![subject.first_unchanged()]))
    }

    /// Removes the last instance. Its active lets the clients finish (rule `clients-finish-first`), and archives any
    /// data.
    pub(super) fn remove_last(
        &mut self,
        ctx: &CallContext<'_>,
        subject: &Subject,
        why: &str,
    ) -> Step {
        let (last, record) = (subject.last(), &subject.record);
        self.scale_history(ctx, &record.service).shrinks_at = ctx.now + SHRINK_PAUSE;
        let removed = Row { retiring: true, removing: true, ..last.clone() };
        let next =
            ScaleRecord { wanted: 0, weights: List::new(), retirement: None, ..record.next() };
        let next = decided(ctx, next, ScaleAction::Resizes(subject.count(), last.ordinal), why);
        (next, vec![subject.first_unchanged(), RowChange::of(last, Some(removed))])
    }
}

/// The row of one more instance. None: a board has not been reached yet.
fn next_row(
    ctx: &mut CallContext<'_>,
    basis: &mut Basis<'_>,
    subject: &Subject,
    ordinal: u16,
) -> Result<Option<RowChange>, NoCapacity> {
    let instance = Instance { service: subject.record.service.clone(), ordinal };
    let unknown = || NoCapacity { reasons: "no table is known".to_owned() };
    let table = &ctx.directory.newest().ok_or_else(unknown)?.table;
    let (order, Basis { pending, suspected, search }) = (subject.live[0].spec, basis);
    if let Some(row) = table.row(&instance) {
        // The row exists. Either an operator has stopped the instance, which still has its data, or the instance still
        // finishes its clients.
        let basis = Basis { pending: pending.clone(), suspected, search };
        let started = decide_start(ctx, basis, &Name::capped(&instance.to_string()));
        let is_started = |change: ChangeOf| !change.rows().is_empty();
        return match started.map(is_started) {
            Ok(true) => {
                Ok(Some(RowChange::of(row, Some(Row { retiring: false, ..row.with_order(order) }))))
            }
            _ if row.removing => Ok(None),
            _ => Err(NoCapacity { reasons: format!("the stopped `{instance}` cannot start") }),
        };
    }
    let blank = first_row(instance, ctx.me.id(), order, table.version);
    let place = |ctx: &CallContext<'_>, unreached_boards: &BTreeSet<NodeId>| {
        let mut placer = placer(ctx, pending).ok_or_else(unknown)?;
        placer.keep_spare_for(&subject.spec);
        growth::place(&placer, (&blank, &subject.spec), &(*suspected | unreached_boards))
    };
    let found = search
        .poll(ctx, |ctx, unreached_boards| place(ctx, unreached_boards).map(|row| row.active))?;
    found.map(|_| place(ctx, &search.unreached_boards(ctx)).map(RowChange::adding)).transpose()
}
