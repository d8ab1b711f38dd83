//! The election and the work of a master: `authority/{candidate,voter,leadership,changes}.rs`.

use super::Rules;
use crate::faults::Fault;
use crate::state::{Leadership, MASTERS, Master, Role, State, Table, Voted};

impl Rules {
    /// `may_ask_for_votes`, `count_pre_votes`. The pre-vote is left out, because it changes nothing at the receiver.
    /// So a board asks for votes whenever it may. From refusals a candidate has learned the terms of the
    /// others.
    pub(super) fn stand(&self, next: &mut State, candidate: usize, term: u8) -> Option<()> {
        let newest = next.masters.iter().map(|m| m.now.term).max()?;
        let one = &mut next.masters[candidate];
        let may = one.promise == 0 && one.leadership().is_none();
        if !may || term <= one.now.term || term > newest + 1 {
            return None;
        }
        one.now = Voted { term, vote: Some(candidate as u8) };
        one.role = Role::Standing(0);
        self.write(next, candidate)
    }

    /// `on_vote`.
    pub(super) fn vote(&self, next: &mut State, candidate: usize, voter: usize) -> Option<()> {
        let asks = next.masters[candidate];
        let Role::Standing(_) = asks.role else { return None };
        let one = &mut next.masters[voter];
        let term = asks.now.term;
        let bound = self.is_bound(one) && !self.lacks(Fault::VotesWhileBound);
        if bound || one.now.term > term {
            return None;
        }
        self.enter_term(one, term);
        let older = asks.table < one.table && !self.lacks(Fault::StaleTableWins);
        if older || one.now.vote.is_some() {
            // The voter has at least heard of the term. No other board hears of that before it is durable.
            return None;
        }
        one.now.vote = Some(candidate as u8);
        if self.lacks(Fault::VoteBeforeDurable) {
            answer_candidate(next, voter);
        }
        self.write(next, voter)
    }

    /// Begins to write. The data is durable some time later.
    fn write(&self, next: &mut State, voter: usize) -> Option<()> {
        if self.bounds.delays { Some(()) } else { self.persist(next, voter) }
    }

    /// `on_term_stored`, `on_own_vote`.
    pub(super) fn persist(&self, next: &mut State, voter: usize) -> Option<()> {
        let one = &mut next.masters[voter];
        if one.disk == one.now {
            return None;
        }
        one.store();
        let own = one.now.vote == Some(voter as u8);
        if own || !self.is_bound(one) || self.lacks(Fault::VotesWhileBound) {
            answer_candidate(next, voter);
        }
        Some(())
    }

    /// `on_app`, and at the master the time that counts from when the heartbeat was *sent*. It is sent now,
    /// because an earlier heartbeat would only be worth less.
    pub(super) fn beat(&self, next: &mut State, master: usize, voter: usize) -> Option<()> {
        let term = next.masters[master].leadership().map(|_| next.masters[master].now.term)?;
        let lease = self.bounds.lease;
        let one = &mut next.masters[voter];
        if one.now.term > term {
            return None;
        }
        self.follow(one, term);
        one.promise = one.promise.max(self.promised(lease));
        // While a voter is silent, its answer counts for no lease.
        let counts = one.silent == 0;
        let leadership = next.masters[master].leadership_mut()?;
        if counts {
            leadership.answer = lease;
        }
        if !self.bounds.delays {
            leadership.take_answer();
        }
        Some(())
    }

    /// `take_offered`, `on_table_stored`. The table may come late, in any term that the board still follows.
    pub(super) fn copy(&self, next: &mut State, term: usize, voter: usize) -> Option<()> {
        let table = next.sent[term]?;
        // A master has checked its promise before it proposed the table.
        let follows = next.masters[voter].leadership().is_none()
            || next.masters[voter].now.term != table.term;
        if follows
            && self.keeps_back(next, voter, table)
            && !self.lacks(Fault::WritesWhileSupporting)
        {
            return None;
        }
        let one = &mut next.masters[voter];
        if usize::from(one.now.term) > term || one.table >= table {
            return None;
        }
        if follows {
            self.follow(one, table.term);
        }
        one.table = table;
        let of_term = |master: &&mut Master| master.now.term == table.term;
        let masters = next.masters.iter_mut().filter(of_term);
        masters
            .filter_map(Master::leadership_mut)
            .for_each(|leadership| leadership.durable |= 1 << voter);
        Some(())
    }

    /// `count_acks`.
    pub(super) fn commit(&self, next: &mut State, master: usize) -> Option<()> {
        let table = next.sent[usize::from(next.masters[master].now.term)]?;
        let leadership = next.masters[master].leadership_mut()?;
        let chosen = is_majority(leadership.durable) || self.lacks(Fault::ServesBeforeChosen);
        if leadership.settled || !chosen {
            return None;
        }
        leadership.settled = true;
        next.claim_epoch(table.epoch, table.active);
        Some(())
    }

    /// `lead`, `enter_term`: the master has no lease, or a voter answered with a higher term.
    pub(super) fn resign(&self, next: &mut State, master: usize) -> Option<()> {
        let leadership = next.masters[master].leadership()?;
        let term = next.masters[master].now.term;
        let outdated = next.masters.iter().any(|other| other.now.term > term);
        if leadership.lease > 0 && !outdated {
            return None;
        }
        self.step_down(&mut next.masters[master]);
        Some(())
    }

    /// A crash, and the restart with durable data. A board that stays away for longer is the same as a board
    /// that does nothing for some time.
    pub(super) fn crash_master(&self, next: &mut State, master: usize) -> Option<()> {
        next.crashes_left.0 = next.crashes_left.0.checked_sub(1)?;
        let one = &mut next.masters[master];
        one.role = Role::Follower;
        one.now = one.disk;
        one.support.promise = 0;
        let silence = self.promised(self.bounds.lease);
        one.silent = if self.lacks(Fault::NoRestartSilence) { 0 } else { silence };
        one.promise = one.silent;
        Some(())
    }

    /// `is_bound`: by its own lease as master, by a promise to another master, or by a forgotten one.
    fn is_bound(&self, one: &Master) -> bool {
        one.promise > 0 || one.leadership().is_some_and(|leadership| leadership.lease > 0)
    }

    fn follow(&self, one: &mut Master, term: u8) {
        self.enter_term(one, term);
        one.role = Role::Follower;
        if one.disk.term < term {
            // The first heartbeat of a term is answered once the term is durable.
            one.store();
        }
    }

    fn enter_term(&self, one: &mut Master, term: u8) {
        if one.now.term < term {
            self.step_down(one);
            one.now = Voted { term, vote: None };
        }
    }

    /// `step_down`: leases that it issued as master still bind it (rule `issued-lease-binds`).
    fn step_down(&self, one: &mut Master) {
        let issued = one.leadership().map_or(0, |leadership| leadership.lease);
        if !self.lacks(Fault::ForgetsWhatItIssued) {
            one.promise = one.promise.max(issued);
        }
        one.role = Role::Follower;
    }
}

impl Leadership {
    /// `on_app_ok`.
    pub(super) fn take_answer(&mut self) {
        self.lease = self.lease.max(core::mem::take(&mut self.answer));
    }
}

impl Master {
    fn store(&mut self) {
        self.disk = self.now;
        if self.answered.term < self.disk.term {
            // This is no longer needed, because a durable term never falls.
            self.answered = Voted::default();
        }
    }
}

/// `count_votes`. The candidate's own promise is checked again.
pub(super) fn win(next: &mut State, candidate: usize) -> Option<()> {
    let one = &mut next.masters[candidate];
    let Role::Standing(votes) = one.role else { return None };
    if !is_majority(votes) || votes & 1 << candidate == 0 || one.promise > 0 {
        return None;
    }
    one.role = Role::Leader(Leadership::default());
    // The new master must have its table chosen under its own term before it decides anything.
    let table = Table { term: one.now.term, number: 0, ..one.table };
    next.sent[usize::from(table.term)] = Some(table);
    Some(())
}

/// A vote leaves. It counts if the candidate still asks for votes in that term.
fn answer_candidate(next: &mut State, voter: usize) {
    let voted = next.masters[voter].now;
    let Some(candidate) = voted.vote else { return };
    let before = core::mem::replace(&mut next.masters[voter].answered, voted);
    next.voted_twice |= before.term == voted.term && before.vote.is_some_and(|b| b != candidate);
    let stands = &mut next.masters[usize::from(candidate)];
    if let Role::Standing(votes) = &mut stands.role
        && stands.now.term == voted.term
    {
        *votes |= 1 << voter;
    }
}

fn is_majority(bits: u8) -> bool {
    bits.count_ones() as usize * 2 > MASTERS
}
