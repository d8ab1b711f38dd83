//! Rule `voters-extend-lease`: a majority of the voters extends the lease of the active without a master. Each of these
//! voters "supports" the active: it promises not to write a placement table that moves the service for some time.
//!
//! A table is committed only when a majority has written it. So one of these voters has supported the active, and has
//! deferred the table until its promise was over.

use super::{Leases, Rules};
use crate::faults::Fault;
use crate::state::{Board, MASTERS, Master, Role, State, Support, Table, Worker};

impl Rules {
    /// The request of an active arrives at a voter. The request needs no term and no master, and the voter may be in
    /// its wait after a restart. In the core, a voter also refuses while an offered table waits. That refusal only lets
    /// the promise expire, so the model leaves it out.
    pub(super) fn support(&self, next: &mut State, active: usize, voter: usize) -> Option<()> {
        let (node, epoch) = (&next.masters[voter], next.workers[active].row);
        let leads = self.committed_table(next, voter).is_some();
        if next.known_active(active) != Some(active) || leads || node.board != Board::Current {
            return None;
        }
        // A master has begun to write the table that it has proposed.
        let table =
            node.leadership().and(next.sent[usize::from(node.now.term)]).unwrap_or(node.table);
        let is_allowed = match self.fault {
            Some(Fault::SupportsAfterMove) => true,
            // The table with this epoch is only in the voter's memory.
            Some(Fault::SupportsBeforeDurable) if epoch > table.epoch => {
                !self.defers_table(next, voter, Table { active: active as u8, ..table })
            }
            _ => table.epoch == epoch && usize::from(table.active) == active,
        };
        if !is_allowed {
            return None;
        }
        let lease = self.bounds.lease;
        next.masters[voter].support = Support { epoch, lease, promise: self.promised(lease) };
        if !self.bounds.delays {
            self.count_support(next, active);
        }
        Some(())
    }

    /// The answers of the voters arrive. The lease lasts as long as a majority supports it.
    pub(super) fn count_support(&self, next: &mut State, active: usize) {
        if next.known_active(active) != Some(active) {
            return;
        }
        let node = &mut next.workers[active];
        let left = |support: Support| if support.epoch == node.row { support.lease } else { 0 };
        let mut leases = next.masters.map(|voter| left(voter.support));
        leases.sort_unstable();
        let needed = if self.lacks(Fault::OneSupporterIsEnough) { 1 } else { MASTERS / 2 + 1 };
        node.lease = node.lease.max(leases[MASTERS - needed]);
    }

    /// Whether a promise as a supporter, remembered or forgotten, forbids this voter to write the table.
    pub(crate) fn defers_table(&self, state: &State, voter: usize, table: Table) -> bool {
        let node = &state.masters[voter];
        if self.bounds.leases == Leases::Grants || node.board != Board::Current {
            return false;
        }
        let holder = state.owners[usize::from(node.support.epoch)];
        let remembered = node.support.promise > 0 && holder != Some(table.active);
        let forgotten = node.restart_wait > 0 && node.table.active != table.active;
        remembered || (forgotten && !self.lacks(Fault::ForgetsItsSupport))
    }

    /// A voter restarts with an older release, which ignores the rule. This also models a board that has always had
    /// that release: until its restart, the board acts like a voter that gets no request.
    pub(super) fn restart_older(&self, next: &mut State, voter: usize) -> Option<()> {
        if next.masters[voter].support.promise > 0 && !self.lacks(Fault::DowngradesWhileBound) {
            return None;
        }
        next.masters[voter].board = Board::Older;
        self.crash_master(next, voter)
    }

    /// The present master and the standby are one board, and it dies while the service runs on its grants.
    pub(super) fn die(&self, next: &mut State, master: usize) -> Option<()> {
        self.committed_table(next, master)?;
        let [active, standby] = next.workers;
        let unsupported = next.masters.iter().all(|voter| voter.support.lease == 0);
        if next.death.is_some() || active.runs != standby.row || !unsupported {
            return None;
        }
        next.death = Some(self.bounds.lease);
        next.workers[1] = Worker { row: standby.row, ..Worker::default() };
        let node = &mut next.masters[master];
        *node = Master {
            board: Board::Dead,
            role: Role::Follower,
            promise: 0,
            restart_wait: 0,
            ..*node
        };
        Some(())
    }
}

/// Whether an event is possible after the board of master and standby has died. The dead board must not change. The
/// service must not start, so a service that runs has never stopped since the failure.
pub(super) fn is_possible_after_death(before: &State, after: &State) -> bool {
    let mut masters = before.masters.iter().zip(&after.masters);
    masters.all(|(before, after)| before.board != Board::Dead || before == after)
        && before.workers[1] == after.workers[1]
        && after.workers[0].runs <= before.workers[0].runs
}
