//! A restarted active proves that it has all that its standby has (rule `proof-before-resume`).

use core::time::Duration;

use rand_chacha::rand_core::Rng;

use super::Assignment;
use crate::base::machine::Time;
use crate::interface::lineage::Preserve;
use crate::parts::call_context::CallContext;
use crate::parts::failover::Failover;
use crate::service::fsync::Fsync;
use crate::service::order::Instance;
use crate::service::spec::ServiceSpec;
use crate::state::holdings::INCARNATION_SHIFT;
use crate::state::lineage::{Fork, Loss, Setback};
use crate::state::table::CheckpointId;
use crate::wire::WIRE_COMPARES;

/// How long an active that could resume waits for its standby. Boards boot at different speeds.
const STANDBY_TIMEOUT: Duration = Duration::from_secs(15);
/// After a fork, the names of states skip between one and two times this many incarnations. The board may have used
/// names that it has forgotten, also after an earlier start from the same image.
const INCARNATIONS_SKIPPED: u32 = 4096;

/// Whether the data of an assignment may be used.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::parts::failover) enum Proof {
    /// It may. A service that still runs, and an epoch that begins now, need no proof.
    Settled,
    /// The active waits for the answer of its standby: until this time, once it could resume.
    Awaited(Option<Time>),
    /// The standby may have more. The active asks for no lease until this time, so that the standby takes over.
    Yielding(Time),
    /// The standby has more.
    Failed,
}

impl Assignment {
    pub(super) fn require_proof(&mut self, is_required: bool) {
        self.proof = if is_required { Proof::Awaited(None) } else { Proof::Settled };
    }

    /// Whether the active must leave its row as it is. For example, it must not replace the standby.
    pub(in crate::parts::failover) fn awaits_proof(&self) -> bool {
        let ends_anyway = self.row.removing || self.is_released() || self.data.restoring.is_some();
        matches!(self.proof, Proof::Awaited(_) | Proof::Yielding(_)) && !ends_anyway
    }

    /// Whether each answered fsync has needed the standby.
    fn is_protected(&self, ctx: &CallContext<'_>) -> bool {
        let fsync = ctx.specs.get(&self.row.spec).and_then(ServiceSpec::fsync);
        let waits = matches!(fsync, Some(Fsync::Standby | Fsync::Strict));
        waits && self.row.ready && !self.trial.is_pending()
    }

    /// The next stage of an open proof. `None`: the instance resumes without proof.
    fn next_proof(&self, ctx: &CallContext<'_>) -> Option<Proof> {
        let (row, instance) = (&self.row, self.row.instance());
        let standby = row.standby.filter(|node| ctx.both_speak(node, WIRE_COMPARES));
        let Some(lineage) = ctx.holdings.lineages.get(&instance) else {
            return Some(Proof::Settled);
        };

        let own = ctx.holdings.extent(&instance);
        let has_table = ctx.directory.newest().is_some();
        // A store that has lost states says nothing about the age of the folder.
        let is_damaged = lineage.note.captured > own.state;
        if is_damaged || (has_table && standby.is_none()) {
            return Some(Proof::Settled);
        }
        if row.standby.is_none() && self.lease.until() > self.lease.granted_until() {
            // No board answers, and the row names none with a copy (rule `sole-board-runs-on`).
            return None;
        }

        let copy = standby.and_then(|node| lineage.compared.get(&node));
        let may_come = |node| row.ready && !ctx.members.has_left(&node);
        let is_expected = standby.is_none_or(|node| ctx.members.is_up(&node) || may_come(node));
        let deadline = ctx.now + STANDBY_TIMEOUT;
        // A journal that went back in time may have forgotten that the epoch has begun.
        let went_back = ctx.holdings.setbacks.contains_key(&Setback::Own);
        let is_new = self.is_unused() && !went_back;

        match (copy.map(|copy| own.loss(copy, row.epoch)), self.proof) {
            (Some(Loss::Certain), _) => Some(Proof::Failed),
            _ if row.lost => Some(self.proof),
            // If the standby is not ready, its predecessor may have more. A board that went back in time may also have
            // forgotten states that no standby got, and must not use their names again.
            (Some(Loss::None), _) => (row.ready && !went_back || is_new).then_some(Proof::Settled),
            (Some(Loss::Possible), _) if !self.is_protected(ctx) || row.able == Some(false) => None,
            (Some(Loss::Possible), Proof::Awaited(_)) => Some(Proof::Yielding(deadline)),
            (_, Proof::Awaited(None)) => {
                let could_resume = has_table || self.lease.until() > ctx.now;
                Some(Proof::Awaited(could_resume.then_some(deadline)))
            }
            (_, Proof::Awaited(Some(until)) | Proof::Yielding(until)) => {
                (is_expected && ctx.now < until).then_some(self.proof)
            }
            (_, Proof::Settled | Proof::Failed) => Some(self.proof),
        }
    }

    /// Records that the instance continues from what is here, with states that are named above `seen`.
    pub(in crate::parts::failover) fn fork(&self, ctx: &mut CallContext<'_>, seen: u64) {
        let (instance, epoch) = (self.row.instance(), self.row.epoch);
        let from = ctx.holdings.extent(&instance);
        // Without a ready standby, a strict fsync relies on any board that follows the log.
        let fsync = ctx.specs.get(&self.row.spec).and_then(ServiceSpec::fsync);
        let relies_on_any = fsync == Some(Fsync::Strict) && !self.row.ready;
        let was_protected = self.is_protected(ctx) || relies_on_any;

        let first = ctx.first_of_process();
        let Some(lineage) = ctx.holdings.lineages.get_mut(&instance) else { return };

        let own = if from.state.epoch == epoch { from.state.seq } else { 0 };
        let used = seen.max(own).max(first).max(lineage.floor(epoch).unwrap_or(0));
        let skipped = INCARNATIONS_SKIPPED + ctx.rng.next_u32() % INCARNATIONS_SKIPPED;
        // A peer can report any number.
        let seq = used.min(u64::MAX / 2) + (u64::from(skipped) << INCARNATION_SHIFT);
        let floor = CheckpointId { epoch, seq };
        lineage.fork(Fork::Resumed { by: ctx.me.id(), from, floor, was_protected });
    }
}

impl Failover {
    /// Decides an open proof, if that is possible now.
    pub(in crate::parts::failover) fn advance_proof(
        &mut self,
        ctx: &mut CallContext<'_>,
        instance: &Instance,
    ) {
        let Some(assignment) = self.assignments.get_mut(instance) else { return };
        if matches!(assignment.proof, Proof::Settled | Proof::Failed) {
            return;
        }

        let next = assignment.next_proof(ctx);
        if next.is_none() {
            // The instance resumes without proof. A board that has more must find that out later.
            assignment.fork(ctx, 0);
        }
        assignment.proof = next.unwrap_or(Proof::Settled);

        match assignment.proof {
            Proof::Awaited(_) | Proof::Yielding(_) => {}
            Proof::Settled => {
                assignment.learnt = ctx.now;
                self.notify_copies(instance);
                self.start_if_allowed(ctx, instance);
            }
            Proof::Failed => {
                (assignment.lost, assignment.claim_at) = (true, ctx.now);
                if let Some(lineage) = ctx.holdings.lineages.get_mut(instance) {
                    lineage.note.preserve = Some(Preserve::OlderFolder(assignment.row.epoch));
                }
                ctx.holdings.record_setback(Setback::Own, ctx.now);
            }
        }
    }
}
