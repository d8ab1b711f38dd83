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
use crate::state::members::Member;
use crate::state::table::{Row, VOTERS_MAX, Voters};
use crate::state::voters::can_sign;
use crate::wire::gossip::Liveness;

/// A master that is drained or leaving waits this long for its services to move to other boards, before it
/// steps down.
const SERVICES_MOVE_MAX: Duration = Duration::from_secs(20);

impl Authority {
    /// Checks whether the voters should change, and starts the change as soon as it can succeed.
    pub(super) fn govern(&mut self, ctx: &mut CallContext<'_>) {
        if self.abdicate_if_sick(ctx) {
            return;
        }

        // The only vote is moving, and only its receiver can end that move (rule `vote-moves-first`).
        if self.vote_receiver(ctx).is_some() {
            self.hand_over(ctx);
            return;
        }
        if !self.is_settled() || self.leadership(ctx.now).is_none() {
            return;
        }

        // First: whether this board should stay master.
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
        self.change_voters(ctx);
    }

    /// Sends the table to the boards that should become voters, and proposes the joint table once they all have it.
    fn change_voters(&mut self, ctx: &mut CallContext<'_>) {
        let wanted = self.wanted_voters(ctx);
        let fresh: Vec<NodeId> = self.new_voters(ctx).collect();
        let me = ctx.me.id();
        let Role::Leader(leadership) = &mut self.role else { return };
        let learners = fresh.iter().filter(|node| **node != me).copied().collect();
        leadership.set_learners(learners, ctx.now, self.preset.voter_grace);

        // New voters must have the placement table and answer now, or the change would stop the mesh. This node may be
        // a new voter itself: it may have been elected under a joint table (old and new voters) that ended its vote.
        let recent = ctx.now - self.preset.heartbeat * 2;
        let is_ready = |node: &NodeId| {
            if *node == me {
                return self.durable >= self.table.version;
            }
            leadership.peer(node).keeps_up(self.table.version, recent)
        };

        let is_same = fresh.is_empty() && wanted.len() == self.table.voters.len();
        if is_same {
            return self.require_signatures(ctx);
        }
        if fresh.iter().all(is_ready) {
            let incoming: Voters = List::capped(wanted);
            self.propose(ctx, |table| table.incoming = Some(incoming));
        }
    }

    /// Proposes the same table again if a voter could not sign the last committed table, and all voters can sign now.
    /// From that table on, every board requires signatures (rule `signed-tables`).
    fn require_signatures(&mut self, ctx: &mut CallContext<'_>) {
        let signing = |node: &NodeId| can_sign(ctx.members, node);
        let all_can_sign = self.table.voters.iter().all(signing) && signing(&ctx.me.id());
        if ctx.directory.is_open() && all_can_sign {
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
        // A new board gets a vote at once if a witness votes. It takes that of a board that is down, if there is one.
        let has_witness = self.table.voters.iter().any(|node| ctx.members.is_witness(node));
        let keeps_vote = |node: &NodeId| {
            self.fitness_to_vote(ctx, node) == Fitness::Healthy
                && (ctx.members.is_up(node) || !has_witness)
                && !ctx.members.is_witness(node)
                && !self.table.is_draining_or_leaving(node)
        };
        let mut wanted: Vec<NodeId> = self.table.voters.to_vec();
        wanted.retain(|node| *node == me || keeps_vote(node));

        for node in self.eligible_voters(ctx) {
            let has_vacancy = wanted.len() < VOTERS_MAX;
            if has_vacancy && !wanted.contains(&node) && !is_second_witness(ctx, &wanted, &node) {
                wanted.push(node);
            }
        }
        if wanted.len() == VOTERS_MAX {
            return wanted;
        }

        // The crash of a board never reduces the number of voters. A signed leave does: with two boards, one decides.
        let has_left =
            |node: &NodeId| ctx.members.get(node).is_some_and(|m| m.standing == Liveness::Left);
        let has_shrunk = self.table.voters.iter().any(has_left) || self.has_lost_witness(ctx);
        let decides_alone = has_shrunk && !ctx.members.is_witness(&me);
        if decides_alone { vec![me] } else { self.table.voters.to_vec() }
    }

    /// The boards that could be voters, the best first.
    fn eligible_voters(&self, ctx: &CallContext<'_>) -> Vec<NodeId> {
        let votes = |node: &NodeId| self.table.voters.contains(node);
        let is_eligible = |(node, member): &(&NodeId, &Member)| {
            let can_serve = member.record.board.durable && !self.table.is_draining_or_leaving(node);
            can_serve && (votes(node) || ctx.members.fault(node).is_none())
        };
        let mut eligible: Vec<_> = ctx.members.up().filter(is_eligible).collect();

        let long_ago = ctx.now - self.preset.voter_grace;
        eligible.sort_by_cached_key(|&(node, member)| {
            // With a voter that cannot sign, the mesh cannot detect forged tables (rule `signed-tables`).
            let cannot_sign = !can_sign(ctx.members, node);
            let is_slow = matches!(&self.role, Role::Leader(leadership)
                    if leadership.learns_slowly(node, self.table.version, long_ago));
            // Of two boards that are equally sick, the present voter stays. A witness gives way to a board.
            let is_witness = member.record.board.is_witness();
            let health = (self.fitness_to_vote(ctx, node), is_witness, !votes(node));
            (cannot_sign, is_slow, health, member.record.can_sleep(), Rank::of(member), *node)
        });
        eligible.into_iter().map(|(node, _)| *node).collect()
    }

    /// A silent voter counts as unfit: one that cannot store a new term never answers, although it is up.
    fn fitness_to_vote(&self, ctx: &CallContext<'_>, node: &NodeId) -> Fitness {
        let is_other_voter = *node != ctx.me.id() && self.table.voters.contains(node);
        let is_silent = is_other_voter && self.is_gone(ctx, node);
        if is_silent { Fitness::Unfit } else { self.fitness(ctx, node) }
    }

    /// Boards that should be voters and are not yet.
    pub(super) fn new_voters(&self, ctx: &CallContext<'_>) -> impl Iterator<Item = NodeId> {
        let wanted = self.wanted_voters(ctx);
        wanted.into_iter().filter(|node| !self.table.voters.contains(node))
    }

    /// Whether a voter has left, or has not answered for so long that another board should take its place.
    pub(super) fn is_gone(&self, ctx: &CallContext<'_>, node: &NodeId) -> bool {
        let has_left = ctx.members.get(node).is_none_or(|m| m.standing == Liveness::Left);
        matches!(self.role, Role::Leader(_)) && has_left
            || self.silence_of(node, ctx.now) >= self.preset.voter_grace
    }

    /// For how long a voter has not answered this master. Zero if this board is no master.
    pub(super) fn silence_of(&self, node: &NodeId, now: Time) -> Duration {
        let Role::Leader(leadership) = &self.role else { return Duration::ZERO };
        now.since(leadership.peer(node).answered_at.unwrap_or(leadership.since()))
    }
}
