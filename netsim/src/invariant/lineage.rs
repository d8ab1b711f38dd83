//! Every placement table that was ever written, and the table that it was made from.
//!
//! The invariants and the counters of a run use this module. It is not an invariant itself. The first board
//! that writes a version has made it, from the table that this board wrote or recovered last.

use std::collections::BTreeMap;

use hedgerow_core::interface::journal::Record;
use hedgerow_core::state::table::{Table, Version};

use crate::observe::{Observation, SimEvent};
use crate::queue::BoardIndex;

/// One version of the table.
#[derive(Clone, Debug)]
pub(crate) struct TableEntry {
    /// The board that created this version.
    pub(crate) by: BoardIndex,
    /// The parent version, if any.
    pub(crate) from: Option<Version>,
    /// The complete table.
    pub(crate) table: Table,
}

/// All versions of the table in one run.
pub(crate) struct Lineage {
    entries: BTreeMap<Version, TableEntry>,
    /// The version that each board wrote or recovered last.
    last: Vec<Option<Version>>,
}

/// The result of an observation.
pub(crate) enum Written {
    /// No table was written, or a copy of a known one.
    Nothing,
    /// A new version was written.
    New(Version),
    /// A known version was written with other content.
    Other(Version),
}

impl Lineage {
    pub(crate) fn new(boards: usize) -> Self {
        Self { entries: BTreeMap::new(), last: vec![None; boards] }
    }

    pub(crate) fn on(&mut self, seen: &Observation<'_>) -> Written {
        let last = &mut self.last[usize::from(seen.board)];
        match seen.what {
            SimEvent::Boot(boot) => *last = boot.durable.table.as_ref().map(|table| table.version),
            SimEvent::DiskLost => *last = None,
            what => {
                let Some((_, Record::Table(table))) = what.record() else {
                    return Written::Nothing;
                };
                let version = table.version;
                let from = last.replace(version);
                match self.entries.get(&version) {
                    Some(known) if known.table == **table => {}
                    Some(_) => return Written::Other(version),
                    None => {
                        let table = (**table).clone();
                        self.entries.insert(version, TableEntry { by: seen.board, from, table });
                        return Written::New(version);
                    }
                }
            }
        }
        Written::Nothing
    }

    pub(crate) fn get(&self, version: Version) -> Option<&TableEntry> {
        self.entries.get(&version)
    }

    /// The version with this term and number, of the newest generation that has one.
    pub(crate) fn find(&self, term: u64, number: u64) -> Option<Version> {
        let is_match = |version: &&Version| version.term.0 == term && version.number == number;
        self.entries.keys().rev().find(is_match).copied()
    }

    /// Whether `later` was made from `earlier`, in any number of steps.
    pub(crate) fn extends(&self, later: Version, earlier: Version) -> bool {
        let mut at = Some(later);
        while let Some(version) = at {
            if version == earlier {
                return true;
            }
            at = self.entries.get(&version).and_then(|entry| entry.from);
            if at.is_some_and(|from| from >= version) {
                return false;
            }
        }
        false
    }
}
