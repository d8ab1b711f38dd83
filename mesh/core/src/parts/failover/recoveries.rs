//! The instances that an operator recovers from this board.
//!
//! The placement table row after `recover --from` looks like the row after `restore`, but only a recovery replays the
//! write log that follows the state. So the board must remember the order (rule `recovery-is-remembered`).

use std::collections::BTreeMap;

use super::Failover;
use crate::base::id::Epoch;
use crate::interface::journal::Record;
use crate::parts::call_context::CallContext;
use crate::parts::ops::{DurablePromise, Purpose};
use crate::service::order::Instance;
use crate::state::table::Row;

#[derive(Debug, Default)]
pub(super) struct Recoveries(BTreeMap<Instance, Recovery>);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Recovery {
    /// The epoch that the recovery begins.
    epoch: Epoch,
    is_in_journal: bool,
}

impl Recoveries {
    /// Records the order to recover this row. Returns whether the claim may be sent. If not, the master repeats the
    /// order.
    pub(super) fn record_order(&mut self, ctx: &mut CallContext<'_>, row: &Row) -> bool {
        let (instance, epoch) = (row.instance(), row.next_epoch(row.generation));
        // Release 0.3.0 cannot read the record, and a board whose services have no log may be downgraded to that
        // release.
        let has_log = ctx.specs.get(&row.spec).is_some_and(|spec| spec.fsync().is_some());
        let is_in_journal = has_log || self.0.get(&instance).is_some_and(|it| it.is_in_journal);
        let recovery = Recovery { epoch, is_in_journal };
        let promise = Purpose::Promise(DurablePromise::Recovers(instance.clone(), epoch));
        if self.0.insert(instance.clone(), recovery) != Some(recovery) && is_in_journal {
            ctx.persist(Record::Recovers(instance, Some(epoch)), promise);
            return false;
        }
        !ctx.ops.any(|open| *open == promise)
    }

    /// Whether a recovery from this board has led to the epoch of this row.
    pub(super) fn has_led_to(&self, row: &Row) -> bool {
        let has_epoch = self.0.get(&row.instance()).is_some_and(|it| it.epoch == row.epoch);
        has_epoch && row.previous == Epoch::default()
    }

    pub(super) fn forget(&mut self, ctx: &mut CallContext<'_>, instance: &Instance) {
        if self.0.remove(instance).is_some_and(|it| it.is_in_journal) {
            ctx.persist(Record::Recovers(instance.clone(), None), Purpose::Memory);
        }
    }

    /// Forgets the recoveries whose epoch is over.
    pub(super) fn forget_past(&mut self, ctx: &mut CallContext<'_>) {
        let Some(newest) = ctx.directory.newest() else { return };
        let is_past = |(instance, it): &(&Instance, &Recovery)| {
            newest.table.row(instance).is_none_or(|row| row.epoch > it.epoch)
        };
        let past: Vec<Instance> = self.0.iter().filter(is_past).map(|(of, _)| of.clone()).collect();
        for instance in past {
            self.forget(ctx, &instance);
        }
    }
}

impl Failover {
    /// Restores the recoveries from the journal. Call it before the assignments are restored.
    pub(crate) fn reload_recoveries(&mut self, epochs: BTreeMap<Instance, Epoch>) {
        let reload = |(instance, epoch)| (instance, Recovery { epoch, is_in_journal: true });
        self.recoveries = Recoveries(epochs.into_iter().map(reload).collect());
    }
}
