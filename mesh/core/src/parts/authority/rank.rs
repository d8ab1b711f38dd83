//! Rank: the order in which boards ask for votes.
//!
//! A board that all others can reach without a relay asks first, and among equal ones the strongest. A metered board asks
//! late, and a witness last. Rank excludes no board (rule `rank-never-excludes`), so a mesh of 1 GB
//! boards has a master too. Uptime is not part of it, since every restart would change the order.

use core::cmp::Reverse;

use crate::base::id::NodeId;
use crate::state::members::{Member, Members};
use crate::state::table::Table;
use crate::trust::record::{Class, Reachability};

/// "At least 4 GB" (Das and Sidhanta), as such a board reports it, bytes.
pub const STRONG_MEMORY_BYTES: u64 = (7 << 30) / 2;

/// Sorts boards, the best first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Rank {
    is_witness: bool,
    link_cost: u16,
    reachable: Reverse<bool>,
    class: Reverse<Class>,
    strong: Reverse<bool>,
    cores: Reverse<u16>,
    node: NodeId,
}

impl Rank {
    /// The rank of a member.
    pub fn of(member: &Member) -> Self {
        let board = &member.record.board;
        Self {
            is_witness: board.is_witness(),
            link_cost: member.record.link_cost,
            class: Reverse(board.class),
            strong: Reverse(board.memory_bytes >= STRONG_MEMORY_BYTES),
            cores: Reverse(board.cores),
            reachable: Reverse(member.record.reachability == Reachability::Public),
            node: member.record.node,
        }
    }

    /// The part of the rank that says how well other boards reach this one. A witness counts as the farthest.
    pub(super) fn path(&self) -> (bool, u16, Reverse<bool>) {
        (self.is_witness, self.link_cost, self.reachable)
    }
}

/// The place of `node` among the voters; the board at place 0 asks for votes first.
pub fn place(table: &Table, members: &Members, node: &NodeId) -> u32 {
    let Some(mine) = members.get(node).map(Rank::of) else { return 0 };
    let is_drained = table.is_draining_or_leaving(node);
    let is_ahead = |other: &NodeId| match (table.is_draining_or_leaving(other), is_drained) {
        (false, true) => true,
        (true, false) => false,
        _ => members.get(other).is_some_and(|member| Rank::of(member) < mine),
    };
    u32::try_from(table.electorate().iter().filter(|other| is_ahead(other)).count()).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::bounded::List;
    use crate::parts::call_context::samples::TestBoard;

    #[test]
    fn each_voter_has_its_own_place_and_a_drained_one_has_the_last() {
        let mut board = TestBoard::new();
        let mut voters = [1, 2, 3].map(|number| board.peer(number));
        voters.sort();
        let mut table = Table { voters: List::capped(voters), ..Table::default() };
        let places = |table: &Table| voters.map(|voter| place(table, &board.members, &voter));
        assert_eq!(places(&table), [0, 1, 2], "equal boards by their ids");
        table.drained = vec![voters[0]];
        assert_eq!(places(&table), [2, 0, 1]);
    }

    #[test]
    fn reachability_counts_first_then_class_then_memory_then_cores() {
        let mut board = TestBoard::new();
        let node = board.peer(1);
        let member = board.members.get(&node).expect("a member").clone();
        let rank = |change: fn(&mut crate::trust::record::NodeRecord)| {
            let mut member = member.clone();
            change(&mut member.record);
            Rank::of(&member)
        };
        let of_class = rank(|record| record.board.class = Class::Med);
        let strong = rank(|record| record.board.memory_bytes = 3_758_096_384);
        let weak = rank(|record| {
            (record.board.memory_bytes, record.board.cores) = (3_758_096_383, 8);
        });
        let reachable = rank(|record| record.reachability = Reachability::Public);
        let plain = rank(|_| ());
        let hidden = rank(|record| record.reachability = Reachability::Private);
        let metered =
            rank(|record| (record.reachability, record.link_cost) = (Reachability::Public, 100));
        assert!(reachable < of_class && of_class < strong && strong < weak && weak < plain);
        assert!(plain < metered);
        let witness = rank(|record| {
            record.reachability = Reachability::Public;
            record.board.runtimes = crate::trust::record::Board::witness_runtimes();
        });
        assert!(metered < witness && metered.path() < witness.path());
        assert_eq!(plain, hidden, "unknown counts as not reachable");
    }
}
