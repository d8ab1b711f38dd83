//! Leases and takeover of the service. The comments name the counterparts of the functions in the core:
//! `failover/{active,active/renewal,grantor,standby,claims}.rs`.

use super::Rules;
use crate::faults::Fault;
use crate::state::{State, Table, Worker};

impl Rules {
    /// `on_renew` at the standby.
    pub(super) fn renew_pair(&self, next: &mut State, active: usize) -> Option<()> {
        let standby = 1 - active;
        let requester = next.workers[active];
        let board = &mut next.workers[standby];
        if next.owners[usize::from(requester.row)] != Some(active as u8)
            || board.row != requester.row
        {
            return None;
        }
        if board.restart_wait > 0 {
            return None;
        }
        board.promise = board.promise.max(self.promised(self.bounds.lease));
        self.send_grant(&mut next.workers[active], self.bounds.lease)
    }

    /// `on_renew` at a master. The grant is nested in the master's own lease, and is refused while the epoch
    /// is about to change.
    pub(super) fn renew_master(&self, next: &mut State, active: usize, at: usize) -> Option<()> {
        let table = self.committed_table(next, at)?;
        let row = next.workers[active].row;
        if table.epoch != row || usize::from(table.active) != active {
            return None;
        }
        let nests = !self.lacks(Fault::GrantsOutliveLeadership);
        let leadership = next.masters[at].leadership_mut()?;
        if leadership.granted > 0 && usize::from(leadership.granted_to) != active {
            return None;
        }
        let lease = if nests { leadership.lease.min(self.bounds.lease) } else { self.bounds.lease };
        (leadership.granted, leadership.granted_to) =
            (leadership.granted.max(self.promised(lease)), active as u8);
        self.send_grant(&mut next.workers[active], lease)
    }

    fn send_grant(&self, active: &mut Worker, lease: u8) -> Option<()> {
        active.grant = active.grant.max(lease);
        if !self.bounds.delays {
            active.take_grant();
        }
        Some(())
    }

    /// `start_if_allowed`. The first start under an epoch waits until the board's own promise to the former active has
    /// expired. A later start under the same epoch also stands for the end of a pause (rule `paused-until-lease`).
    pub(super) fn start(&self, next: &mut State, worker: usize) -> Option<()> {
        let is_active = next.known_active(worker) == Some(worker);
        let board = &mut next.workers[worker];
        let free = board.promise == 0 && board.restart_wait == 0;
        let is_allowed = free || board.began == board.row || self.lacks(Fault::NoOwnVote);
        if !is_active || board.runs != 0 || board.lease == 0 || !is_allowed {
            return None;
        }
        (board.runs, board.began) = (board.row, board.row);
        Some(())
    }

    /// `judge_take`: the standby has voted for itself, this is the master's vote.
    pub(super) fn take(&self, next: &mut State, worker: usize, master: usize) -> Option<()> {
        let table = self.committed_table(next, master)?;
        let bound =
            next.masters[master].leadership()?.granted > 0 && !self.lacks(Fault::TakesWhenBound);
        let has_asked = table.epoch == next.workers[worker].asked;
        if bound || !has_asked || usize::from(table.active) == worker {
            return None;
        }
        let reused = self.lacks(Fault::EpochReused);
        let epoch = if reused { table.epoch } else { table.epoch + 1 };
        self.propose(next, master, Table { epoch, active: worker as u8, ..table })
    }

    /// `Claimed::Restore`: an active asks for a new epoch for itself. The claim may be late.
    pub(super) fn new_epoch(&self, next: &mut State, worker: usize, master: usize) -> Option<()> {
        let table = self.committed_table(next, master)?;
        if usize::from(table.active) != worker || next.workers[worker].row < table.epoch {
            return None;
        }
        self.propose(next, master, Table { epoch: table.epoch + 1, ..table })
    }

    /// A crash, and the restart with durable data. The newest row of the placement table may be forgotten, because no
    /// board waits until it is durable.
    pub(super) fn crash_worker(
        &self,
        next: &mut State,
        worker: usize,
        row: u8,
        shim_lives: bool,
    ) -> Option<()> {
        let known = next.workers[worker].row;
        if row > known || row + 1 < known {
            return None;
        }
        next.crashes_left.1 = next.crashes_left.1.checked_sub(1)?;
        let active = next.owners[usize::from(row)] == Some(worker as u8);
        let board = &mut next.workers[worker];
        let restart_wait = self.promised(self.bounds.lease);
        let restart_wait = if self.lacks(Fault::NoGrantorSilence) { 0 } else { restart_wait };
        // A shim of another epoch than the one in the known row is stopped.
        let survives = shim_lives && board.runs != 0 && (board.runs == row || !active);
        let (runs, lease) = if survives { (board.runs, board.lease) } else { (0, 0) };
        let began = if board.began <= row { board.began } else { 0 };
        *board = Worker { row, began, runs, lease, grant: 0, promise: 0, restart_wait, ..*board };
        Some(())
    }

    /// Only with a planted fault: the standby starts the service as soon as its own promise has expired.
    pub(super) fn start_unvoted(&self, next: &mut State, worker: usize) -> Option<()> {
        let is_active = next.known_active(worker) == Some(worker);
        let board = &mut next.workers[worker];
        let busy = board.promise > 0 || board.restart_wait > 0 || board.runs != 0;
        if is_active || busy || board.row >= self.bounds.epochs {
            return None;
        }
        let row = board.row + 1;
        *board = Worker { row, began: row, runs: row, lease: self.bounds.lease, ..*board };
        next.claim_epoch(row, worker as u8);
        Some(())
    }

    /// The committed table of a master that may decide now (`Authority::leadership`). `None` while a change of the
    /// epoch is pending.
    pub(super) fn committed_table(&self, state: &State, master: usize) -> Option<Table> {
        let board = &state.masters[master];
        board.leadership().filter(|leadership| leadership.lease > 0 && leadership.committed)?;
        state.sent[usize::from(board.now.term)]
    }

    /// `propose`: a new version of the table is in transit.
    fn propose(&self, next: &mut State, master: usize, table: Table) -> Option<()> {
        let bound =
            self.defers_table(next, master, table) && !self.lacks(Fault::ProposesWhileSupporting);
        if bound || table.epoch > self.bounds.epochs {
            return None;
        }
        let leadership = next.masters[master].leadership_mut()?;
        (leadership.committed, leadership.durable) = (false, 0);
        next.sent[usize::from(table.term)] = Some(Table { number: table.number + 1, ..table });
        Some(())
    }
}

impl Worker {
    /// `on_grant`. A grant for another epoch was dropped when this board learned of the new epoch.
    pub(super) fn take_grant(&mut self) {
        self.lease = self.lease.max(core::mem::take(&mut self.grant));
    }
}

/// `watch_actives`, `may_take_at`. The timeout of T + t (lease and grace) is left out: it only makes a standby wait
/// longer.
pub(super) fn ask(next: &mut State, worker: usize) -> Option<()> {
    let is_active = next.known_active(worker) == Some(worker);
    let board = &mut next.workers[worker];
    if is_active || board.promise > 0 || board.restart_wait > 0 {
        return None;
    }
    board.asked = board.row;
    Some(())
}

/// `follow_active_rows`, `follow_standby_rows`. A container without an epoch is asked to stop, and may run
/// until its lease ends. On the same board the next container waits for that.
pub(super) fn learn(next: &mut State, worker: usize, epoch: u8) -> Option<()> {
    let active = usize::from(next.owners[usize::from(epoch)]?) == worker;
    let board = &mut next.workers[worker];
    if epoch <= board.row {
        return None;
    }
    let keeps = board.runs != 0 && (board.runs == epoch || !active);
    let (runs, lease) = if keeps { (board.runs, board.lease) } else { (0, 0) };
    let asked = if board.asked < epoch { 0 } else { board.asked };
    // The container has outlived its agent, and the row that it was started for is known again.
    let began = if active && runs == epoch { epoch } else { board.began };
    *board = Worker { row: epoch, began, runs, lease, grant: 0, asked, ..*board };
    Some(())
}
