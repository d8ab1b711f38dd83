//! The copies of a stopped instance.
//!
//! Nothing writes to its folder, so one capture has all its data. A new standby counts once it holds that last copy.
//! The claims are those of a running instance.

use core::time::Duration;

use super::Assignment;
use crate::base::bounded::List;
use crate::base::id::NodeId;
use crate::base::machine::Time;
use crate::parts::call_context::CallContext;
use crate::parts::failover::{Failover, Notice, want_spec};
use crate::service::order::Instance;

/// The delay before a failed capture is repeated. It doubles with each failure.
const RETRY_MIN: Duration = Duration::from_secs(1);
/// The longest delay is about an hour, because each attempt may read the whole folder.
const BACKOFF_EXPONENT_MAX: u32 = 12;
/// After this many failures in a row, all members are told.
const REPORT_AFTER_FAILURES: u32 = 2;

/// The capture that follows the end of a stopped instance.
#[derive(Debug, Default)]
pub(super) struct LastCopy {
    stage: Stage,
    failures: u32,
    retry_at: Time,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum Stage {
    #[default]
    Missing,
    Capturing,
    Captured,
}

impl LastCopy {
    pub(super) fn keeps_failing(&self) -> bool {
        self.failures >= REPORT_AFTER_FAILURES
    }
}

impl Assignment {
    /// Whether an operator has stopped the instance, it has ended, and its next start continues with the data here.
    pub(in crate::parts::failover) fn is_stopped(&self) -> bool {
        let is_kept = !self.lost && !self.trial.is_pending() && !self.is_released();
        self.row.retiring && !self.row.removing && !self.has_shim() && is_kept
    }

    /// Whether `node` has all data of the stopped instance.
    pub(super) fn holds_last_copy(&self, ctx: &CallContext<'_>, node: NodeId) -> bool {
        let instance = self.row.instance();
        let mut own = ctx.holdings.own(&instance);
        let newest = own.rfind(|id| self.belongs_to_epoch(ctx.holdings, *id));
        let is_complete = self.is_unused() || self.last_copy.stage == Stage::Captured;
        self.is_stopped()
            && is_complete
            && newest.is_some()
            && ctx.holdings.confirmed(&instance, &node) >= newest
    }

    /// Forgets the last copy of an instance that is to run again.
    pub(super) fn forget_last_copy(&mut self) {
        if !self.row.retiring {
            self.last_copy = LastCopy::default();
        }
    }
}

impl Failover {
    /// Sends the standby the data that a stopped instance has written at its end. This board may be gone before the
    /// next start.
    pub(in crate::parts::failover) fn copy_what_was_saved(&mut self, instance: &Instance) {
        let Some(it) = self.assignments.get_mut(instance) else { return };
        let is_stopped = (it.row.retiring || self.is_closed) && !it.row.removing && !it.has_shim();
        let is_kept = !it.is_unused() && !it.trial.is_pending() && !it.is_released();
        if is_stopped && is_kept && it.handover.is_none() && it.row.standby.is_some() {
            it.last_copy.stage = Stage::Capturing;
            self.notices.push(Notice::Close(instance.clone(), true));
        }
    }

    /// Makes the last copy again if it has failed, or if a board waits for it after a restart of this one.
    pub(in crate::parts::failover) fn advance_last_copy(
        &mut self,
        ctx: &mut CallContext<'_>,
        instance: &Instance,
    ) {
        let Some(it) = self.assignments.get(instance).filter(|it| it.is_stopped()) else { return };
        let (row, copy) = (&it.row, &it.last_copy);
        let has_failed = copy.failures > 0 || ctx.protection().copy_fault(row).is_some();
        let is_wanted = row.standby.is_some() && (!row.ready || row.fill.is_some() || has_failed);
        // Until `old_lease_until`, the shim of an earlier process may still run.
        let is_due = ctx.now >= copy.retry_at.max(it.switch.old_lease_until);
        if copy.stage != Stage::Missing || !is_wanted || !is_due {
            return;
        }
        if ctx.specs.get(&row.spec).is_none() {
            return want_spec(ctx, row);
        }
        self.notify_copies(instance);
        self.copy_what_was_saved(instance);
    }

    /// A last capture has ended.
    pub(super) fn on_last_copy(
        &mut self,
        ctx: &mut CallContext<'_>,
        instance: &Instance,
        is_captured: bool,
    ) {
        let Some(it) = self.assignments.get_mut(instance).filter(|it| it.row.retiring) else {
            return;
        };
        // After a reboot, a service with `keep = "memory"` continues from its newest state, so its folder is not captured.
        let needs_no_capture = ctx.specs.get(&it.row.spec).is_some_and(|spec| {
            let keeps_memory = spec.containers().is_some_and(|all| all.memory);
            spec.state.is_none() || keeps_memory && it.data.resumed && it.last_copy.failures > 0
        });
        let LastCopy { failures, .. } = it.last_copy;
        it.last_copy = match is_captured || needs_no_capture {
            true => LastCopy { stage: Stage::Captured, ..LastCopy::default() },
            false => LastCopy {
                stage: Stage::Missing,
                failures: failures.saturating_add(1),
                retry_at: ctx.now + RETRY_MIN * (1 << failures.min(BACKOFF_EXPONENT_MAX)),
            },
        };
        if it.last_copy.keeps_failing() != ctx.protection().copy_fault(&it.row).is_some() {
            self.announce_serving(ctx, instance, &List::new());
        }
    }
}
