//! An update by a planned move (`update = "move"`): the standby starts the new specification from the last state. If the new
//! one ends before it has passed its health check, the old one continues from that state.
//!
//! ```text
//! Run ─▶ handover ─▶ epoch + 1, new order ─▶ on trial ─┬─▶ serves: the update is done
//!                                                      └─▶ ends ─▶ Revert ─▶ epoch + 2, old order, same base
//! ```
//!
//! A rollback discards the writes of the new version. That is safe only if no client was routed to the new version, and
//! only the agent process that has started it knows this. So an open trial is not in the journal: after a crash, the
//! new specification stays. A failed trial is in the journal before it is reported to the master (rule
//! `durable-before-sent`).

use super::assignment::Assignment;
use crate::base::bounded::Text;
use crate::base::id::Epoch;
use crate::interface::journal::{FailedTrial, Record};
use crate::parts::call_context::CallContext;
use crate::parts::failover::Failover;
use crate::parts::ops::{DurablePromise, Purpose};
use crate::service::exit::Exit;
use crate::service::order::{Instance, Order, Update};
use crate::service::spec::Commit;
use crate::state::change::ChangeOf;
use crate::state::order_id::order_id;
use crate::state::specs::SpecHash;
use crate::state::table::Row;

/// The trial of a new specification on this board.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(in crate::parts::failover) enum Trial {
    #[default]
    None,
    /// The new specification has not served yet. The hash names the order that it replaces.
    Open(SpecHash),
    /// Nothing starts until the master has rolled the trial back.
    Failed { trial: FailedTrial, exit: Exit, is_durable: bool },
    /// The old specification runs, because the new specification has ended with this exit.
    Reverted(Exit),
}

impl Trial {
    /// The trial that an earlier process has written to the journal.
    pub(in crate::parts::failover) fn reload(failed: Option<FailedTrial>, row: &Row) -> Self {
        let exit = Exit::Error { why: "it did not pass its trial".to_owned() };
        let failed = failed.filter(|trial| trial.epoch == row.epoch);
        failed.map_or(Self::None, |trial| Self::Failed { trial, exit, is_durable: true })
    }

    /// The trial under a placement table row with another epoch. `standby_spec` is the order for which this board was
    /// the standby.
    pub(in crate::parts::failover) fn next(
        self,
        row: &Row,
        standby_spec: Option<SpecHash>,
    ) -> Self {
        match (self, standby_spec) {
            (Self::Failed { trial, exit, .. }, _) if trial.old == row.spec => Self::Reverted(exit),
            (_, Some(old)) if row.released && old != row.spec => Self::Open(old),
            _ => Self::None,
        }
    }

    /// Whether the writes of this epoch may still be dropped.
    pub(super) fn is_pending(&self) -> bool {
        matches!(self, Self::Open(_) | Self::Failed { .. })
    }

    /// The order that shall continue from the state at which the trial began: the old one, unless an operator has given a newer one.
    pub(in crate::parts::failover) fn goes_back_to(&self, row: &Row) -> Option<SpecHash> {
        let Self::Failed { trial, is_durable: true, .. } = self else { return None };
        Some(if row.spec == trial.tried { trial.old } else { row.spec })
    }

    /// The status of the trial, as it is announced to all members.
    pub(in crate::parts::failover) fn reported(&self) -> Option<Update> {
        match self {
            Self::None => None,
            Self::Open(_) | Self::Failed { .. } => Some(Update::OnTrial),
            Self::Reverted(exit) => Some(Update::Reverted(Text::capped(&exit.to_string()))),
        }
    }
}

impl Assignment {
    /// The new specification stays, whatever happens to it from now on. Returns whether it was on trial.
    pub(super) fn end_trial(&mut self) -> bool {
        let is_open = matches!(self.trial, Trial::Open(_));
        if is_open {
            self.trial = Trial::None;
        }
        is_open
    }

    /// The writes of the new specification are dropped, if it is on trial.
    pub(super) fn fail_trial(&mut self, ctx: &mut CallContext<'_>, exit: &Exit) {
        let Trial::Open(old) = self.trial else { return };
        let (instance, epoch) = (self.row.instance(), self.row.epoch);
        let trial = FailedTrial { epoch, tried: self.row.spec, old };
        self.trial = Trial::Failed { trial, exit: exit.clone(), is_durable: false };
        let promise = DurablePromise::TrialFailed(instance.clone(), epoch);
        ctx.persist(Record::TrialFailed(instance, trial), Purpose::Promise(promise));
    }

    /// An operator gives another order. The trial fails, so that the new order finds no half-finished migration in the
    /// state.
    pub(super) fn replace_trial(&mut self, ctx: &mut CallContext<'_>) {
        match self.trial {
            Trial::Reverted(_) => self.trial = Trial::None,
            _ => self.fail_trial(ctx, &Exit::Stopped),
        }
    }

    pub(super) fn record_failed_trial_is_durable(&mut self, epoch: Epoch) {
        if let Trial::Failed { trial, is_durable, .. } = &mut self.trial {
            *is_durable |= trial.epoch == epoch;
        }
    }
}

impl Failover {
    /// Whether the start of this instance is a trial.
    pub(crate) fn is_on_trial(&self, instance: &Instance) -> bool {
        self.assignments.get(instance).is_some_and(|it| matches!(it.trial, Trial::Open(_)))
    }

    /// Whether the present epoch of this instance follows a trial that has failed.
    pub(crate) fn is_reverted(&self, instance: &Instance) -> bool {
        self.assignments.get(instance).is_some_and(|it| matches!(it.trial, Trial::Reverted(_)))
    }

    /// Whether an order that no row names may be needed again.
    pub(crate) fn may_revert(&self) -> bool {
        self.assignments.values().any(|it| it.trial.is_pending())
    }

    /// An acknowledged write is never dropped, so a commit ends the trial.
    pub(crate) fn before_commit(&mut self, ctx: &CallContext<'_>, instance: &Instance) {
        let Some(assignment) = self.assignments.get_mut(instance) else { return };
        let spec = ctx.specs.get(&assignment.row.spec);
        if spec.is_some_and(|it| it.replicate.commit == Commit::Standby) && assignment.end_trial() {
            self.notify_copies(instance);
        }
    }
}

/// As master: whether the change for an order to run is made by a planned move. A service that does not run, or has no standby,
/// is changed on its own board.
pub(in crate::parts::failover) fn needs_move(
    ctx: &CallContext<'_>,
    order: &Order,
    change: &ChangeOf,
) -> bool {
    let (ChangeOf::Row { instance, row: Some(new), .. }, Some(newest)) =
        (change, ctx.directory.newest())
    else {
        return false;
    };
    let Some(old) = newest.table.row(instance) else { return false };
    let runs = !old.retiring && ctx.directory.serving(instance).is_some_and(|it| it.runs);
    let is_new = old.spec != new.spec && !newest.table.orders.contains(&order_id(order));
    is_new && runs && old.standby.is_some() && is_by_move(ctx, &new.spec)
}

/// As master: the row with which the order `old` continues from the state at which the trial began.
pub(in crate::parts::failover) fn revert(
    ctx: &CallContext<'_>,
    row: &Row,
    next: Row,
    old: SpecHash,
) -> Option<Row> {
    let spec = ctx.specs.get(&old).filter(|spec| spec.name == row.service)?;
    let ready = row.ready && spec.state.is_none();
    // Without a previous epoch, no state of the trial counts for the start.
    let reverted = Row { spec: old, previous: Epoch(0), ready, lost: false, ..next };
    (row.released && (old == row.spec || is_by_move(ctx, &row.spec))).then_some(reverted)
}

fn is_by_move(ctx: &CallContext<'_>, order: &SpecHash) -> bool {
    ctx.specs.get(order).is_some_and(|spec| spec.later.update_by_move)
}
