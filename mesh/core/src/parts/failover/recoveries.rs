//! The instances that an operator recovers from this board, and those that it takes back from a successor.
//!
//! The placement table row then looks like one after a `restore`, but the writes after the state must not be dropped.
//! So the board must remember how it got the instance (rule `recovery-is-remembered`).

use std::collections::BTreeMap;

use super::Failover;
use crate::base::id::Epoch;
use crate::interface::journal::Record;
use crate::parts::call_context::CallContext;
use crate::parts::ops::{DurablePromise, Purpose};
use crate::service::order::Instance;
use crate::service::spec::{Commit, ServiceSpec};
use crate::state::holdings::Holdings;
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
    /// Records that this board recovers the row. Returns whether the claim may be sent. If not, call it again later.
    pub(super) fn record(&mut self, ctx: &mut CallContext<'_>, row: &Row) -> bool {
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
        has_epoch && (row.previous == Epoch::default() || row.is_taken_over())
    }

    /// Forgets a recovery of this row that has not begun its epoch yet.
    pub(super) fn cancel_order(&mut self, ctx: &mut CallContext<'_>, row: &Row) {
        if !self.has_led_to(row) {
            self.forget(ctx, &row.instance());
        }
    }

    fn forget(&mut self, ctx: &mut CallContext<'_>, instance: &Instance) {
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

/// Whether the folder of a service has all its confirmed writes, also after a power cut. A service that commits need
/// not sync its files.
pub(super) fn relies_on_fsyncs(spec: &ServiceSpec) -> bool {
    spec.fsync().is_some() && spec.replicate.commit != Commit::Standby
}

impl Failover {
    /// Whether the epoch of `row` continues in the folder in which this board has captured its base. A base that it has
    /// only fetched is newer than its folder, as after a start from an old image.
    pub(crate) fn continues_folder(
        &self,
        holdings: &Holdings,
        row: &Row,
        spec: &ServiceSpec,
    ) -> bool {
        let lineage = holdings.lineages.get(&row.instance());
        let has_captured_base = lineage.is_some_and(|it| it.note.captured >= row.base);
        self.recoveries.has_led_to(row) && relies_on_fsyncs(spec) && has_captured_base
    }

    /// Restores the recoveries from the journal. Call it before the assignments are restored.
    pub(crate) fn reload_recoveries(&mut self, epochs: BTreeMap<Instance, Epoch>) {
        let reload = |(instance, epoch)| (instance, Recovery { epoch, is_in_journal: true });
        self.recoveries = Recoveries(epochs.into_iter().map(reload).collect());
    }
}
