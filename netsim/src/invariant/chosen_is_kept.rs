//! A master says that a placement table is chosen (committed) only when a majority of the table's voters has it on
//! disk.
//!
//! While the voters change, this is a majority of the old voters and of the new ones. A table that an
//! identity once had on disk counts even if the disk was lost since, because the voter's answer may have been
//! in transit.

use std::collections::BTreeMap;

use hedgerow_core::base::id::NodeId;
use hedgerow_core::interface::io::{Effect, Event};
use hedgerow_core::state::table::Version;

use super::Invariant;
use super::kept::{self, Disks};
use super::lineage::Lineage;
use crate::observe::{Finding, Findings, Observation, SimEvent};

pub(super) struct ChosenIsKept {
    disks: Disks,
    lineage: Lineage,
    /// The newest table that each identity ever had on disk.
    newest_stored: BTreeMap<NodeId, Version>,
}

impl ChosenIsKept {
    pub(super) fn new(boards: usize) -> Self {
        let (disks, lineage) = (Disks::new(boards), Lineage::new(boards));
        Self { disks, lineage, newest_stored: BTreeMap::new() }
    }

    fn is_on_majority(&self, version: Version) -> bool {
        let Some(entry) = self.lineage.get(version) else { return false };
        let has =
            |node: &&NodeId| self.newest_stored.get(*node).is_some_and(|newest| *newest >= version);
        [Some(&entry.table.voters), entry.table.incoming.as_ref()]
            .into_iter()
            .flatten()
            .all(|side| side.iter().filter(has).count() > side.len() / 2)
    }
}

impl Invariant for ChosenIsKept {
    fn name(&self) -> &'static str {
        "what-is-chosen-is-kept"
    }

    fn means(&self) -> &'static str {
        "A master says that a table is chosen only when a majority of its voters has the table on \
         disk."
    }

    fn wants(&self) -> u16 {
        kept::WANTS
    }

    fn on(&mut self, seen: &Observation<'_>, findings: &mut Findings) {
        let _copy_or_new = self.lineage.on(seen);
        if self.disks.on(seen) {
            let disk = self.disks.of(seen.board);
            if let Some(node) = disk.node {
                let newest = self.newest_stored.entry(node).or_default();
                *newest = (*newest).max(disk.table);
            }
        }
        let SimEvent::Effect(Effect::Event(Event::TableChosen { term, number, .. })) = seen.what
        else {
            return;
        };
        if !self.lineage.find(*term, *number).is_some_and(|version| self.is_on_majority(version)) {
            let text = format!(
                "says that table {number} of term {term} is chosen, but too few voters have it on disk"
            );
            let board = Some(seen.board);
            findings.push(Finding { at: seen.at, rule: self.name(), board, text });
        }
    }
}
