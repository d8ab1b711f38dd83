//! The steps before a trial on the active's own board: the last state of the old version becomes the base of the row
//! (rule `saved-before-trial`).
//!
//! ```text
//! new order ─▶ due ─▶ the old version ends ─▶ saving ─┬─▶ saved ─▶ Begins ─▶ the trial
//!                                                     └─▶ withdrawn ─▶ Revert ─▶ old order, same folder
//! ```
//!
//! The epoch and the folder stay, so an update that succeeds restores nothing.

use super::{Assignment, NO_EPOCH, Trial};
use crate::interface::io::Effect;
use crate::parts::call_context::CallContext;
use crate::parts::failover::{Failover, Notice};
use crate::parts::ops::Purpose;
use crate::service::order::{Instance, SignedOrder};
use crate::state::open_trials::has_trial_in_place;
use crate::state::specs::SpecHash;
use crate::state::table::CheckpointId;
use crate::wire::WIRE_TRIES_IN_PLACE;
use crate::wire::failover::Claimed;

/// Why an update was withdrawn.
pub(super) const NOT_SAVED: &str = "it was not started, because the data could not be saved first. Check the disk space and the log of the board, or update without a trial: `run --update restart`";

impl Assignment {
    /// Decides whether a new order gets a trial, once this board has that order.
    pub(in crate::parts::failover) fn plan_trial(&mut self, ctx: &mut CallContext<'_>) {
        let (&Trial::Due(old), Some(_)) = (&self.trial, ctx.specs.get(&self.row.spec)) else {
            return;
        };
        if has_trial_in_place(&self.row, &old, ctx.specs) {
            ctx.persist(self.trial_record(NO_EPOCH, old), Purpose::Memory);
        } else {
            self.trial = Trial::None;
        }
    }

    /// The folder may change before the trial begins, so it is saved again. Returns whether a capture must be cancelled.
    pub(in crate::parts::failover) fn save_again(&mut self) -> bool {
        let was_saving = matches!(self.trial, Trial::Saving(_));
        if let Trial::Saving(old) | Trial::Saved(old, _) = self.trial
            && !self.is_unused()
        {
            self.trial = Trial::Due(old);
        }
        was_saving
    }

    /// Whether a trial shares its epoch with the old version. No standby becomes ready then: it would continue with the
    /// new version, and could not roll it back.
    pub(in crate::parts::failover) fn is_tried_in_place(&self) -> bool {
        self.trial.is_pending() && self.row.base.epoch == self.row.epoch
    }

    /// The change of the row for which the start waits.
    pub(in crate::parts::failover) fn claim_before_trial(
        &self,
        ctx: &CallContext<'_>,
    ) -> Option<Claimed> {
        match self.trial {
            Trial::Saved(_, base) if self.row.base < base => Some(Claimed::Begins(base)),
            // An older board may have joined since the order. As master, it would return to an outdated base.
            Trial::Withdrawn(old) if ctx.members.below(WIRE_TRIES_IN_PLACE).next().is_none() => {
                Some(Claimed::Revert(old))
            }
            _ => self.passed_order(ctx).map(Claimed::Revert),
        }
    }
}

impl Failover {
    /// Captures the state that the old version has left, if a trial is due.
    pub(super) fn save_old_state(&mut self, ctx: &mut CallContext<'_>, instance: &Instance) {
        let Some(it) = self.assignments.get_mut(instance) else { return };
        it.plan_trial(ctx);
        let Trial::Due(old) = it.trial else { return };
        let has_state = ctx.specs.get(&it.row.spec).is_none_or(|spec| spec.state.is_some());
        if has_state && !it.is_unused() {
            it.trial = Trial::Saving(old);
            self.notify_copies(instance);
            self.notices.push(Notice::Close(instance.clone(), true));
        } else if !has_state
            || !it.row.is_taken_over() && it.belongs_to_epoch(ctx.holdings, it.row.base)
        {
            it.trial = Trial::Saved(old, it.row.base);
        } else {
            // The old version has not run here, and the base may lack some of its writes.
            it.skip_trial(ctx);
        }
    }

    /// The last capture of an instance has ended with this state, or has failed.
    pub(in crate::parts::failover) fn on_old_state(
        &mut self,
        ctx: &mut CallContext<'_>,
        instance: &Instance,
        state: Option<CheckpointId>,
    ) {
        let Some(it) = self.assignments.get_mut(instance) else { return };
        let Trial::Saving(old) = it.trial else { return };
        it.trial = state.map_or(Trial::Withdrawn(old), |state| Trial::Saved(old, state));
        it.claim_at = ctx.now;
        self.notices.push(Notice::Close(instance.clone(), false));
        ctx.out.push(Effect::Thaw { instance: instance.clone() });
    }
}

/// Whether an order asks for a trial in place.
pub(super) fn is_in_place(ctx: &CallContext<'_>, order: &SpecHash) -> bool {
    ctx.specs.order(order).is_some_and(SignedOrder::has_trial_in_place)
}
