//! The follower of an instance gets the same offers as the standby, but nothing waits for it (rule `follower-delays-nothing`).

use super::{QUERY_INTERVAL, Source};
use crate::base::bounded::List;
use crate::base::id::NodeId;
use crate::base::machine::Time;
use crate::interface::io::Effect;
use crate::parts::call_context::CallContext;
use crate::parts::copies::Copies;
use crate::service::order::Instance;
use crate::state::copy_progress::FollowerProgress;
use crate::state::table::CheckpointId;

#[derive(Clone, Copy, Debug)]
pub(super) struct Follower {
    pub(super) node: NodeId,
    /// When to ask it again for the newest state. It may have lost its copy, and no capture may come for an hour.
    pub(super) query_at: Time,
    is_up: bool,
}

impl Source {
    /// The board that gets the data without being a target.
    pub(crate) fn follower(&self) -> Option<NodeId> {
        self.follower.map(|follower| follower.node)
    }

    /// The targets, and then the follower.
    pub(super) fn receivers(&self) -> impl Iterator<Item = NodeId> + use<> {
        self.hosting.targets.clone().into_iter().chain(self.follower())
    }

    /// Whether the standby or the future standby has an offer to answer.
    pub(super) fn awaits_target(&self) -> bool {
        self.hosting.targets.iter().any(|node| self.offered.contains_key(node))
    }

    /// The boards for which a timed capture is worth its cost. While a target does not follow the log, such captures
    /// come each second. The follower does not need them: the log asks for its states.
    pub(super) fn timed_receivers(&self) -> impl Iterator<Item = NodeId> {
        let waits_for_target = self.log().is_some_and(|log| log.is_on && !log.is_followed);
        let follower = self.follower.filter(|follower| follower.is_up && !waits_for_target);
        self.hosting.targets.iter().copied().chain(follower.map(|follower| follower.node))
    }

    /// Takes the follower from the table. Returns whether it has changed.
    pub(super) fn adopt_follower(
        &mut self,
        ctx: &mut CallContext<'_>,
        instance: &Instance,
    ) -> bool {
        // The table and the facts of `failover` arrive one after the other, so the latter decide who is a target.
        let named = ctx.table().and_then(|table| table.named_follower(table.row(instance)?));
        let named = named.filter(|it| *it != ctx.me.id() && !self.hosting.targets.contains(it));
        if named == self.follower() {
            return false;
        }

        self.follower = named.map(|node| Follower { node, query_at: ctx.now, is_up: true });
        if let Some(progress) = ctx.holdings.progress_mut(instance) {
            progress.follower = named.map(|node| FollowerProgress::new(node, ctx.now));
        }
        true
    }

    /// Tells the driver which boards get the data, and forgets the others.
    pub(super) fn serve_receivers(&mut self, ctx: &mut CallContext<'_>, instance: &Instance) {
        let to = Vec::from_iter(self.receivers());
        self.offered.retain(|node, _| to.contains(node));
        self.asked.retain(|node, _| to.contains(node));
        ctx.holdings.forget_unable(instance, |node| !to.contains(node));

        // The released effect has no place for a third board. The driver asks `Node::served_follower`.
        let to = List::capped(self.hosting.targets.iter().copied());
        ctx.out.push(Effect::Serve { instance: instance.clone(), to });
    }

    /// Prepares the next offers. Returns the follower if it is down: it gets none, so no state is kept for that.
    pub(super) fn query_follower(&mut self, ctx: &CallContext<'_>) -> Option<NodeId> {
        let Follower { node, query_at, is_up } = self.follower.as_mut()?;
        if *query_at <= ctx.now {
            *query_at = ctx.now + QUERY_INTERVAL;
            self.asked.remove(node);
        }

        *is_up = ctx.members.is_up(node);
        let absent = (!*is_up).then_some(*node)?;
        self.offered.remove(&absent);
        Some(absent)
    }

    /// If the follower holds the state `id`, it has all that was written before the last capture of that state.
    pub(super) fn record_followed(
        &self,
        ctx: &mut CallContext<'_>,
        instance: &Instance,
        id: CheckpointId,
    ) {
        let holds = |node: &NodeId| ctx.holdings.confirmed(instance, node) >= Some(id);
        if let Some((node, at)) = self.follower().filter(holds).zip(self.captured_at.get(&id)) {
            ctx.holdings.record_followed(instance, node, *at);
        }
    }
}

impl Copies {
    /// A newer table may name other followers.
    pub(in crate::parts::copies) fn adopt_followers(&mut self, ctx: &mut CallContext<'_>) {
        for instance in Vec::from_iter(self.sources.keys().cloned()) {
            if let Some(source) = self.sources.get_mut(&instance)
                && source.adopt_follower(ctx, &instance)
            {
                source.serve_receivers(ctx, &instance);
                self.proceed(ctx, &instance);
            }
        }
    }
}
