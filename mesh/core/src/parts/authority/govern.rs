//! How many voters there are, and which boards (rule `joint-majority`).
//!
//! A mesh has one voter until it has three boards: of two voters, both would have to live. From then on it
//! has three. A voter that stays away or is sick is replaced. While the voters change, a majority of the old *and* of
//! the new voters is needed.

use core::time::Duration;

use super::fitness::Fitness;
use super::rank::Rank;
use super::witness::is_second_witness;
use super::{Authority, Role};
use crate::base::bounded::List;
use crate::base::id::NodeId;
use crate::base::machine::Time;
use crate::interface::io::Event;
use crate::parts::call_context::CallContext;
use crate::state::table::{Row, VOTERS_MAX, Voters};
use crate::state::voters::can_sign;
use crate::wire::gossip::Liveness;

/// A master that is drained or leaving waits this long for its services to move to other boards, before it
/// steps down.
const SERVICES_MOVE_MAX: Duration = Duration::from_secs(20);

impl Authority {
    /// Checks whether the voters should change, and starts the change as soon as it can succeed.
    pub(super) fn govern(&mut self, ctx: &mut CallContext<'_>) {
        if self.vote_receiver(ctx).is_some() {
            self.hand_over(ctx);
            return;
        }
        let settled = self.committed == self.table.version && self.table.incoming.is_none();
        if !settled || self.leadership(ctx.now).is_none() {
            return;
        }
        if self.step_down_if_unfit(ctx) || self.hand_over_if_witness(ctx) {
            return;
        }
        self.record_drained_or_leaving(ctx);
        if self.should_step_down(ctx) {
            if !self.hand_over(ctx) {
                self.step_down(ctx, "this board is to decide no more, and another can");
            }
            return;
        }
        // New voters have made no promise to earlier masters, and could elect a master that ignores the inherited
        // leases. New voters do not know the leases that this board has extended as a voter either.
        if self.forget_departed(ctx) || self.inherits(ctx.now) || self.supports_any(ctx.now) {
            return;
        }
        if self.table.is_drained(&ctx.me.id()) && self.give_vote_away(ctx) {
            return;
        }
        let wanted = self.wanted_voters(ctx);
        let fresh: Vec<NodeId> = self.new_voters(ctx).collect();
        let me = ctx.me.id();
        let Role::Leader(leadership) = &mut self.role else { return };
        let learners = fresh.iter().filter(|node| **node != me).copied().collect();
        leadership.set_learners(learners, ctx.now, self.preset.voter_grace);
        // New voters must have the placement table and answer now, or the change would stop the mesh. This node may be
        // a new voter itself: it may have been elected under a joint table (old and new voters) that ended its vote.
        let ready = |node: &NodeId| {
            if *node == me {
                return self.durable >= self.table.version;
            }
            let peer = leadership.peer(node);
            let recent = ctx.now - self.preset.heartbeat * 2;
            peer.durable >= self.table.version && peer.answered_at > Some(recent)
        };
        let is_same = fresh.is_empty() && wanted.len() == self.table.voters.len();
        if is_same {
            return self.require_signatures(ctx);
        }
        if !fresh.iter().all(ready) {
            return;
        }
        let incoming: Voters = List::capped(wanted);
        self.propose(ctx, |table| table.incoming = Some(incoming));
    }

    /// Proposes the same table again if a voter could not sign the last committed table, and all voters can sign now.
    /// From that table on, every board requires signatures (rule `signed-tables`).
    fn require_signatures(&mut self, ctx: &mut CallContext<'_>) {
        let signing = |node: &NodeId| can_sign(ctx.members, node);
        if ctx.directory.is_open() && self.table.voters.iter().all(signing) && signing(&ctx.me.id())
        {
            self.propose(ctx, |_| ());
        }
    }

    /// A joint table (old and new voters) was committed. From now on only the new voters count.
    pub(super) fn finish_voter_change(&mut self, ctx: &mut CallContext<'_>) {
        let Some(incoming) = self.table.incoming.clone() else { return };
        // With the last table only here, this board could not be elected, and would refuse its vote to the other one.
        if self.vote_receiver(ctx).is_some() {
            self.hand_over(ctx);
            return;
        }
        let names = incoming.iter().map(|node| ctx.name_of(node)).collect();
        ctx.event(Event::VotersChanged { voters: names });
        self.propose(ctx, |table| {
            table.voters = incoming;
            table.incoming = None;
        });
    }

    fn record_drained_or_leaving(&mut self, ctx: &CallContext<'_>) {
        let is_draining_or_leaving = self.table.is_draining_or_leaving(&ctx.me.id());
        let Role::Leader(leadership) = &mut self.role else { return };
        leadership.drained_or_leaving_since =
            is_draining_or_leaving.then(|| leadership.drained_or_leaving_since.unwrap_or(ctx.now));
    }

    /// Whether this master should step down, because it is drained or leaving and the other voters can decide
    /// without it. A master never removes itself (rule `joint-majority`); the next one does.
    ///
    /// Until there is another master, nobody changes a row, and an active whose standby is being replaced
    /// gets its lease from the master alone. So the master's services move first. The master does not wait
    /// forever, since there may be no better place for one of them.
    fn should_step_down(&self, ctx: &CallContext<'_>) -> bool {
        let me = ctx.me.id();
        let Role::Leader(leadership) = &self.role else { return false };
        let Some(since) = leadership.drained_or_leaving_since else { return false };
        let named = |row: &Row| row.active == me || row.standby == Some(me) || row.fill.is_some();
        let has_roles = self.table.rows.iter().any(|row| !row.retiring && named(row));
        let waited = ctx.now.since(since) >= SERVICES_MOVE_MAX;
        (waited || !has_roles) && self.can_do_without(ctx, &me)
    }

    /// The boards that should be voters, as far as this node knows. Healthy voters that still answer are kept.
    fn wanted_voters(&self, ctx: &CallContext<'_>) -> Vec<NodeId> {
        let me = ctx.me.id();
        let long_ago = ctx.now - self.preset.voter_grace;
        let is_slow = |node: &NodeId| {
            matches!(&self.role, Role::Leader(leadership)
                if leadership.learns_slowly(node, self.table.version, long_ago))
        };
        let votes = |node: &NodeId| self.table.voters.contains(node);
        // A voter that cannot store a new term never answers, although it is up.
        let fitness = |node: &NodeId| match *node != me && votes(node) && self.is_gone(ctx, node) {
            true => Fitness::Unfit,
            false => self.fitness(ctx, node),
        };
        // With a voter that cannot sign, the mesh cannot detect forged tables (rule `signed-tables`).
        let mut eligible: Vec<_> = ctx
            .members
            .up()
            .filter(|(node, member)| {
                member.record.board.durable && !self.table.is_draining_or_leaving(node)
            })
            .filter(|(node, _)| votes(node) || ctx.members.fault(node).is_none())
            .map(|(node, member)| {
                let can_sleep = member.record.can_sleep();
                // Of two boards that are equally sick, the present voter stays. A witness gives way to a board.
                let health = (fitness(node), member.record.board.is_witness(), !votes(node));
                (
                    !can_sign(ctx.members, node),
                    is_slow(node),
                    health,
                    can_sleep,
                    Rank::of(member),
                    *node,
                )
            })
            .collect();
        eligible.sort_unstable();
        // A new board gets a vote at once if a witness votes. It takes that of a board that is down, if there is one.
        let has_witness = self.table.voters.iter().any(|it| ctx.members.is_witness(it));
        let mut wanted: Vec<NodeId> = self
            .table
            .voters
            .iter()
            .filter(|node| {
                **node == me
                    || (fitness(node) == Fitness::Healthy
                        && (ctx.members.is_up(node) || !has_witness)
                        && !ctx.members.is_witness(node)
                        && !self.table.is_draining_or_leaving(node))
            })
            .copied()
            .collect();
        for (.., node) in eligible {
            if wanted.len() < VOTERS_MAX
                && !wanted.contains(&node)
                && !is_second_witness(ctx, &wanted, &node)
            {
                wanted.push(node);
            }
        }
        if wanted.len() == VOTERS_MAX {
            return wanted;
        }
        // The crash of a board never reduces the number of voters. A signed leave does: with two boards, one decides.
        let has_left =
            |node: &NodeId| ctx.members.get(node).is_some_and(|m| m.standing == Liveness::Left);
        match (self.table.voters.iter().any(has_left) || self.has_lost_witness(ctx))
            && !ctx.members.is_witness(&me)
        {
            true => vec![me],
            false => self.table.voters.iter().copied().collect(),
        }
    }

    /// Boards that should be voters and are not yet.
    pub(super) fn new_voters(&self, ctx: &CallContext<'_>) -> impl Iterator<Item = NodeId> {
        let wanted = self.wanted_voters(ctx);
        wanted.into_iter().filter(|node| !self.table.voters.contains(node))
    }

    /// Whether a voter has left, or has not answered for so long that another board should take its place.
    pub(super) fn is_gone(&self, ctx: &CallContext<'_>, node: &NodeId) -> bool {
        let Role::Leader(leadership) = &self.role else { return false };
        let left = ctx.members.get(node).is_none_or(|m| m.standing == Liveness::Left);
        let silent_since: Time = leadership.peer(node).answered_at.unwrap_or(leadership.since());
        left || ctx.now.since(silent_since) >= self.preset.voter_grace
    }
}
