//! A service without data starts on any board when its own boards are dead (rule `master-confirms-dataless`).
//!
//! A master cannot tell a dead pair from a pair that is cut off and continues by itself. So the active of such a service uses the
//! grants of its standby only for [`CONFIRMED_FOR`] after the last grant of a master. A master that has granted nothing for that
//! time knows that the service runs nowhere.

use core::time::Duration;
use std::collections::BTreeMap;

use super::standby_choice::placer;
use crate::base::id::{Epoch, Term};
use crate::base::machine::Time;
use crate::base::promises::promised;
use crate::parts::call_context::CallContext;
use crate::parts::failover::active::sole::is_pinned;
use crate::parts::failover::{AuthoritySnapshot, Failover};
use crate::policy::placement::Spare;
use crate::service::order::Instance;
use crate::state::table::{CheckpointId, Row};
use crate::wire::WIRE_GRACEFUL;

/// How long a service without data runs without a master: long enough for an election with each preset.
pub(in crate::parts::failover) const CONFIRMED_FOR: Duration = Duration::from_secs(20);
/// The active asks the master again after this time.
pub(in crate::parts::failover) const CONFIRM_INTERVAL: Duration = Duration::from_secs(3);

/// As master: since when each row of the placement table has followed this rule under its present epoch and this
/// leadership. Every grant of an earlier master is older, and so is every grant between two boards of which one did not
/// know the rule.
#[derive(Debug, Default)]
pub(in crate::parts::failover) struct Watched(BTreeMap<Instance, ((Term, Epoch), Time)>);

impl Failover {
    /// As master: finds other boards for the services without data whose active cannot run them, or ends their removal.
    pub(super) fn replace_lost_pairs(
        &mut self,
        ctx: &CallContext<'_>,
        snapshot: &AuthoritySnapshot,
    ) {
        let (Some((term, _)), Some(newest)) = (snapshot.reign, ctx.directory.newest()) else {
            return;
        };
        let before = core::mem::take(&mut self.watched).0;
        // The active of a stopped service asks for no grants.
        let asks = |row: &&Row| (!row.retiring || row.removing) && depends_on_master(ctx, row);
        for row in newest.table.rows.iter().filter(asks) {
            let (instance, under) = (row.instance(), (term, row.epoch));
            let known = before.get(&instance).filter(|(known, _)| *known == under);
            let since = known.map_or(ctx.now, |(_, since)| *since);
            self.watched.0.insert(instance.clone(), (under, since));
            let granted = self.granted.get(&instance).map_or(since, |it| it.promise.until());
            let is_over = ctx.now >= since.max(granted) + promised(CONFIRMED_FOR);
            if !is_over || snapshot.changing.contains_key(&instance) {
                continue;
            }
            if row.removing {
                self.change(row, None);
            } else if let Some(placed) = self.place_again(ctx, snapshot, row) {
                self.change(row, Some(placed));
            }
        }
    }

    /// The row with which the service begins on other boards, as if it had never run.
    fn place_again(
        &self,
        ctx: &CallContext<'_>,
        snapshot: &AuthoritySnapshot,
        row: &Row,
    ) -> Option<Row> {
        let (spec, table) = (ctx.specs.get(&row.spec)?, &ctx.directory.newest()?.table);
        let (instance, mut silent) = (row.instance(), snapshot.suspected.clone());
        silent.insert(row.active);
        let mut placer = placer(ctx, &self.pending(snapshot))?;
        placer.remove(&instance);
        let choose = |spare| placer.active((&instance, spec), &silent, spare).ok();
        let placed = Row {
            epoch: row.next_epoch(table.version.generation),
            previous: Epoch::default(),
            base: CheckpointId::default(),
            active: choose(Spare::Kept).or_else(|| choose(Spare::Usable))?,
            standby: None,
            fill: None,
            able: None,
            released: false,
            lost: false,
            ..row.clone()
        };
        let standby =
            placer.standby((&placed, spec), &silent).ok().filter(|_| ctx.wants_standby(&placed));
        Some(Row { standby, ready: standby.is_some() && spec.state.is_none(), ..placed })
    }

    /// The runtime reports whether the containers of an instance have data. That depends on their images.
    pub(in crate::parts::failover) fn on_data(
        &mut self,
        ctx: &CallContext<'_>,
        instance: &Instance,
        has_data: bool,
    ) {
        let Some(assignment) = self.assignments.get_mut(instance) else { return };
        let order = assignment.workload.started_by;
        if has_data {
            assignment.lease.record_data(order);
        } else if ctx.specs.get(&order).is_some_and(|spec| spec.may_lack_data()) {
            assignment.data.without_data = Some(order);
            self.amend_serving(ctx, instance, |serving| serving.later.without_data = true);
        }
    }
}

/// Whether the service of this row has no data, and its active follows this rule.
fn depends_on_master(ctx: &CallContext<'_>, row: &Row) -> bool {
    let reported = ctx.directory.serving(&row.instance()).filter(|it| it.spec == row.spec);
    let has_no_state = ctx.specs.get(&row.spec).is_some_and(|spec| spec.state.is_none());
    // Until the active reports this version, it may run an earlier one that is pinned.
    let may_be_alone = |spec| is_pinned(spec) || spec.may_run_alone() && reported.is_none();
    let mut boards = [row.active].into_iter().chain(row.standby);
    (has_no_state || reported.is_some_and(|it| it.later.without_data))
        && (row.ready || !ctx.specs.get(&row.spec).is_some_and(may_be_alone))
        && boards.all(|board| ctx.speaks(&board, WIRE_GRACEFUL))
}
