//! Two boards are never master at the same true time.
//!
//! When a node says that it is master until some time, other boards may rely on this until then. So the claim
//! counts whatever happens to the node: a pause, a cut, a shorter lease later, a step-down or a crash. Two
//! terms of one board are also two claims, because a master that is elected again must not forget the leases
//! that it issued before (rule `issued-lease-binds`). The world knows all clocks, so both ends of a claim are
//! true times.
//!
//! There is one exception. A master that has handed its role over claims nothing more, and its successor may lead at
//! once. Until the old claim ends, the successor takes no service from its active, and does not change the voters (rule
//! `heir-inherits-promises`).

use std::collections::BTreeMap;

use hedgerow_core::base::id::NodeId;
use hedgerow_core::interface::io::Effect;
use hedgerow_core::interface::journal::Record;
use hedgerow_core::state::table::{Row, Table};
use hedgerow_core::wire::Message;

use super::Invariant;
use crate::observe::{Belief, Finding, Findings, Observation, SimEvent, kind};
use crate::queue::BoardIndex;
use crate::time::{Nanos, Seconds};

#[derive(Default)]
pub(super) struct OneLeader {
    /// For each generation and term: the board, and the latest end of a lease that it claimed.
    claims: BTreeMap<(u32, u64), (BoardIndex, Nanos)>,
    /// For each generation and term whose master has handed its role over: the successor.
    successors: BTreeMap<(u32, u64), NodeId>,
    /// The present identity of each board, and the last placement table that it wrote.
    nodes: BTreeMap<BoardIndex, NodeId>,
    tables: BTreeMap<BoardIndex, Table>,
}

impl OneLeader {
    fn claim(&mut self, seen: &Observation<'_>, belief: Belief) -> Option<String> {
        let Belief { generation, term, until } = belief;
        let leadership = (generation, term);
        let (by, end) = self.claims.entry(leadership).or_insert((seen.board, until));
        *end = (*end).max(until);
        if *by != seen.board {
            return Some(format!("is master in term {term}, although n{by} won that term"));
        }
        if until <= seen.at {
            return None;
        }
        if self.successors.contains_key(&leadership) {
            return Some(format!(
                "is master in term {term}, although it has handed that role over"
            ));
        }
        let overlaps = |(other, (_, end)): &(&(u32, u64), &(BoardIndex, Nanos))| {
            **other != leadership
                && *end > seen.at
                && !self.inherits(seen.board, leadership, **other)
        };
        let ((_, other), (board, end)) = self.claims.iter().rev().find(overlaps)?;
        Some(format!(
            "is master in term {term} until {}, although n{board} is master in term {other} until {}",
            Seconds(until),
            Seconds(*end)
        ))
    }

    /// Whether handovers lead from the `earlier` term to this term of this board.
    fn inherits(
        &self,
        board: BoardIndex,
        (generation, term): (u32, u64),
        earlier: (u32, u64),
    ) -> bool {
        let successor = |term| self.successors.get(&(generation, term));
        earlier.0 == generation
            && earlier.1 < term
            && (earlier.1..term).all(|term| successor(term).is_some())
            && successor(term - 1) == self.nodes.get(&board)
    }

    /// Describes how a table that the successor of a master writes violates the invariant, if it does.
    fn write(&mut self, seen: &Observation<'_>, table: &Table) -> Option<String> {
        let before = self.tables.insert(seen.board, table.clone())?;
        let leadership = (table.version.generation.0, table.version.term.0);
        let binds = |(earlier, (_, end)): &(&(u32, u64), &(BoardIndex, Nanos))| {
            *end > seen.at && self.inherits(seen.board, leadership, **earlier)
        };
        let (_, (board, end)) = self.claims.iter().rev().find(binds)?;
        let is_taken = |row: &&Row| {
            !row.released && before.row(&row.instance()).is_some_and(|it| it.active != row.active)
        };
        let what = match table.rows.iter().find(is_taken) {
            Some(row) => format!("agrees to a takeover of {}", row.instance()),
            // The successor may end the move of the only vote, since the next voter is the successor itself.
            None if table.incoming.is_some() && table.incoming != before.incoming => {
                "changes the voters".to_owned()
            }
            None => return None,
        };
        Some(format!("{what}, although leases of master n{board} may run until {}", Seconds(*end)))
    }

    fn violation(&mut self, seen: &Observation<'_>) -> Option<String> {
        match seen.what {
            SimEvent::Belief(Some(belief)) => return self.claim(seen, belief),
            SimEvent::Boot(boot) => _ = self.nodes.insert(seen.board, boot.node),
            SimEvent::Sent(Effect::Send { to, message: Message::Handover(vote) }, _) => {
                self.successors.insert((vote.last.generation.0, vote.last.term.0), *to);
            }
            SimEvent::Effect(Effect::Persist { record: Record::Table(table), .. }) => {
                return self.write(seen, table);
            }
            _ => {}
        }
        None
    }
}

impl Invariant for OneLeader {
    fn name(&self) -> &'static str {
        "reigns-never-overlap"
    }

    fn means(&self) -> &'static str {
        "There is never more than one master: no board becomes master while another one may still \
         believe that it is master."
    }

    fn wants(&self) -> u16 {
        kind::BELIEF | kind::LIFECYCLE | kind::SENT | kind::EFFECT
    }

    fn on(&mut self, seen: &Observation<'_>, findings: &mut Findings) {
        if let Some(text) = self.violation(seen) {
            let board = Some(seen.board);
            findings.push(Finding { at: seen.at, rule: self.name(), board, text });
        }
    }
}
