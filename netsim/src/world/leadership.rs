//! Which boards believe that they are master, in true time, and whether the mesh has a master again after the
//! faults.
//!
//! Three things must be true some time after the last fault. There is exactly one master
//! ([`Plan::master_bound`](crate::plan::Plan::master_bound)). Every member names it. And if three boards are
//! up, three living boards are voters ([`Plan::voters_bound`](crate::plan::Plan::voters_bound)). If so many
//! voters were lost forever that nobody can be elected, only an operator can help. Such a run has lost its quorum:
//! it is counted, and these rules do not apply.

use std::collections::{BTreeMap, BTreeSet};

use hedgerow_core::base::id::NodeId;
use hedgerow_core::state::table::{Table, Version};

use super::World;
use crate::evidence::{Evidence, Master};
use crate::observe::{Belief, What};
use crate::queue::BoardIndex;

/// The number of voters, if this many boards are up.
const VOTERS: usize = 3;

/// The voters of one table. Deciding needs a majority of each set.
type Sides = Vec<BTreeSet<NodeId>>;

/// The voters of the newest chosen table, and of the tables after it.
#[derive(Default, Debug)]
pub(super) struct Deciders {
    /// The voters of tables that were written after the newest chosen one.
    written: BTreeMap<Version, Sides>,
    chosen: Sides,
}

impl Deciders {
    /// A board has written a table.
    pub(super) fn written(&mut self, table: &Table) {
        let sides = || [Some(&table.voters), table.incoming.as_ref()].into_iter().flatten();
        let sides = || sides().map(|side| side.iter().copied().collect()).collect();
        self.written.entry(table.version).or_insert_with(sides);
    }

    /// A master has announced that this table is chosen.
    pub(super) fn chosen(&mut self, term: u64, number: u64) {
        let is_it = |version: &&Version| version.term.0 == term && version.number == number;
        let Some(version) = self.written.keys().rev().find(is_it).copied() else { return };
        let mut later = self.written.split_off(&version);
        self.chosen = later.remove(&version).unwrap_or_default();
        self.written = later;
    }

    fn electorate(&self) -> BTreeSet<NodeId> {
        self.chosen.iter().flatten().copied().collect()
    }

    /// Whether a majority of the voters is there for each table that may be the newest one left.
    fn can_decide(&self, there: impl Fn(&NodeId) -> bool) -> bool {
        let most = |side: &BTreeSet<NodeId>| {
            side.iter().filter(|node| there(node)).count() > side.len() / 2
        };
        let mut tables = self.written.values().chain([&self.chosen]);
        !self.chosen.is_empty() && tables.all(|sides| sides.iter().all(most))
    }
}

impl World {
    /// After every call: shows what the node believes, if that has changed.
    pub(super) fn note_belief(&mut self, board: BoardIndex) {
        let now = self.now;
        let state = self.board(board);
        let local = state.clock.local(now);
        let belief = state.node.as_ref().and_then(|node| node.leadership(local));
        if belief != state.belief {
            state.belief = belief;
            self.convert_belief(board);
        }
    }

    /// Shows what a node believes, converted to true time by the current rate of its clock.
    pub(super) fn convert_belief(&mut self, board: BoardIndex) {
        let state = &self.boards[usize::from(board)];
        let table = state.node.as_ref().map(|node| node.authority().table());
        let generation = table.map_or(0, |table| table.version.generation.0);
        let belief = state.belief.map(|(term, until)| Belief {
            generation,
            term: term.0,
            until: state.clock.when(until),
        });
        self.see(board, What::Belief(belief));
    }

    /// All boards that believe at this moment that they are master.
    pub(super) fn masters(&self) -> Vec<Master> {
        let believes = self.boards.iter().filter_map(|board| {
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
        believes.collect()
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

    /// Whether nobody can be elected, although every voter runs or has left in order. Then the mesh has let
    /// boards go that it needed. This is judged by the newest table that was ever chosen, since only an older
    /// table may be left if voters lost their disks. It is also judged by the newest table that is left: it
    /// may name voters that were never confirmed and have lost their disks.
    pub(super) fn needed_who_left(&self) -> bool {
        let chosen = self.deciders.electorate();
        let Some(left) = self.newest_table().map(Table::electorate) else { return false };
        // A mesh that all boards have left needs none.
        if left.is_empty() {
            return false;
        }
        let there = |id: &_| {
            let of = self.boards.iter().find(|board| board.id == *id);
            of.is_some_and(|board| board.node.is_some() || board.has_left)
        };
        !self.can_elect() && !chosen.is_empty() && chosen.union(&left).all(there)
    }

    /// Whether nobody can be elected, although most voters of the known tables run. No fault excuses that.
    pub(super) fn deciders_forgot(&self) -> bool {
        let there = |id: &NodeId| self.boards.iter().any(|b| b.id == *id && b.node.is_some());
        !self.can_elect() && self.deciders.can_decide(there)
    }

    /// Whether three living boards are voters, if three boards run.
    pub(super) fn judge_voters(&self, evidence: &Evidence) -> Result<(), String> {
        let [master] = evidence.masters.as_slice() else {
            return Err("there is not exactly one master".to_owned());
        };
        let alive =
            |id: &_| self.boards.iter().any(|board| board.id == *id && board.node.is_some());
        let living = master.voters.iter().filter(|id| alive(id)).count();
        let needed = VOTERS.min(evidence.members().count());
        let right = needed < VOTERS
            || (master.settled && master.voters.len() == VOTERS && living == VOTERS);
        if right { Ok(()) } else { Err(format!("only {living} living boards are voters")) }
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
        let mut deciders = Deciders::default();
        let can = |deciders: &Deciders, there: &[u8]| {
            deciders.can_decide(|id| there.iter().any(|number| board(*number) == *id))
        };
        assert!(!can(&deciders, &[1, 2, 3]), "no voters are known");
        deciders.written(&table(1, &[1], None));
        deciders.chosen(1, 1);
        assert!(can(&deciders, &[1]) && !can(&deciders, &[2, 3]));
        deciders.written(&table(2, &[1], Some(&[1, 2, 3])));
        assert!(!can(&deciders, &[1]), "the second table may be chosen");
        assert!(can(&deciders, &[1, 3]) && !can(&deciders, &[2, 3]));
        deciders.chosen(1, 2);
        deciders.written(&table(3, &[1, 2, 3], None));
        deciders.chosen(1, 3);
        assert!(can(&deciders, &[2, 3]) && !can(&deciders, &[1]));
    }
}
