//! The voter: answers candidates and masters. Whatever a restart must not forget of a promise is durable before the
//! answer is sent (rule `durable-before-sent`).

use core::time::Duration;
use std::collections::BTreeSet;

use super::{Authority, PendingAck, Role};
use crate::base::id::{NodeId, Term};
use crate::base::promises::LEASE_MAX;
use crate::interface::journal::VoterState;
use crate::parts::call_context::CallContext;
use crate::state::table::{Table, Version};
use crate::state::voters::{Confirmation, can_sign};
use crate::wire::authority::{App, AppOk, PreVote, PreVoteOk, Signs, Vote, VoteOk};
use crate::wire::failover::WantSpec;

/// A term may be this much higher than this board's own.
const TERM_LEAP_MAX: u64 = 1 << 32;
/// Neighbours that are asked for a missing order, besides the boards that should have it.
const ASKED_MAX: usize = 8;
/// Orders that are asked for at the same time.
const WANTED_AT_ONCE: usize = 8;

impl Authority {
    /// Tells a board whether it would get this vote. The question changes neither the term nor the vote.
    pub(crate) fn on_pre_vote(
        &mut self,
        ctx: &mut CallContext<'_>,
        from: NodeId,
        question: PreVote,
    ) {
        if !self.may_lead(ctx, from, question.last) || !self.is_plausible(ctx, from, question.term)
        {
            return;
        }

        let newer_here = question.last < self.table.version;
        if newer_here {
            self.return_table(ctx, from);
        }

        let is_free = !self.is_bound(ctx);
        let granted = is_free && !newer_here && question.term > self.term;
        // A refusal contains this board's own term. Otherwise a candidate that is behind would ask for the same term
        // forever.
        let term = if granted { question.term } else { self.term };
        ctx.send(from, PreVoteOk { term, granted });

        if is_free && newer_here && self.may_ask_for_votes(ctx) {
            // The other board cannot win, so this one asks for votes soon; otherwise both would wait for each
            // other (rule `election-timer-reset`). It keeps to the order of rank: the other board asks
            // several voters, and if all of them became candidates at the same moment, they would split the
            // votes.
            self.next_attempt = self.next_attempt.min(ctx.now + self.place(ctx));
        }
    }

    /// Answers a request for a vote. A vote is sent only when it is durable.
    pub(crate) fn on_vote(&mut self, ctx: &mut CallContext<'_>, from: NodeId, request: Vote) {
        if !self.may_lead(ctx, from, request.last) || !self.is_plausible(ctx, from, request.term) {
            return;
        }

        if self.is_bound(ctx) || request.term < self.term {
            ctx.send(from, VoteOk { term: self.term, granted: false });
            return;
        }
        if request.term > self.term {
            self.enter_term(ctx, request.term);
        }

        // Every chosen table is on a majority, so at least one voter refuses an old candidate (rule `newest-table-wins`).
        let newer_here = request.last < self.table.version;
        let has_voted_for_another = self.vote.is_some_and(|vote| vote != from);
        if newer_here || has_voted_for_another {
            ctx.send(from, VoteOk { term: self.term, granted: false });
            return;
        }

        self.vote = Some(from);
        self.schedule_retry(ctx);
        if self.stored.term == self.term && self.stored.vote == self.vote {
            ctx.send(from, VoteOk { term: self.term, granted: true });
        } else {
            // `on_term_stored` sends the vote.
            self.persist_term(ctx, 0);
        }
    }

    /// Handles the heartbeat of a master: promises the lease, takes the table, and answers.
    pub(crate) fn on_app(&mut self, ctx: &mut CallContext<'_>, from: NodeId, app: App) {
        let lease = Duration::from_millis(u64::from(app.lease_ms));
        let has_future_table =
            app.table.as_ref().is_some_and(|table| table.version.term > app.term);
        if lease > LEASE_MAX || has_future_table {
            return ctx.misbehaved(from, "a heartbeat that contradicts the protocol");
        }

        if !self.may_lead(ctx, from, app.committed) || !self.is_plausible(ctx, from, app.term) {
            return;
        }

        // Each forced recovery begins a new generation. Terms are compared only within one generation.
        let generation = self.table.version.generation;
        if !self.table.voters.is_empty() && app.generation != generation {
            // A master of an earlier generation learns by gossip that its mesh was recovered by force. A
            // master of a later one counts here as soon as its placement table has come.
            let Some(table) = app.table.filter(|_| app.generation > generation) else { return };
            if !ctx.directory.voters().are_those_of(&table) {
                return ctx.request_voter_changes([from]);
            }
            return self.adopt(ctx, *table);
        }

        if app.term < self.term {
            // The newer term in this answer makes that master step down.
            ctx.send(from, AppOk { term: self.term, sent: 0, durable: self.durable });
            return;
        }
        if app.term > self.term {
            self.enter_term(ctx, app.term);
        }

        match &self.role {
            Role::Leader(_) => return ctx.misbehaved(from, "a second master in one term"),
            Role::PreCandidate(_) | Role::Candidate(_) => self.role = Role::Follower,
            Role::Follower => {}
        }
        if self.leave_shared_term(ctx, from) {
            return;
        }

        // The sender is the master of this term. This voter promises to elect no other one during the lease.
        self.master = Some(from);
        self.master_due = ctx.now + lease / 4;
        self.outage.on_master_seen(ctx.now);
        self.promise.extend(ctx.now, lease);
        self.schedule(ctx, self.promise.until());
        self.keep_links(ctx);

        if let Some(table) = app.table {
            self.offered = Some((app.term, table));
        }
        self.take_offered(ctx);
        if self.table.version >= app.committed {
            self.committed = self.committed.max(app.committed);
        }

        // After a restart this voter may have forgotten a promise to another master. Until that promise is
        // over, its answer must not count for a lease. The value 0 confirms none.
        let sent = if ctx.now < self.restart_wait_until { 0 } else { app.sent };
        self.answer_heartbeat(ctx, PendingAck { to: from, sent, lease_ms: app.lease_ms });
    }

    /// Sends the answer to a heartbeat, at once or when its promise is durable.
    fn answer_heartbeat(&mut self, ctx: &mut CallContext<'_>, ack: PendingAck) {
        if self.stored.term < self.term || self.stored.lease_ms < ack.lease_ms {
            // The first heartbeat of a term, or a longer lease than ever before. A restart must not forget
            // either, so the answer waits for the disk.
            let is_writing = self.pending_ack.replace(ack).is_some();
            if !is_writing {
                self.persist_term(ctx, ack.lease_ms);
            }
            return;
        }

        self.want_specs(ctx);
        self.confirm(ctx, ack.to, ack.sent);
    }

    /// A term, perhaps with a vote, is durable. Sends the answer that waited for it.
    pub(super) fn on_term_stored(&mut self, ctx: &mut CallContext<'_>, stored: VoterState) {
        if stored.term != self.term {
            return;
        }

        if let Some(pending_ack) = self.pending_ack {
            if stored.lease_ms < pending_ack.lease_ms {
                // A heartbeat has asked for a longer lease during the write.
                return self.persist_term(ctx, pending_ack.lease_ms);
            }
            self.pending_ack = None;
            return self.confirm(ctx, pending_ack.to, pending_ack.sent);
        }

        // No heartbeat has waited for this write, so a vote may have.
        let Some(candidate) = stored.vote.filter(|vote| Some(*vote) == self.vote) else { return };
        if candidate == ctx.me.id() {
            self.on_own_vote(ctx);
        } else if self.has_handed_over() {
            self.send_handover(ctx, candidate);
        } else if !self.is_bound(ctx) {
            ctx.send(candidate, VoteOk { term: self.term, granted: true });
        }
    }

    /// A table is durable: tells the master, or counts it if this node is the master.
    pub(crate) fn on_table_stored(&mut self, ctx: &mut CallContext<'_>) {
        match (&self.role, self.master) {
            (Role::Leader(_), _) => self.count_acks(ctx),
            (_, Some(master)) if self.stored.term == self.term => self.confirm(ctx, master, 0),
            _ => {}
        }
    }

    /// Answers a heartbeat with the version of the table that is durable here. Signs that table until it is committed.
    fn confirm(&self, ctx: &mut CallContext<'_>, master: NodeId, sent: u64) {
        let durable = self.complete(ctx);
        let me = ctx.me.id();
        // A table of an earlier term had another master. The master of this term proposes it again.
        let is_in_flight = durable == self.table.version && durable > self.committed;
        let can_both_sign = can_sign(ctx.members, &me) && can_sign(ctx.members, &master);
        if is_in_flight && durable.term == self.term && can_both_sign {
            let confirmation = Confirmation::of(&self.table, master, ctx.members);
            let signature = confirmation.sign(ctx.me.keypair());
            ctx.send(master, Signs { version: durable, signature });
        }

        ctx.send(master, AppOk { term: self.term, sent, durable });
    }

    /// Stores the table that the master of this term sent last, as soon as every order that the table names is here
    /// (rule `orders-with-table`). Otherwise the master's disk might be lost, and this board might be elected with a
    /// table whose orders no board has. No later master could then commit a table.
    pub(crate) fn take_offered(&mut self, ctx: &mut CallContext<'_>) {
        let is_current = |(term, table): &(Term, Box<Table>)| {
            *term == self.term && table.version > self.table.version
        };
        let Some((term, table)) = self.offered.take().filter(is_current) else { return };

        // This board must know the voters of the table. Otherwise, if the master dies, nobody can prove to the
        // other boards that these are the voters (rule `signed-tables`).
        if !ctx.directory.voters().are_those_of(&table) {
            self.offered = Some((term, table));
            ctx.request_voter_changes(self.master);
            return;
        }
        if ctx.specs.missing(&table).next().is_some() {
            self.offered = Some((term, table));
            return self.want_specs(ctx);
        }
        if self.must_defer(ctx, &table) {
            // The next heartbeat tries again (rule `voters-extend-lease`).
            self.offered = Some((term, table));
            return;
        }

        self.table = *table;
        self.persist_table(ctx);
    }

    /// The version of this board's durable table, if every order that it names is here too.
    fn complete(&self, ctx: &CallContext<'_>) -> Version {
        let has_all_orders = ctx.specs.missing(&self.table).next().is_none();
        if has_all_orders { self.durable } else { Version::default() }
    }

    /// The tables whose orders this board needs: its newest one, and one that waits for its orders.
    pub(crate) fn tables(&self) -> impl Iterator<Item = &Table> + Clone {
        let offered = self.offered.iter().map(|(_, table)| &**table);
        core::iter::once(&self.table).chain(offered)
    }

    /// Asks for the orders (signed specifications) that its tables name and this board lacks. It asks the voters, the
    /// master, the boards that the row names, and some neighbours. A master may lack orders too, if it got its table in
    /// a forced recovery. Each order is asked for at most once in half a heartbeat.
    pub(super) fn want_specs(&mut self, ctx: &mut CallContext<'_>) {
        let me = ctx.me.id();
        // A follower stores the table, but gets the orders of other services only when a master makes it a voter.
        let is_addressed = self.offered.is_some() || ctx.now < self.master_due;
        if !is_addressed && self.table.has_as_follower_only(&me) {
            return;
        }

        let missing = self.tables().flat_map(|table| ctx.specs.missing(table));
        let missing: BTreeSet<_> = missing.take(WANTED_AT_ONCE).collect();

        let retry_after = self.preset.heartbeat / 2;
        self.wanted.retain(|hash, at| missing.contains(hash) && ctx.now.since(*at) < retry_after);
        let mut due = missing;
        due.retain(|hash| !self.wanted.contains_key(hash));
        self.wanted.extend(due.iter().map(|hash| (*hash, ctx.now)));

        for hash in due {
            let row = self.tables().flat_map(|table| &table.rows).find(|row| row.spec == hash);
            let named = row.into_iter().flat_map(|row| [Some(row.active), row.standby]);
            let mut asked: BTreeSet<NodeId> = self.table.electorate();
            asked.extend(named.chain([self.master]).flatten());
            asked.extend(ctx.links.usable().take(ASKED_MAX));
            asked.remove(&me);

            for node in asked {
                self.want(ctx, node);
                ctx.send(node, WantSpec { hash });
            }
        }
    }

    /// Whether `node` may be master, as far as this board knows (rule `signed-tables`). If not, and `node` has a newer
    /// table, this board asks for the signed tables that prove the change of voters. `node` repeats its message.
    fn may_lead(&self, ctx: &mut CallContext<'_>, node: NodeId, table: Version) -> bool {
        let announced = ctx.table().map(Table::electorate);
        let is_known_voter = ctx.directory.voters().may_vote(&node)
            || self.table.electorate().contains(&node)
            || announced.is_some_and(|voters| voters.contains(&node));

        if !is_known_voter && table > self.table.version {
            ctx.request_voter_changes([node]);
        }
        is_known_voter
    }

    /// Whether elections can have led to this term. If a board accepted any number, one wrong message could
    /// use up the highest term there is.
    pub(super) fn is_plausible(&self, ctx: &mut CallContext<'_>, from: NodeId, term: Term) -> bool {
        let plausible = term.0 <= self.term.0.saturating_add(TERM_LEAP_MAX);
        if !plausible {
            ctx.misbehaved(from, "a term that no election can have reached");
        }
        plausible
    }

    /// Whether this node is master and prepares that board to become a voter.
    pub(crate) fn is_learner(&self, node: &NodeId) -> bool {
        matches!(&self.role, Role::Leader(leadership)
            if leadership.learners.contains(node) || leadership.partner == Some(*node))
    }

    /// Whether an answer counts: it comes from a voter, a learner or the partner, and its term is plausible.
    pub(super) fn is_answer_to_us(
        &self,
        ctx: &mut CallContext<'_>,
        from: NodeId,
        term: Term,
    ) -> bool {
        let was_asked = self.is_learner(&from)
            || self.table.electorate().contains(&from)
            || self.awaited_partner(ctx.me.id(), ctx.members, ctx.now) == Some(from);
        was_asked && self.is_plausible(ctx, from, term)
    }

    /// Whether this node may not vote now: it is master itself, it promised a lease to a master, or it may
    /// have forgotten such a promise.
    pub(super) fn is_bound(&self, ctx: &CallContext<'_>) -> bool {
        let is_leading = matches!(&self.role, Role::Leader(leader) if ctx.now < leader.issued());
        is_leading || self.promise.binds(ctx.now)
    }
}
