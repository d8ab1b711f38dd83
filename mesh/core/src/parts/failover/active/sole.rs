//! An instance that no other board may take extends its own lease (rule `sole-board-runs-on`).
//!
//! Only a claim of the active makes its standby ready. So the active need not hear of a new standby in time. It
//! only has to delay that claim until it cannot use its own lease any more.

use core::time::Duration;

use super::Assignment;
use crate::base::machine::Time;
use crate::parts::call_context::CallContext;
use crate::service::spec::ServiceSpec;
use crate::state::table::Row;
use crate::wire::WIRE_RUNS_ALONE;
use crate::wire::failover::Claimed;

/// After its start, a board waits so long for the mesh. An operator may have recovered the service elsewhere.
const MESH_TIMEOUT: Duration = Duration::from_secs(10);

/// What may remain of a row without a standby.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::parts::failover) struct Sole {
    /// How many rows are being written.
    unsynced_rows: u32,
    /// Whether a power cut may bring an outdated row without a standby back.
    may_return: bool,
    /// Whether that row has another order. A new version without data would let the master replace this board.
    pub(super) has_other_order: bool,
    /// The shim may have a lease until this time that nobody has granted.
    pub(super) ungranted_until: Time,
}

impl Sole {
    pub(super) fn on_row(&mut self, before: Option<&Row>, is_new_order: bool) {
        self.unsynced_rows += 1;
        self.may_return |= before.is_some_and(|row| row.standby.is_none());
        self.has_other_order |= self.may_return && is_new_order;
    }

    pub(super) fn on_row_durable(&mut self) {
        self.unsynced_rows = self.unsynced_rows.saturating_sub(1);
        self.may_return &= self.unsynced_rows > 0;
        self.has_other_order &= self.may_return;
    }
}

impl Assignment {
    /// Whether the instance needs no grant. `started_at` is the start of this process.
    pub(super) fn may_run_alone(&self, ctx: &CallContext<'_>, started_at: Time) -> bool {
        let stays_here = |spec| self.lease.has_data() || is_pinned(spec);
        let has_run = self.has_shim() || self.lease.until() > started_at;
        self.row.targets().next().is_none()
            && self.should_run()
            && !self.is_unused()
            && (has_run || ctx.now.since(started_at) >= MESH_TIMEOUT)
            && ctx.specs.get(&self.row.spec).is_some_and(stays_here)
            && ctx.members.below(WIRE_RUNS_ALONE).next().is_none()
    }

    /// Whether this claim could let another board start while this one may still run alone.
    pub(in crate::parts::failover) fn must_delay(&self, claim: Claimed, now: Time) -> bool {
        let is_ungranted = self.sole.ungranted_until > now.max(self.lease.granted_until());
        self.sole.may_return || is_ungranted && matches!(claim, Claimed::Ready | Claimed::Filled)
    }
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
    use crate::parts::call_context::samples::{at, board};
    use crate::state::table::samples::row;

    #[test]
    fn a_first_standby_gets_ready_only_when_the_active_cannot_run_alone_any_more() {
        let [me, other]: [NodeId; 2] = [1, 2].map(|it| board(it, |_| ()).id());
        let mut it = Assignment::new(row("kv", me, Some(other)), at(0));
        it.sole.ungranted_until = at(5000);
        assert_eq!([4999, 5000].map(|now| it.must_delay(Claimed::Ready, at(now))), [true, false]);

        it.sole.on_row(None, false);
        it.sole.on_row(Some(&row("kv", me, None)), false);
        for is_delayed in [true, false] {
            it.record_assigned_durable(it.row.epoch);
            assert_eq!(it.must_delay(Claimed::Ready, at(9000)), is_delayed);
        }
    }
}
