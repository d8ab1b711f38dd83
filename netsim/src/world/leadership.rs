//! Which boards believe that they are master, in true time, and whether the mesh has a master again after the
//! faults.
//!
//! Three things must be true some time after the last fault. There is exactly one master
//! ([`Plan::master_bound`](crate::plan::Plan::master_bound)). Every member names that master. And if three boards are
//! up, three running boards are voters ([`Plan::voters_bound`](crate::plan::Plan::voters_bound)). If too many voters
//! were lost forever to elect a master, only an operator can help. Such a run has lost its quorum: it is counted, and
//! these rules do not apply.

use std::collections::{BTreeMap, BTreeSet};

use hedgerow_core::base::id::NodeId;
use hedgerow_core::state::table::{Table, Version};

use super::World;
use crate::evidence::{Evidence, Master};
use crate::observe::{Belief, SimEvent};
use crate::queue::BoardIndex;

/// The number of voters, if enough boards are up.
const VOTERS: usize = 3;

/// The voters of one placement table: one set, or the old and the new set during a change. A decision needs a majority
/// of each set.
type Sides = Vec<BTreeSet<NodeId>>;

/// The voters of the newest committed table, and of the tables after it.
#[derive(Default, Debug)]
pub(super) struct VoterSets {
    /// The voters of tables that were written after the newest committed one.
    written: BTreeMap<Version, Sides>,
    committed: Sides,
}

impl VoterSets {
    /// A board has written a table.
    pub(super) fn written(&mut self, table: &Table) {
        let sides = || [Some(&table.voters), table.incoming.as_ref()].into_iter().flatten();
        let sides = || sides().map(|side| side.iter().copied().collect()).collect();
        self.written.entry(table.version).or_insert_with(sides);
    }

    /// A master has announced that this table is committed.
    pub(super) fn committed(&mut self, term: u64, number: u64) {
        let is_match = |version: &&Version| version.term.0 == term && version.number == number;
        let Some(version) = self.written.keys().rev().find(is_match).copied() else { return };
        let mut later = self.written.split_off(&version);
        self.committed = later.remove(&version).unwrap_or_default();
        self.written = later;
    }

    fn electorate(&self) -> BTreeSet<NodeId> {
        self.committed.iter().flatten().copied().collect()
    }

    /// Whether a majority of the voters is there for each table that may be the newest one left.
    pub(super) fn can_decide(&self, present: impl Fn(&NodeId) -> bool) -> bool {
        let has_majority = |side: &BTreeSet<NodeId>| {
            side.iter().filter(|node| present(node)).count() > side.len() / 2
        };
        let mut tables = self.written.values().chain([&self.committed]);
        !self.committed.is_empty() && tables.all(|sides| sides.iter().all(has_majority))
    }
}

impl World {
    /// Called after every call of a node. Tells the observers if the node's lease as master has changed.
    pub(super) fn report_master_lease(&mut self, board: BoardIndex) {
        let now = self.now;
        let state = self.board(board);
        let local = state.clock.local(now);
        let belief = state.node.as_ref().and_then(|node| node.leadership(local));
        if belief != state.belief {
            state.belief = belief;
            self.convert_belief(board);
        }
    }

    /// Tells the observers about a node's lease as master, converted to true time by the current rate of its clock.
    pub(super) fn convert_belief(&mut self, board: BoardIndex) {
        let state = &self.boards[usize::from(board)];
        let table = state.node.as_ref().map(|node| node.authority().table());
        let generation = table.map_or(0, |table| table.version.generation.0);
        let belief = state.belief.map(|(term, until)| Belief {
            generation,
            term: term.0,
            until: state.clock.when(until),
        });
        self.see(board, SimEvent::Belief(belief));
    }

    /// All boards that believe at this moment that they are master.
    pub(super) fn masters(&self) -> Vec<Master> {
        let masters = self.boards.iter().filter_map(|board| {
            let node = board.node.as_ref()?;
            let (_, until) = board.belief?;
            let table = node.authority().table();
            (board.clock.local(self.now) < until).then(|| Master {
                board: board.index,
                id: board.id,
                voters: table.electorate(),
                settled: table.incoming.is_none(),
            })
        });
        masters.collect()
    }

    /// Whether a running board could win an election: its table must be as new as those of a majority of its
    /// voters.
    pub(super) fn can_elect(&self) -> bool {
        let running: Vec<(_, &Table)> = self
            .boards
            .iter()
            .filter_map(|board| Some((board.id, board.node.as_ref()?.authority().table())))
            .collect();
        running.iter().any(|(id, mine)| {
            let grants = |node| {
                running.iter().any(|(id, table)| *id == node && table.version <= mine.version)
            };
            let sides = [Some(&mine.voters), mine.incoming.as_ref()];
            let all = sides
                .into_iter()
                .flatten()
                .all(|side| side.iter().filter(|node| grants(**node)).count() > side.len() / 2);
            all && mine.electorate().contains(id)
        })
    }

    /// Whether no master can be elected, although every voter runs or has left gracefully. Then the mesh has let boards
    /// leave that it needed. The check uses the newest table that was ever committed, since only an older table may
    /// remain if voters lost their disks. It also uses the newest remaining table, which may name voters that were
    /// never confirmed and have lost their disks.
    pub(super) fn lost_quorum_by_leaving(&self) -> bool {
        let committed = self.voter_sets.electorate();
        let Some(left) = self.newest_table().map(Table::electorate) else { return false };
        // A mesh that all boards have left needs no master.
        if left.is_empty() {
            return false;
        }
        let present = |id: &_| {
            let of = self.boards.iter().find(|board| board.id == *id);
            of.is_some_and(|board| board.node.is_some() || board.has_left)
        };
        !self.can_elect() && !committed.is_empty() && committed.union(&left).all(present)
    }

    /// Whether no master can be elected, although most voters of the known tables run. That is a bug under any fault.
    pub(super) fn majority_cannot_elect(&self) -> bool {
        let present = |id: &NodeId| self.boards.iter().any(|b| b.id == *id && b.node.is_some());
        !self.can_elect() && self.voter_sets.can_decide(present)
    }

    /// Whether three living boards are voters, if three boards run.
    pub(super) fn check_voters(&self, evidence: &Evidence) -> Result<(), String> {
        let [master] = evidence.masters.as_slice() else {
            return Err("there is not exactly one master".to_owned());
        };
        let alive =
            |id: &_| self.boards.iter().any(|board| board.id == *id && board.node.is_some());
        let living = master.voters.iter().filter(|id| alive(id)).count();
        let needed = VOTERS.min(evidence.members().count());
        let is_met = needed < VOTERS
            || (master.settled && master.voters.len() == VOTERS && living == VOTERS);
        if is_met { Ok(()) } else { Err(format!("only {living} living boards are voters")) }
    }
}

#[cfg(test)]
mod tests {
    use hedgerow_core::base::bounded::List;
    use hedgerow_core::base::id::{PublicKey, Term};
    use hedgerow_core::state::table::Generation;

    use super::*;

    #[test]
    fn a_majority_must_run_for_every_table_that_may_be_the_newest() {
        let board = |number: u8| PublicKey([number; 32]);
        let voters = |numbers: &[u8]| List::capped(numbers.iter().map(|number| board(*number)));
        let table = |number, now: &[u8], incoming: Option<&[u8]>| Table {
            version: Version { generation: Generation(0), term: Term(1), number },
            voters: voters(now),
            incoming: incoming.map(voters),
            ..Table::default()
        };
        let mut voter_sets = VoterSets::default();
        let can = |voter_sets: &VoterSets, present: &[u8]| {
            voter_sets.can_decide(|id| present.iter().any(|number| board(*number) == *id))
        };
        assert!(!can(&voter_sets, &[1, 2, 3]), "no voters are known");
        voter_sets.written(&table(1, &[1], None));
        voter_sets.committed(1, 1);
        assert!(can(&voter_sets, &[1]) && !can(&voter_sets, &[2, 3]));
        voter_sets.written(&table(2, &[1], Some(&[1, 2, 3])));
        assert!(!can(&voter_sets, &[1]), "the second table may be chosen");
        assert!(can(&voter_sets, &[1, 3]) && !can(&voter_sets, &[2, 3]));
        voter_sets.committed(1, 2);
        voter_sets.written(&table(3, &[1, 2, 3], None));
        voter_sets.committed(1, 3);
        assert!(can(&voter_sets, &[2, 3]) && !can(&voter_sets, &[1]));
    }
}
