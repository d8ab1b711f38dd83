//! Alerts against members, and against this node (rule `refute-by-incarnation`).

use super::{Membership, Notice, RINGS_INTERVAL};
use crate::base::id::{Incarnation, NodeId};
use crate::interface::io::Event;
use crate::parts::call_context::CallContext;
use crate::trust::myself::INCARNATION_LEAP_MAX;
use crate::wire::gossip::{Entry, Fact, Liveness};

impl Membership {
    /// `by` lost contact with `subject`, and `from` passed this on.
    pub(super) fn on_alert(
        &mut self,
        ctx: &mut CallContext<'_>,
        from: NodeId,
        subject: NodeId,
        incarnation: Incarnation,
        by: NodeId,
    ) {
        if subject == ctx.me.id() {
            return self.on_accused(ctx, from, incarnation);
        }
        let Some(member) = ctx.members.get(&subject) else { return };
        let current = member.standing == Liveness::Up && member.incarnation() == incarnation;
        if !current || !ctx.members.is_welcome(&by) {
            return;
        }
        if by != ctx.me.id()
            && let Some(watched) = self.watches.get_mut(&subject)
        {
            watched.watch.on_doubted(ctx.now, by);
        }
        if self.suspicions.add(subject, incarnation, by, ctx.now) {
            let soon = (ctx.now + self.timing.coalesce).max(self.covered + RINGS_INTERVAL);
            self.cover_at.get_or_insert(soon);
            ctx.event(Event::Suspected { node: subject, by });
            self.flood(ctx, &Fact::Alert { subject, incarnation, by }, Some(from));
        }
    }

    /// In a comparison, `from` says that `subject` is down.
    pub(super) fn on_down(
        &mut self,
        ctx: &mut CallContext<'_>,
        from: NodeId,
        subject: NodeId,
        incarnation: Incarnation,
    ) {
        if subject == ctx.me.id() {
            return self.on_accused(ctx, from, incarnation);
        }
        let Some(member) = ctx.members.get(&subject) else { return };
        if member.standing == Liveness::Up && member.incarnation() == incarnation {
            self.suspicions.clear(&subject);
            self.mark_down(ctx, subject, incarnation, 0);
        }
    }

    /// Another board's entry for this node.
    pub(super) fn on_own_entry(&mut self, ctx: &mut CallContext<'_>, from: NodeId, entry: &Entry) {
        if entry.incarnation > ctx.me.record().incarnation {
            self.on_accused(ctx, from, entry.incarnation);
        }
    }

    /// Another board suspects this node or declared it down, or knows an incarnation that this node forgot.
    fn on_accused(&mut self, ctx: &mut CallContext<'_>, from: NodeId, incarnation: Incarnation) {
        let mine = ctx.me.record().incarnation;
        if incarnation.0 > mine.0.saturating_add(INCARNATION_LEAP_MAX) {
            return ctx.misbehaved(from, "an incarnation of this node that it never had");
        }
        if incarnation >= mine {
            self.notices.push(Notice::Refute(incarnation));
        }
    }
}
