//! An instance that no other board may take extends its own lease (rule `sole-board-runs-on`).
//!
//! Only a claim of the active makes its standby ready. So the active need not hear of a new standby in time. It
//! only has to delay that claim until it cannot use its own lease any more. For the same reason, a standby that is not
//! ready does not count, if the journal shows that no such claim was made.

use core::time::Duration;

use super::Assignment;
use crate::base::machine::Time;
use crate::interface::journal::Record;
use crate::parts::call_context::CallContext;
use crate::parts::ops::Purpose;
use crate::service::spec::ServiceSpec;
use crate::state::table::Row;
use crate::wire::WIRE_RUNS_ALONE;
use crate::wire::failover::Claimed;

/// After its start, a board waits so long for the mesh. An operator may have recovered the service elsewhere.
const MESH_TIMEOUT: Duration = Duration::from_secs(10);

/// What may remain of a row under which the instance may run alone.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::parts::failover) struct Sole {
    /// How many rows are being written.
    unsynced_rows: u32,
    /// Whether a power cut may bring such a row back, although it is outdated.
    may_return: bool,
    /// Whether that row has another order. A new version without data would let the master replace this board.
    pub(super) has_other_order: bool,
    /// Whether an earlier process may have claimed the standby of this row as ready, without a record of that.
    pub(super) may_lack_claim: bool,
    /// The shim may have a lease until this time that nobody has granted.
    pub(super) ungranted_until: Time,
}

impl Sole {
    pub(super) fn on_row(&mut self, was_sole: bool, is_new_order: bool) {
        self.unsynced_rows += 1;
        self.may_return |= was_sole;
        self.has_other_order |= self.may_return && is_new_order;
    }

    pub(super) fn on_row_durable(&mut self) {
        self.unsynced_rows = self.unsynced_rows.saturating_sub(1);
        self.may_return &= self.unsynced_rows > 0;
        self.has_other_order &= self.may_return;
    }
}

impl Assignment {
    /// Whether no other board may take the instance, by this row or by a claim about it.
    fn is_sole(&self, has_log: bool) -> bool {
        let switches = self.is_switching() || self.is_recording_switch(self.row.revision);
        // Only with the log does the journal have each claim that makes a standby ready.
        let has_each_claim = has_log && !self.sole.may_lack_claim;
        let is_unready = has_each_claim && !self.standby_may_take() && !switches;
        self.row.standby.is_none() || is_unready
    }

    /// Persists that no claim about a new row has been made, so that this board may run it alone after a restart.
    pub(super) fn persist_no_claim(
        &mut self,
        ctx: &mut CallContext<'_>,
        known: Option<&Row>,
        row: &Row,
    ) {
        // A recovered table repeats the revision in a new generation, and a claim about that revision stays valid.
        if known.is_some_and(|known| (known.epoch, known.revision) == (row.epoch, row.revision)) {
            return;
        }

        self.sole.may_lack_claim = false;
        if row.standby.is_some() && may_allow_running_alone(ctx, row) {
            ctx.persist(Record::without_claim(row), Purpose::Memory);
            self.log.vouch_durable = None;
        }
    }

    /// Whether a claim may make the standby ready. The order says whether the journal must have such a claim.
    pub(in crate::parts::failover) fn knows_order(&self, ctx: &CallContext<'_>) -> bool {
        self.row.ready || self.log.is_used || ctx.specs.get(&self.row.spec).is_some()
    }

    /// Whether the instance needs no grant. `started_at` is the start of this process.
    pub(super) fn may_run_alone(&self, ctx: &CallContext<'_>, started_at: Time) -> bool {
        let stays_here = |spec| self.lease.has_data() || is_pinned(spec);
        let has_run = self.has_shim() || self.lease.until() > started_at;
        // A standby that is up is about to become ready, which an own lease would delay.
        let is_alone = self.row.fill.is_none()
            && self.row.standby.is_none_or(|standby| !ctx.members.is_up(&standby));
        is_alone
            && self.is_sole(has_log(ctx, &self.row) == Some(true))
            && self.should_run()
            && !self.is_unused()
            && (has_run || ctx.now.since(started_at) >= MESH_TIMEOUT)
            && ctx.specs.get(&self.row.spec).is_some_and(stays_here)
            && ctx.members.below(WIRE_RUNS_ALONE).next().is_none()
    }

    /// Whether this claim could let another board start while this one may still run alone.
    pub(in crate::parts::failover) fn must_delay(&self, claim: Claimed, now: Time) -> bool {
        let is_ungranted = self.sole.ungranted_until > now.max(self.lease.granted_until());
        let is_harmless =
            matches!(claim, Claimed::Unready | Claimed::NeedStandby | Claimed::AbortFill);
        self.sole.may_return && !is_harmless
            || is_ungranted && matches!(claim, Claimed::Ready | Claimed::Filled)
    }
}

/// Whether a process that finds this row in its journal might run alone.
pub(in crate::parts::failover) fn may_allow_running_alone(
    ctx: &CallContext<'_>,
    row: &Row,
) -> bool {
    row.standby.is_none() || !row.ready && has_log(ctx, row) != Some(false)
}

/// None: this board lacks the order.
fn has_log(ctx: &CallContext<'_>, row: &Row) -> Option<bool> {
    ctx.specs.get(&row.spec).map(|spec| spec.fsync().is_some())
}

/// Whether the service runs without grants because only one board can meet its constraints.
pub(in crate::parts::failover) fn is_pinned(spec: &ServiceSpec) -> bool {
    spec.may_run_alone() && spec.later.placement.names_board()
}

/// As master: whether the end of all promises proves nothing. The active may know only an earlier row.
pub(in crate::parts::failover) fn may_be_alone(ctx: &CallContext<'_>, row: &Row) -> bool {
    !row.ready
        && ctx.specs.get(&row.spec).is_none_or(ServiceSpec::may_run_alone)
        && ctx.speaks(&row.active, WIRE_RUNS_ALONE)
        && !ctx.members.has_left(&row.active)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::id::NodeId;
    use crate::base::promises::Preset;
    use crate::interface::journal::Durable;
    use crate::parts::call_context::samples::{TestBoard, at, board};
    use crate::parts::failover::Failover;
    use crate::state::table::samples::row;

    #[test]
    fn a_standby_does_not_count_only_if_no_claim_can_make_it_ready() {
        let [me, other]: [NodeId; 2] = [1, 2].map(|it| board(it, |_| ()).id());
        let unready = || Assignment::new(Row { ready: false, ..row("kv", me, Some(other)) }, at(0));
        let is_sole = |change: fn(&mut Assignment)| {
            let mut it = unready();
            change(&mut it);
            it.is_sole(true)
        };

        assert!(unready().is_sole(true) && !unready().is_sole(false));
        assert!(!is_sole(|it| it.row.ready = true));
        assert!(!is_sole(|it| it.log.vouched = Some(it.row.revision)));
        assert!(!is_sole(|it| it.switching = Some(it.row.revision)));
    }

    #[test]
    fn a_row_from_the_journal_of_an_older_release_may_have_a_ready_standby() {
        let mut here = TestBoard::new();
        let unready = Row { ready: false, ..row("kv", here.add_self(), Some(here.peer(1))) };
        let mut journal = Durable::default();
        let mut is_sole_after = |record| {
            journal.apply(record);
            let mut failover = Failover::new(Preset::LAN, 0, at(0));
            failover.reload(&mut here.ctx(0), journal.assigned[&unready.instance()].clone());
            failover.assignments[&unready.instance()].is_sole(true)
        };

        assert!(!is_sole_after(Record::Assigned(Box::new(unready.clone()))));
        assert!(is_sole_after(Record::without_claim(&unready)));
        let (instance, revision) = (unready.instance(), unready.revision);
        assert!(!is_sole_after(Record::Vouched { instance, revision }));
    }

    #[test]
    fn a_first_standby_gets_ready_only_when_the_active_cannot_run_alone_any_more() {
        let [me, other]: [NodeId; 2] = [1, 2].map(|it| board(it, |_| ()).id());
        let mut it = Assignment::new(row("kv", me, Some(other)), at(0));
        it.sole.ungranted_until = at(5000);
        assert_eq!([4999, 5000].map(|now| it.must_delay(Claimed::Ready, at(now))), [true, false]);

        it.sole.on_row(false, false);
        it.sole.on_row(true, false);
        for is_delayed in [true, false] {
            it.record_assigned_durable(it.row.epoch);
            assert_eq!(it.must_delay(Claimed::Ready, at(9000)), is_delayed);
        }
    }
}
