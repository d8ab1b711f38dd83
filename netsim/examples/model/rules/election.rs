//! The election and the work of a master. The comment of each function starts with the names of its counterparts in the
//! core: `authority/{candidate,voter,leadership,changes}.rs`.

use super::Rules;
use crate::faults::Fault;
use crate::state::{Leadership, MASTERS, Master, Role, State, Table, Voted};

impl Rules {
    /// `may_ask_for_votes`, `count_pre_votes`. The pre-vote is left out, because it changes nothing at the receiver.
    /// So a board asks for votes whenever it may. From refusals a candidate has learned the terms of the
    /// others.
    pub(super) fn start_election(
        &self,
        next: &mut State,
        candidate: usize,
        term: u8,
    ) -> Option<()> {
        let newest = next.masters.iter().map(|m| m.now.term).max()?;
        let board = &mut next.masters[candidate];
        let is_allowed = board.promise == 0 && board.leadership().is_none();
        if !is_allowed || term <= board.now.term || term > newest + 1 {
            return None;
        }
        board.now = Voted { term, vote: Some(candidate as u8) };
        board.role = Role::Candidate(0);
        self.write(next, candidate)
    }

    /// `on_vote`.
    pub(super) fn vote(&self, next: &mut State, candidate: usize, voter: usize) -> Option<()> {
        let requester = next.masters[candidate];
        let Role::Candidate(_) = requester.role else { return None };
        let board = &mut next.masters[voter];
        let term = requester.now.term;
        let bound = self.is_bound(board) && !self.lacks(Fault::VotesWhileBound);
        if bound || board.now.term > term {
            return None;
        }
        self.enter_term(board, term);
        let older = requester.table < board.table && !self.lacks(Fault::StaleTableWins);
        if older || board.now.vote.is_some() {
            // The voter has at least learned the term. No other board can observe that before the term is durable.
            return None;
        }
        board.now.vote = Some(candidate as u8);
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
        let board = &mut next.masters[voter];
        if board.disk == board.now {
            return None;
        }
        board.store();
        let own = board.now.vote == Some(voter as u8);
        if own || !self.is_bound(board) || self.lacks(Fault::VotesWhileBound) {
            answer_candidate(next, voter);
        }
        Some(())
    }

    /// `on_app`. The master's lease counts from when the heartbeat was *sent*. The model sends the heartbeat now,
    /// because an earlier heartbeat would only give a shorter lease.
    pub(super) fn heartbeat(&self, next: &mut State, master: usize, voter: usize) -> Option<()> {
        let term = next.masters[master].leadership().map(|_| next.masters[master].now.term)?;
        let lease = self.bounds.lease;
        let board = &mut next.masters[voter];
        if board.now.term > term {
            return None;
        }
        self.follow(board, term);
        board.promise = board.promise.max(self.promised(lease));
        // During the wait after a restart, a voter's answer does not extend the lease.
        let counts = board.restart_wait == 0;
        let leadership = next.masters[master].leadership_mut()?;
        if counts {
            leadership.answer = lease;
        }
        if !self.bounds.delays {
            leadership.take_answer();
        }
        Some(())
    }

    /// `take_offered`, `on_table_stored`. The placement table may come late, in any term that the board still follows.
    pub(super) fn copy(&self, next: &mut State, term: usize, voter: usize) -> Option<()> {
        let table = next.sent[term]?;
        // A master has checked its promise before it proposed the table.
        let follows = next.masters[voter].leadership().is_none()
            || next.masters[voter].now.term != table.term;
        if follows
            && self.defers_table(next, voter, table)
            && !self.lacks(Fault::WritesWhileSupporting)
        {
            return None;
        }
        let board = &mut next.masters[voter];
        if usize::from(board.now.term) > term || board.table >= table {
            return None;
        }
        if follows {
            self.follow(board, table.term);
        }
        board.table = table;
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
        if leadership.committed || !chosen {
            return None;
        }
        leadership.committed = true;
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
        let board = &mut next.masters[master];
        board.role = Role::Follower;
        board.now = board.disk;
        board.support.promise = 0;
        let silence = self.promised(self.bounds.lease);
        board.restart_wait = if self.lacks(Fault::NoRestartSilence) { 0 } else { silence };
        board.promise = board.restart_wait;
        Some(())
    }

    /// `is_bound`: whether a board must not vote. It is bound by its own lease as master, by a promise to another
    /// master, or by a promise that it may have forgotten in a restart.
    fn is_bound(&self, board: &Master) -> bool {
        board.promise > 0 || board.leadership().is_some_and(|leadership| leadership.lease > 0)
    }

    fn follow(&self, board: &mut Master, term: u8) {
        self.enter_term(board, term);
        board.role = Role::Follower;
        if board.disk.term < term {
            // The first heartbeat of a term is answered once the term is durable.
            board.store();
        }
    }

    fn enter_term(&self, board: &mut Master, term: u8) {
        if board.now.term < term {
            self.step_down(board);
            board.now = Voted { term, vote: None };
        }
    }

    /// `step_down`: a former master is still bound by the leases that it issued (rule `issued-lease-binds`).
    fn step_down(&self, board: &mut Master) {
        let issued = board.leadership().map_or(0, |leadership| leadership.lease);
        if !self.lacks(Fault::ForgetsWhatItIssued) {
            board.promise = board.promise.max(issued);
        }
        board.role = Role::Follower;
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
    let board = &mut next.masters[candidate];
    let Role::Candidate(votes) = board.role else { return None };
    if !is_majority(votes) || votes & 1 << candidate == 0 || board.promise > 0 {
        return None;
    }
    board.role = Role::Leader(Leadership::default());
    // The new master must commit its table under its own term before it decides anything.
    let table = Table { term: board.now.term, number: 0, ..board.table };
    next.sent[usize::from(table.term)] = Some(table);
    Some(())
}

/// Sends a vote. The vote counts if the candidate still asks for votes in that term.
fn answer_candidate(next: &mut State, voter: usize) {
    let voted = next.masters[voter].now;
    let Some(candidate) = voted.vote else { return };
    let before = core::mem::replace(&mut next.masters[voter].answered, voted);
    next.voted_twice |= before.term == voted.term && before.vote.is_some_and(|b| b != candidate);
    let receiver = &mut next.masters[usize::from(candidate)];
    if let Role::Candidate(votes) = &mut receiver.role
        && receiver.now.term == voted.term
    {
        *votes |= 1 << voter;
    }
}

fn is_majority(bits: u8) -> bool {
    bits.count_ones() as usize * 2 > MASTERS
}
