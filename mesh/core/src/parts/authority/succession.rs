//! Succession: a master hands its role to another voter, the successor (rule `heir-inherits-promises`).
//!
//! ```text
//! master     steps down, writes its vote for the next term ──Handover──▶
//! successor                           writes its own vote: two of three ──App──▶ leads
//! ```
//!
//! An election must wait until the lease of the last master is over, because the new master knows nothing of the
//! leases that were granted under it. The successor need not wait: the vote of the master says how long these may
//! run, and the successor takes no service away from its active during that time. The voters stay bound towards all
//! other candidates. So if the successor fails, the next election is as late as after a crash.
//!
//! Raft has a transfer of leadership too (Ongaro's thesis, section 3.10).

use core::time::Duration;
use std::collections::BTreeSet;

use super::rank::Rank;
use super::{Authority, Role};
use crate::base::id::{NodeId, Term};
use crate::base::machine::Time;
use crate::base::promises::promised;
use crate::parts::call_context::CallContext;
use crate::state::table::Version;
use crate::wire::WIRE_HANDS_OVER;
use crate::wire::authority::{Clearance, Handover};

/// The state of a leadership transfer, as the former master or as the successor.
#[derive(Default, Debug)]
pub(super) struct Succession {
    /// The term for which this board has voted for a successor, and its last placement table as master.
    handed_over: Option<(Term, Version)>,
    /// The term for which this board is the successor.
    successor_in: Option<Term>,
    /// Leases that earlier masters granted may run until this time.
    inherited_until: Time,
}

impl Authority {
    /// This board is about to stop. If it is master, it hands its role over as soon as it can. Returns whether
    /// there is a reason to call again.
    pub(crate) fn transfer_leadership(&mut self, ctx: &mut CallContext<'_>) -> bool {
        let Role::Leader(_) = &self.role else {
            return self.has_handed_over() && ctx.directory.version().term < self.term;
        };
        let is_possible = self.judge_withdrawal(ctx, &ctx.me.id()) != Clearance::Needed
            && self.table.voters.iter().any(|node| self.could_inherit(ctx, node));
        if is_possible && self.waiting.is_empty() {
            self.hand_over(ctx);
        }
        is_possible
    }

    /// Steps down in favour of a successor. Returns false, and does nothing, if no voter could lead at once.
    pub(super) fn hand_over(&mut self, ctx: &mut CallContext<'_>) -> bool {
        let Some(successor) = self.successor(ctx) else { return false };
        self.record_issued(ctx);
        self.step_down(ctx, &format!("it hands its role over to {}", ctx.name_of(&successor)));

        self.term.0 += 1;
        self.vote = Some(successor);
        self.succession.handed_over = Some((self.term, self.table.version));
        self.persist_term(ctx, 0);
        true
    }

    /// The voter that can lead at once. As in an election, health and the network path count first. Next, a board that is
    /// not a standby is preferred, since a standby on the master's board would have to move.
    pub(super) fn successor(&self, ctx: &CallContext<'_>) -> Option<NodeId> {
        let Role::Leader(leadership) = &self.role else { return None };
        self.leadership(ctx.now)?;

        if let Some(receiver) = self.vote_receiver(ctx) {
            // Only that board can end the move, even if it has become unfit since.
            let can_lead = self.committed == self.table.version && self.supports(ctx, &receiver);
            return can_lead.then_some(receiver);
        }
        if !self.is_settled() {
            return None;
        }

        let me = ctx.me.id();
        let is_ready = |node: &&NodeId| {
            self.could_inherit(ctx, node)
                && self.supports(ctx, node)
                && leadership.peer(node).durable >= self.table.version
                && self.table.is_majority(|voter| *voter == me || voter == *node)
        };

        let preference = |node: &NodeId| {
            let rank = Rank::of(ctx.members.get(node)?);
            let stands_by = self.table.rows.iter().filter(|row| row.standby == Some(*node));
            Some((ctx.members.is_sick(node), rank.path(), stands_by.count(), rank, *node))
        };
        self.table
            .voters
            .iter()
            .filter(is_ready)
            .filter_map(preference)
            .min()
            .map(|(.., node)| node)
    }

    /// Whether `node` may become the successor.
    pub(super) fn could_inherit(&self, ctx: &CallContext<'_>, node: &NodeId) -> bool {
        let board = ctx.members.get(node).map(|member| &member.record.board);
        *node != ctx.me.id()
            && board.is_some_and(|board| board.durable && board.wire.1 >= WIRE_HANDS_OVER)
            && !self.table.is_draining_or_leaving(node)
            && !self.withdraws(ctx, node)
            && ctx.members.fault(node).is_none()
    }

    /// Whether this board has voted for a successor in the present term.
    pub fn has_handed_over(&self) -> bool {
        self.succession.handed_over.is_some_and(|(term, _)| term == self.term)
    }

    /// Sends the vote for the successor, now that it is durable.
    pub(super) fn send_handover(&self, ctx: &mut CallContext<'_>, successor: NodeId) {
        let Some((term, last)) = self.succession.handed_over else { return };
        // The promise covers this board's leases as master, and those that it inherited itself.
        let binds_ms = self.promise.until().since(ctx.now).as_nanos().div_ceil(1_000_000);
        let binds_ms = u32::try_from(binds_ms).unwrap_or(u32::MAX);
        ctx.send(successor, Handover { term, last, binds_ms });
    }

    /// The master has stepped down, and votes for this board.
    pub(crate) fn on_handover(&mut self, ctx: &mut CallContext<'_>, from: NodeId, vote: Handover) {
        let follows = self.master == Some(from) && self.term.0.checked_add(1) == Some(vote.term.0);
        let is_current = self.durable == vote.last && self.table.version == vote.last;
        // A forgotten promise may be one to another master (rule `restart-silence`).
        let is_eligible = self.may_be_master(ctx) && ctx.now >= self.restart_wait_until;
        if !follows || !is_current || !is_eligible {
            return;
        }

        let until = ctx.now + promised(Duration::from_millis(u64::from(vote.binds_ms)));
        self.succession.inherited_until = self.succession.inherited_until.max(until);
        self.promise.hold_until(until);

        self.enter_term(ctx, vote.term);
        self.succession.successor_in = Some(vote.term);
        self.become_candidate(ctx, BTreeSet::from([from]));
    }

    /// Whether this board is the successor in the present term. Its promise to the last master does not keep it from
    /// winning then.
    pub(super) fn is_successor(&self) -> bool {
        self.succession.successor_in == Some(self.term)
    }

    /// Whether an active may still run on a lease of an earlier master.
    pub(crate) fn inherits(&self, now: Time) -> bool {
        now < self.succession.inherited_until
    }
}
