//! The only voter cannot write its journal, and lets its partner continue (rule `sick-voter-abdicates`).
//!
//! A move of the vote needs the disk of this board. So it stops deciding, and the partner begins a new generation.

use core::time::Duration;

use super::Authority;
use crate::base::id::NodeId;
use crate::interface::health::HealthFault;
use crate::parts::call_context::CallContext;
use crate::wire::WIRE_ABDICATES;
use crate::wire::direct::Direct;

/// A disk that fails for a moment causes no new generation.
const FAULT_MIN: Duration = Duration::from_secs(5);
/// The partner can act only when its promises have ended, so the message is repeated.
const RESEND_INTERVAL: Duration = Duration::from_millis(500);

impl Authority {
    /// As master: steps down until the next generation, if only the partner can still store a table. Returns whether it has.
    pub(super) fn abdicate_if_sick(&mut self, ctx: &mut CallContext<'_>) -> bool {
        // On a full disk, the journal uses its reserve.
        let has_failed = ctx.disk_fault(&ctx.me.id()).is_some_and(|it| it != HealthFault::Full);
        self.disk_failed_at = has_failed.then(|| self.disk_failed_at.unwrap_or(ctx.now));
        if self.disk_failed_at.is_none_or(|at| ctx.now.since(at) < FAULT_MIN) {
            return false;
        }

        let can_continue = |partner: &NodeId| {
            ctx.members.only_other(&ctx.me.id()) == Some(*partner)
                && ctx.both_speak(partner, WIRE_ABDICATES)
                && self.could_inherit(ctx, partner)
                && self.supports(ctx, partner)
        };
        let Some(partner) = self.partner(ctx).filter(can_continue) else { return false };

        (self.abdication, self.disk_failed_at) =
            (Some((self.table.version.generation, partner)), None);
        self.step_down(ctx, "its disk has failed, and the other board is to continue");
        true
    }

    /// The partner for which this board has abdicated, until a new generation has begun.
    #[doc(hidden)]
    pub fn abdicated_for(&self) -> Option<NodeId> {
        let (generation, partner) = self.abdication?;
        (generation == self.table.version.generation).then_some(partner)
    }

    pub(super) fn send_abdication(&mut self, ctx: &mut CallContext<'_>, partner: NodeId) {
        self.next_attempt = ctx.now + RESEND_INTERVAL;
        self.want(ctx, partner);
        if let Some(message) = Direct::Abdication(self.table.version.generation).wrap() {
            ctx.send(partner, message);
        }
    }
}
