//! The candidate: a voter that wants to become master.
//!
//! It first asks whether the others would vote for it (PreVote). That question changes nothing at any board,
//! so a board that cannot win does not disturb a master.

use std::collections::BTreeSet;

use super::leadership::Leadership;
use super::{Authority, Role};
use crate::base::id::{NodeId, Term};
use crate::base::promises::millis;
use crate::parts::call_context::CallContext;
use crate::wire::Message;
use crate::wire::authority::{PreVote, PreVoteOk, Vote, VoteOk};

impl Authority {
    /// Whether this node may ask for votes now.
    pub(super) fn may_ask_for_votes(&self, ctx: &CallContext<'_>) -> bool {
        self.may_be_master(ctx) && !self.is_bound(ctx)
    }

    pub(super) fn may_be_master(&self, ctx: &CallContext<'_>) -> bool {
        let is_voter = self.table.electorate().contains(&ctx.me.id());
        is_voter && ctx.me.record().board.durable && self.abdicated_for().is_none()
    }

    /// Begins an election with a PreVote for the next term. The term itself rises only when a majority agrees.
    pub(super) fn ask_for_votes(&mut self, ctx: &mut CallContext<'_>) {
        self.schedule_retry(ctx);
        self.role = Role::PreCandidate(BTreeSet::from([ctx.me.id()]));

        let term = Term(self.term.0 + 1);
        let question = PreVote { term, last: self.durable };
        // The partner is no voter, but it may have a table that this board has forgotten (rule `voter-asks-partner`).
        if let Some(partner) = self.awaited_partner(ctx.me.id(), ctx.members, ctx.now) {
            self.want(ctx, partner);
            ctx.send(partner, question);
        }
        self.send_to_electorate(ctx, question);
        self.count_pre_votes(ctx);
    }

    /// Handles the answer to a PreVote. A refusal carries the term of the voter, and a grant the term that was asked for.
    pub(crate) fn on_pre_vote_ok(
        &mut self,
        ctx: &mut CallContext<'_>,
        from: NodeId,
        ok: PreVoteOk,
    ) {
        if !self.is_answer_to_us(ctx, from, ok.term) {
            return;
        }
        let Role::PreCandidate(granted) = &mut self.role else { return };

        if !ok.granted && ok.term > self.term {
            return self.enter_term(ctx, ok.term);
        }
        if ok.granted && ok.term.0 == self.term.0 + 1 {
            granted.insert(from);
            self.count_pre_votes(ctx);
        }
    }

    /// Handles the answer to a request for a vote.
    pub(crate) fn on_vote_ok(&mut self, ctx: &mut CallContext<'_>, from: NodeId, ok: VoteOk) {
        if !self.is_answer_to_us(ctx, from, ok.term) {
            return;
        }
        if ok.term > self.term {
            return self.enter_term(ctx, ok.term);
        }

        let Role::Candidate(votes) = &mut self.role else { return };
        if ok.granted && ok.term == self.term {
            votes.insert(from);
            self.count_votes(ctx);
        }
    }

    /// This node's vote for itself is durable, so it counts.
    pub(super) fn on_own_vote(&mut self, ctx: &mut CallContext<'_>) {
        if let Role::Candidate(votes) = &mut self.role {
            votes.insert(ctx.me.id());
            self.count_votes(ctx);
        }
    }

    /// Begins the next term and asks for real votes, if enough boards have granted the PreVote.
    fn count_pre_votes(&mut self, ctx: &mut CallContext<'_>) {
        let Role::PreCandidate(granted) = &self.role else { return };
        let partner = self.awaited_partner(ctx.me.id(), ctx.members, ctx.now);
        let has_majority = self.table.is_majority(|node| granted.contains(node));
        let partner_agrees = partner.is_none_or(|partner| granted.contains(&partner));
        if !has_majority || !partner_agrees || !self.may_ask_for_votes(ctx) {
            return;
        }

        self.term.0 += 1;
        self.become_candidate(ctx, BTreeSet::new());
        self.send_to_electorate(ctx, Vote { term: self.term, last: self.durable });
    }

    /// Becomes a candidate in the present term, with these votes of other boards.
    pub(super) fn become_candidate(&mut self, ctx: &mut CallContext<'_>, votes: BTreeSet<NodeId>) {
        self.vote = Some(ctx.me.id());
        self.role = Role::Candidate(votes);
        self.schedule_retry(ctx);
        // Also makes the length of this node's own future lease durable, so that it stays silent for that
        // long after a restart.
        self.persist_term(ctx, millis(self.preset.lease));
    }

    /// Becomes master if this candidate has won.
    fn count_votes(&mut self, ctx: &mut CallContext<'_>) {
        let Role::Candidate(votes) = &self.role else { return };
        let me = ctx.me.id();
        // The own vote is among them only when it is durable (rule `durable-before-sent`).
        let has_won = votes.contains(&me) && self.table.is_majority(|node| votes.contains(node));
        // The votes may have been in transit for long, so this node checks its own promise again.
        let is_held = self.promise.binds(ctx.now) && !self.is_successor();
        if !has_won || is_held {
            return;
        }

        self.role = Role::Leader(Box::new(Leadership::new(me, ctx.now, self.preset.lease)));
        self.master = Some(me);
        self.outage.on_elected(ctx.now, self.preset.lease);

        // The placement table that this node has inherited must be committed again in the new term before the node
        // decides anything.
        self.table.version.term = self.term;
        self.table.version.number += 1;
        self.persist_table(ctx);
        self.lead(ctx);
    }

    /// Keeps links to the other voters, so that they can elect a master together.
    pub(super) fn keep_links(&self, ctx: &mut CallContext<'_>) {
        let me = ctx.me.id();
        let electorate = self.table.electorate();
        if electorate.contains(&me) {
            for node in electorate.into_iter().filter(|node| *node != me) {
                self.want(ctx, node);
            }
        }
    }

    pub(super) fn send_to_electorate(
        &self,
        ctx: &mut CallContext<'_>,
        message: impl Into<Message>,
    ) {
        let message = message.into();
        let me = ctx.me.id();
        for node in self.table.electorate().into_iter().filter(|node| *node != me) {
            self.want(ctx, node);
            ctx.send(node, message.clone());
        }
    }
}
