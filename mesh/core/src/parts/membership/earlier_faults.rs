//! A restart ends neither a sickness (rule `recover-before-work`) nor the failure of a drill.
//!
//! A sick board may be unable to write. So its peers remember its last record, and return that record to its next process.

use super::Membership;
use crate::base::signed::Signed;
use crate::parts::call_context::CallContext;
use crate::trust::failed_drills::FailedDrills;
use crate::trust::health::Sickness;
use crate::trust::record::NodeRecord;
use crate::wire::gossip::Fact;

impl Membership {
    /// Returns the known record to its board, if the `next` record lacks its sickness or a failed drill. Only that
    /// board knows whether it has recovered or restarted.
    pub(super) fn return_faults(&mut self, ctx: &CallContext<'_>, next: &NodeRecord) {
        let relapses = |record: &NodeRecord| record.health().sickness.map(|it| it.relapses);
        let is_missing = |copy| !next.failed_drills().contains(copy);
        if let Some(known) = ctx.members.get(&next.node)
            && (relapses(&known.record) > relapses(next)
                || known.record.failed_drills().listed().any(is_missing))
            && ctx.links.is_usable(&next.node)
        {
            self.outbox.push(next.node, Fact::Alive(Box::new(known.signed.clone())), ctx.now);
        }
    }

    /// A peer has sent a record of this board.
    pub(super) fn recall_faults(&mut self, ctx: &CallContext<'_>, signed: &Signed<NodeRecord>) {
        if let Ok(record) = signed.peek()
            && !ctx.me.is_of_this_life(record.incarnation)
            && signed.open(&ctx.me.id()).is_ok()
        {
            self.earlier_sickness = record.health().sickness.or(self.earlier_sickness.take());
            let failed = Some(record.failed_drills()).filter(|it| *it != FailedDrills::default());
            self.earlier_drills = failed.or(self.earlier_drills.take());
        }
    }

    /// The sickness of an earlier process of this board, if a peer has reported one since the last call.
    pub(crate) fn take_earlier_sickness(&mut self) -> Option<Sickness> {
        self.earlier_sickness.take()
    }

    /// The same for its failed drills.
    pub(crate) fn take_earlier_drills(&mut self) -> Option<FailedDrills> {
        self.earlier_drills.take()
    }
}
