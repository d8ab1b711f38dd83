//! Voters change in two steps: a joint placement table first, then its new side alone (rule `joint-majority`).
//!
//! One exception: a mesh that is recovered by force begins again with one voter, the board that makes its
//! first table.
//!
//! Each table is checked when it is first written, against the table that it was made from.

use hedgerow_core::base::id::NodeId;

use super::Invariant;
use super::lineage::{Lineage, Written};
use crate::observe::{Finding, Findings, Observation, SimEvent, kind};

pub(super) struct JointChange {
    lineage: Lineage,
    /// The current identity of each board.
    nodes: Vec<Option<NodeId>>,
}

impl JointChange {
    pub(super) fn new(boards: usize) -> Self {
        Self { lineage: Lineage::new(boards), nodes: vec![None; boards] }
    }
}

impl Invariant for JointChange {
    fn name(&self) -> &'static str {
        "voters-change-by-joint-tables"
    }

    fn means(&self) -> &'static str {
        "The voters change in two steps: first the old and the new voters decide together, then \
         the new ones alone."
    }

    fn wants(&self) -> u16 {
        kind::LIFECYCLE | kind::EFFECT
    }

    fn on(&mut self, seen: &Observation<'_>, findings: &mut Findings) {
        if let SimEvent::Boot(boot) = seen.what {
            self.nodes[usize::from(seen.board)] = Some(boot.node);
        }
        let Written::New(version) = self.lineage.on(seen) else { return };
        let Some(new) = self.lineage.get(version) else { return };
        let Some(old) = new.from.and_then(|from| self.lineage.get(from)) else { return };
        let (by, new, old) = (self.nodes[usize::from(new.by)], &new.table, &old.table);
        let stays =
            new.voters == old.voters && (new.incoming == old.incoming || old.incoming.is_none());
        let ends = new.incoming.is_none() && Some(&new.voters) == old.incoming.as_ref();
        let is_recovery = new.version.generation > old.version.generation
            && new.incoming.is_none()
            && new.voters.iter().eq(by.iter());
        if !old.voters.is_empty() && !stays && !ends && !is_recovery {
            let text = format!("makes table {version:?}, which replaces the voters in one step");
            let board = Some(seen.board);
            findings.push(Finding { at: seen.at, rule: self.name(), board, text });
        }
    }
}
