//! The trial of a new version. If it ends or is stopped before it serves, the old version continues from its last state,
//! which is the base of the row.
//!
//! ```text
//! by a move: handover ─▶ epoch + 1 ─┐                       ┌─▶ passing ─▶ serves
//!                                   ├─▶ recording ─▶ open ──┤
//! in place:  see `in_place` ────────┘                       └─▶ failed ─▶ Revert ─▶ next epoch, old order, same base
//! ```
//!
//! The journal says that the trial has failed from before its start until it has passed. So a crash rolls the update
//! back, and the new version serves only when no crash can do that any more (rule `trial-drops-no-promise`).
//!
//! | [`FailedTrial`] in the journal | meaning |
//! |---|---|
//! | the epoch of the row | the new version may have written, and has not passed |
//! | epoch 0, two orders | a trial in place is due |
//! | epoch 0, the same order twice | no trial |

mod in_place;

use self::in_place::is_in_place;
use super::Run;
use super::assignment::Assignment;
use crate::base::bounded::{List, Text};
use crate::base::id::Epoch;
use crate::interface::journal::{FailedTrial, Record};
use crate::parts::call_context::CallContext;
use crate::parts::failover::Failover;
use crate::parts::ops::{DurablePromise, Purpose};
use crate::service::exit::Exit;
use crate::service::order::{Instance, Order, Update};
use crate::service::spec::{Commit, PORTS_MAX};
use crate::state::change::ChangeOf;
use crate::state::order_id::order_id;
use crate::state::specs::SpecHash;
use crate::state::table::{CheckpointId, Row};
use crate::trust::record::Name;

/// No row has this epoch, so earlier releases ignore a record with it.
const NO_EPOCH: Epoch = Epoch(0);

/// Why the old version continues in the epoch after an open trial.
const INTERRUPTED: &str = "its board failed or stopped before it had passed its trial";

type Ports = List<(Name, u16), PORTS_MAX>;

/// The trial of a new version on this board. A hash without a name is the order of the old version.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(in crate::parts::failover) enum Trial {
    #[default]
    None,
    /// The row has a new order, which may ask for a trial in place. The old version may still run.
    Due(SpecHash),
    /// The last state of the old version is being captured.
    Saving(SpecHash),
    /// The trial can begin when the row has this base.
    Saved(SpecHash, CheckpointId),
    /// The state could not be saved. Nothing starts until the row has another order.
    Withdrawn(SpecHash),
    /// The trial is being written to the journal.
    Recording(SpecHash),
    /// The new version may run, and has not served yet.
    Open(SpecHash),
    /// The success of the order `tried` is being written to the journal. Then the ports are announced.
    Passing { tried: SpecHash, ports: Option<Ports> },
    /// Nothing starts until the master has rolled the trial back.
    Failed { trial: FailedTrial, why: String, is_durable: bool },
    /// The old version runs, for this reason.
    Reverted(String),
}

impl Trial {
    /// The trial that an earlier process has written to the journal.
    pub(in crate::parts::failover) fn reload(recorded: Option<FailedTrial>, row: &Row) -> Self {
        match recorded {
            Some(trial) if trial.epoch == row.epoch => {
                let why = "its board or agent restarted before it had passed its trial".to_owned();
                Self::Failed { trial, why, is_durable: true }
            }
            Some(FailedTrial { epoch: NO_EPOCH, tried, old })
                if tried == row.spec && old != tried =>
            {
                Self::Due(old)
            }
            _ => Self::None,
        }
    }

    /// The trial under a placement table row with another epoch. `standby_spec` is the order for which this board was
    /// the standby.
    fn next(self, row: &Row, standby_spec: Option<SpecHash>) -> Self {
        match (self, standby_spec) {
            (Self::Failed { trial, why, .. }, _) if trial.old == row.spec => Self::Reverted(why),
            (_, Some(old)) if row.released && old != row.spec => Self::Saved(old, row.base),
            (Self::Failed { trial, .. }, _) if trial.tried != row.spec && !row.base.is_given() => {
                Self::Due(trial.old)
            }
            _ => Self::None,
        }
    }

    /// Whether the old version has ended, and the writes since then may still be dropped.
    pub(in crate::parts::failover) fn is_pending(&self) -> bool {
        !matches!(self, Self::None | Self::Due(_) | Self::Reverted(_))
    }

    /// The order that shall continue from the state at which the trial began: the old one, unless an operator has given a newer one.
    pub(in crate::parts::failover) fn goes_back_to(&self, row: &Row) -> Option<SpecHash> {
        let Self::Failed { trial, is_durable: true, .. } = self else { return None };
        Some(if row.spec == trial.tried { trial.old } else { row.spec })
    }

    /// The status of the trial, as it is announced to all members.
    pub(in crate::parts::failover) fn reported(&self) -> Option<Update> {
        match self {
            Self::Reverted(why) => Some(Update::Reverted(Text::capped(why))),
            _ => self.is_pending().then_some(Update::OnTrial),
        }
    }
}

impl Assignment {
    /// Follows a row that is about to replace the present one. `moved`: it begins an epoch here.
    pub(super) fn update_trial(
        &mut self,
        ctx: &mut CallContext<'_>,
        row: &Row,
        moved: bool,
        standby_spec: Option<SpecHash>,
    ) {
        if moved {
            self.move_trial(ctx, row, standby_spec);
        } else if row.spec != self.row.spec {
            self.replace_trial(ctx, row.spec);
        }
        if row.retiring {
            self.fail_trial(&Exit::Stopped);
        }
    }

    /// The row is about to get another epoch.
    fn move_trial(&mut self, ctx: &mut CallContext<'_>, row: &Row, standby_spec: Option<SpecHash>) {
        self.skip_trial(ctx);
        let newest = ctx.directory.newest();
        self.trial = match newest.is_some_and(|it| it.table.has_interrupted_trial(row)) {
            true => Trial::Reverted(INTERRUPTED.to_owned()),
            false => core::mem::take(&mut self.trial).next(row, standby_spec),
        };
    }

    /// The order that the master has given up too early: this board would start the old version on its data.
    pub(in crate::parts::failover) fn passed_order(
        &self,
        ctx: &CallContext<'_>,
    ) -> Option<SpecHash> {
        let is_unstarted_revert = matches!(self.trial, Trial::Reverted(_)) && self.is_unused();
        let newest = ctx.directory.newest().filter(|_| is_unstarted_revert)?;
        newest.table.order_after_trial(&self.row, ctx.holdings.start_of(&self.row)?)
    }

    /// The row is about to get another order. A trial that has begun fails, so that this order finds no half-finished
    /// migration in the state.
    fn replace_trial(&mut self, ctx: &mut CallContext<'_>, order: SpecHash) {
        self.trial = match self.trial {
            Trial::None | Trial::Reverted(_) => Trial::Due(self.row.spec),
            Trial::Withdrawn(old) if old == order => {
                Trial::Reverted(in_place::NOT_SAVED.to_owned())
            }
            Trial::Due(old) | Trial::Saving(old) | Trial::Saved(old, _) | Trial::Withdrawn(old) => {
                self.skip_trial(ctx);
                if old == order { Trial::None } else { Trial::Due(old) }
            }
            Trial::Recording(_) | Trial::Open(_) => return self.fail_trial(&Exit::Stopped),
            Trial::Passing { .. } | Trial::Failed { .. } => return,
        };
    }

    /// Gives up a trial that has not begun.
    pub(super) fn skip_trial(&mut self, ctx: &mut CallContext<'_>) {
        if let Trial::Due(_) | Trial::Saving(_) | Trial::Saved(..) | Trial::Withdrawn(_) =
            self.trial
        {
            self.trial = Trial::None;
            if is_in_place(ctx, &self.row.spec) {
                ctx.persist(self.trial_record(NO_EPOCH, self.row.spec), Purpose::Memory);
            }
        }
    }

    /// The new version has shown that it works. Returns whether its clients must wait for the journal.
    pub(super) fn pass_trial(&mut self, ctx: &mut CallContext<'_>, ports: Option<&Ports>) -> bool {
        if matches!(self.trial, Trial::Open(_)) {
            self.trial = Trial::Passing { tried: self.row.spec, ports: None };
            self.promise_trial(ctx, NO_EPOCH, self.row.spec);
        }
        let Trial::Passing { ports: waiting, .. } = &mut self.trial else { return false };
        *waiting = ports.cloned().or(waiting.take());
        true
    }

    /// The writes of the new version are dropped, if it is on trial.
    pub(super) fn fail_trial(&mut self, exit: &Exit) {
        let (Trial::Recording(old) | Trial::Open(old)) = self.trial else { return };
        let trial = FailedTrial { epoch: self.row.epoch, tried: self.row.spec, old };
        let is_durable = matches!(self.trial, Trial::Open(_));
        self.trial = Trial::Failed { trial, why: exit.to_string(), is_durable };
    }

    fn promise_trial(&self, ctx: &mut CallContext<'_>, epoch: Epoch, old: SpecHash) {
        let promise = DurablePromise::TrialFailed(self.row.instance(), epoch);
        ctx.persist(self.trial_record(epoch, old), Purpose::Promise(promise));
    }

    fn trial_record(&self, epoch: Epoch, old: SpecHash) -> Record {
        Record::TrialFailed(self.row.instance(), FailedTrial { epoch, tried: self.row.spec, old })
    }
}

impl Failover {
    /// Takes the next step towards the trial of an instance that could start now. Returns whether the start must wait.
    pub(super) fn waits_for_trial(
        &mut self,
        ctx: &mut CallContext<'_>,
        instance: &Instance,
    ) -> bool {
        self.save_old_state(ctx, instance);
        let Some(it) = self.assignments.get_mut(instance) else { return true };
        if let Trial::Saved(old, base) = it.trial {
            if !is_by_move(ctx, &it.row.spec) && !is_in_place(ctx, &it.row.spec) {
                it.trial = Trial::None;
            } else if it.row.base >= base {
                it.trial = Trial::Recording(old);
                it.promise_trial(ctx, it.row.epoch, old);
            }
        }
        !matches!(it.trial, Trial::None | Trial::Open(_) | Trial::Reverted(_))
            || it.passed_order(ctx).is_some()
    }

    /// A record of the trial with this epoch is durable.
    pub(super) fn on_trial_recorded(
        &mut self,
        ctx: &mut CallContext<'_>,
        instance: &Instance,
        epoch: Epoch,
    ) {
        let Some(it) = self.assignments.get_mut(instance) else { return };
        it.claim_at = ctx.now;
        match &mut it.trial {
            Trial::Recording(old) if epoch == it.row.epoch => it.trial = Trial::Open(*old),
            Trial::Failed { trial, is_durable, .. } => *is_durable |= trial.epoch == epoch,
            Trial::Passing { tried, ports } if epoch == NO_EPOCH => {
                let (tried, ports) = (*tried, ports.take());
                it.trial = if tried == it.row.spec { Trial::None } else { Trial::Due(tried) };
                it.plan_trial(ctx);
                it.workload.serves = it.run == Run::Running && ports.is_some();
                let ports = ports.filter(|_| it.workload.serves).unwrap_or_default();
                self.announce_serving(ctx, instance, &ports);
                self.notify_copies(instance);
                self.copy_what_was_saved(instance);
            }
            _ => {}
        }
        self.start_if_allowed(ctx, instance);
    }

    /// Whether the start of this instance is a trial.
    pub(crate) fn is_on_trial(&self, instance: &Instance) -> bool {
        let trial = self.assignments.get(instance).map(|it| &it.trial);
        matches!(trial, Some(Trial::Open(_) | Trial::Passing { .. }))
    }

    /// The instances of this board whose epoch has no writes that a trial may still drop.
    pub(crate) fn outside_trials(&self) -> impl Iterator<Item = (&Instance, Epoch)> {
        let settled = self.assignments.iter().filter(|(_, it)| !it.trial.is_pending());
        settled.map(|(instance, it)| (instance, it.row.epoch))
    }

    /// The order that continues if the open trial of this instance fails.
    pub(crate) fn tried_against(&self, instance: &Instance) -> Option<SpecHash> {
        let Trial::Open(old) = self.assignments.get(instance)?.trial else { return None };
        Some(old)
    }

    /// Whether the present epoch of this instance follows a trial that has failed.
    pub(crate) fn is_reverted(&self, instance: &Instance) -> bool {
        self.assignments.get(instance).is_some_and(|it| matches!(it.trial, Trial::Reverted(_)))
    }

    /// Whether an order that no row names may be needed again.
    pub(crate) fn may_revert(&self) -> bool {
        self.assignments.values().any(|it| !matches!(it.trial, Trial::None | Trial::Reverted(_)))
    }

    /// An acknowledged write is never dropped, so a commit ends the trial.
    pub(crate) fn before_commit(&mut self, ctx: &mut CallContext<'_>, instance: &Instance) {
        let Some(assignment) = self.assignments.get_mut(instance) else { return };
        let spec = ctx.specs.get(&assignment.row.spec);
        if spec.is_some_and(|it| it.replicate.commit == Commit::Standby) {
            assignment.pass_trial(ctx, None);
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
    let runs = !old.retiring && ctx.directory.serving(instance).is_some_and(|it| it.may_run());
    let is_new = old.spec != new.spec && !newest.table.orders.contains(&order_id(order));
    // An order that also replaces the data begins an epoch by itself.
    is_new
        && new.epoch == old.epoch
        && runs
        && old.standby.is_some()
        && is_by_move(ctx, &new.spec)
        && !is_in_place(ctx, &new.spec)
}

/// As master: the row with which the order `old` continues from the state at which the trial began.
pub(in crate::parts::failover) fn revert(
    ctx: &CallContext<'_>,
    row: &Row,
    next: Row,
    old: SpecHash,
) -> Option<Row> {
    let spec = ctx.specs.get(&old).filter(|spec| spec.name == row.service)?;
    if old != row.spec && is_in_place(ctx, &row.spec) {
        // Only the active knows whether the new version has touched the folder. If so, it repeats its claim.
        return Some(row.with_order(old));
    }
    let of_trial = CheckpointId { epoch: row.previous, seq: 0 };
    if ctx.directory.newest().and_then(|it| it.table.order_after_trial(row, of_trial)) == Some(old)
    {
        // The active has got a state of the version whose trial seemed to be open.
        return Some(row.with_order(old));
    }
    let ready = row.ready && spec.state.is_none();
    // Without a previous epoch, no state of the trial counts for the start.
    let reverted = Row { spec: old, previous: Epoch(0), ready, lost: false, ..next };
    (old == row.spec || row.released && is_by_move(ctx, &row.spec)).then_some(reverted)
}

/// As master: the first row of the epoch after `row`, with the old order if a trial was still open (rule
/// `takeover-ends-trial`).
pub(in crate::parts::failover) fn without_open_trial(
    ctx: &CallContext<'_>,
    row: &Row,
    next: Row,
) -> Row {
    let newest = ctx.directory.newest();
    let old = newest.and_then(|it| it.table.order_before_trial(row, next.base, ctx.directory));
    // The voters confirm a table only if they can get all of its orders.
    let spec = old.filter(|old| ctx.specs.get(old).is_some()).unwrap_or(next.spec);
    Row { spec, ..next }
}

fn is_by_move(ctx: &CallContext<'_>, order: &SpecHash) -> bool {
    ctx.specs.get(order).is_some_and(|spec| spec.later.update_by_move)
}
