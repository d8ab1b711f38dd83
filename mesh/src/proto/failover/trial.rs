//! An update by a planned move (`update = "move"`): the standby starts the new specification from the last state. If the new
//! one ends before it has passed its health check, the old one goes on from that state.
//!
//! ```text
//! Run ─▶ handover ─▶ epoch + 1, new order ─▶ on trial ─┬─▶ serves: the update is done
//!                                                      └─▶ ends ─▶ Revert ─▶ epoch + 2, old order, same base
//! ```
//!
//! Going back drops the writes of the new version. That is safe only if no client was led to it, and only the process that has
//! started it knows this. So a trial is not in the journal: after a crash, the new specification stays.

use super::Failover;
use super::assignment::Assignment;
use crate::proto::bounded::Text;
use crate::proto::call_context::CallContext;
use crate::proto::change::ChangeOf;
use crate::proto::exit::Exit;
use crate::proto::id::Epoch;
use crate::proto::noted::noted;
use crate::proto::order::{Instance, Order, Update};
use crate::proto::specs::SpecHash;
use crate::proto::table::Row;

/// The trial of a new specification on this board.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) enum Trial {
    #[default]
    None,
    /// The new specification has not served yet. The hash names the order that it replaces.
    Open(SpecHash),
    /// It has ended in this way. Nothing starts until the master has taken it back.
    Failed(SpecHash, Exit),
    /// The old specification runs, because the new one has ended in this way.
    Reverted(Exit),
}

impl Trial {
    /// The trial under a row with another epoch or order. `stood_by` is the order for which this board was the standby.
    pub(super) fn next(self, row: &Row, stood_by: Option<SpecHash>) -> Self {
        match (self, stood_by) {
            (Self::Failed(old, exit), _) if old == row.spec => Self::Reverted(exit),
            (_, Some(old)) if row.released && old != row.spec => Self::Open(old),
            _ => Self::None,
        }
    }

    /// The trial as all members learn of it.
    pub(super) fn told(&self) -> Option<Update> {
        match self {
            Self::None => None,
            Self::Open(_) | Self::Failed(..) => Some(Update::OnTrial),
            Self::Reverted(exit) => Some(Update::Reverted(Text::capped(&exit.to_string()))),
        }
    }
}

impl Assignment {
    /// The new specification stays, whatever happens to it from now on.
    pub(super) fn end_trial(&mut self) {
        if matches!(self.trial, Trial::Open(_)) {
            self.trial = Trial::None;
        }
    }

    /// The instance has ended by its own fault.
    pub(super) fn fail_trial(&mut self, exit: &Exit) {
        if let Trial::Open(old) = self.trial {
            self.trial = Trial::Failed(old, exit.clone());
        }
    }
}

impl Failover {
    /// Whether the start of this instance is a trial.
    pub(crate) fn is_on_trial(&self, instance: &Instance) -> bool {
        self.assignments.get(instance).is_some_and(|it| matches!(it.trial, Trial::Open(_)))
    }
}

/// As master: whether the change for an order to run is made by a planned move. A service that does not run, or has no standby,
/// is changed on its own board.
pub(super) fn needs_move(ctx: &CallContext<'_>, order: &Order, change: &ChangeOf) -> bool {
    let (ChangeOf::Row { instance, row: Some(new), .. }, Some(newest)) =
        (change, ctx.directory.newest())
    else {
        return false;
    };
    let Some(old) = newest.table.row(instance) else { return false };
    let runs = !old.retiring && ctx.directory.serving(instance).is_some_and(|it| it.runs);
    let is_new = old.spec != new.spec && !newest.table.orders.contains(&noted(order));
    is_new && runs && old.standby.is_some() && is_by_move(ctx, &new.spec)
}

/// As master: the row with which the order `old` goes on from the state at which the trial began.
pub(super) fn revert(ctx: &CallContext<'_>, row: &Row, next: Row, old: SpecHash) -> Option<Row> {
    let spec = ctx.specs.get(&old).filter(|spec| spec.name == row.service)?;
    let ready = row.ready && spec.state.is_none();
    // Without a previous epoch, no state of the trial counts for the start.
    let reverted = Row { spec: old, previous: Epoch(0), ready, lost: false, ..next };
    (row.released && is_by_move(ctx, &row.spec)).then_some(reverted)
}

fn is_by_move(ctx: &CallContext<'_>, order: &SpecHash) -> bool {
    ctx.specs.get(order).is_some_and(|spec| spec.later.update_by_move)
}
