//! The chosen (committed) placement tables form one linear history.
//!
//! No version ever has two contents, and of any two committed versions the later one descends from the earlier one. The
//! order in time does not matter: a former master may learn late that an older version of its own was committed. Each
//! generation has a history of its own, because a mesh that was recovered by force continues from the table of one
//! board. Tables that other boards committed meanwhile are lost, and the operator has accepted that.

use std::collections::BTreeSet;

use hedgerow_core::interface::io::{Effect, Event};
use hedgerow_core::state::table::Version;

use super::Invariant;
use super::lineage::{Lineage, Written};
use crate::observe::{Finding, Findings, Observation, SimEvent, kind};

pub(super) struct OneOrder {
    lineage: Lineage,
    chosen: BTreeSet<Version>,
}

impl OneOrder {
    pub(super) fn new(boards: usize) -> Self {
        Self { lineage: Lineage::new(boards), chosen: BTreeSet::new() }
    }

    fn choose(&mut self, term: u64, number: u64) -> Result<(), String> {
        let Some(version) = self.lineage.find(term, number) else {
            return Err(format!(
                "table {number} of term {term} is chosen, but no board has written it"
            ));
        };
        self.chosen.insert(version);
        let before = self.chosen.range(..version).next_back().copied();
        let after = self.chosen.range(version..).nth(1).copied();
        for (earlier, later) in [(before, Some(version)), (Some(version), after)] {
            if let (Some(earlier), Some(later)) = (earlier, later)
                && later.generation == earlier.generation
                && !self.lineage.extends(later, earlier)
            {
                return Err(format!(
                    "{later:?} and {earlier:?} are both chosen, but the later one was not made from the earlier one"
                ));
            }
        }
        Ok(())
    }
}

impl Invariant for OneOrder {
    fn name(&self) -> &'static str {
        "tables-have-one-order"
    }

    fn means(&self) -> &'static str {
        "The chosen tables form one line: each version has one content, and each chosen table was \
         made from the chosen table before it."
    }

    fn wants(&self) -> u16 {
        kind::LIFECYCLE | kind::EFFECT
    }

    fn on(&mut self, seen: &Observation<'_>, findings: &mut Findings) {
        let result = match self.lineage.on(seen) {
            Written::Other(version) => {
                Err(format!("writes {version:?} with other content than its first writer"))
            }
            Written::New(_) | Written::Nothing => match seen.what {
                SimEvent::Effect(Effect::Event(Event::TableChosen { term, number, .. })) => {
                    self.choose(*term, *number)
                }
                _ => Ok(()),
            },
        };
        if let Err(text) = result {
            let board = Some(seen.board);
            findings.push(Finding { at: seen.at, rule: self.name(), board, text });
        }
    }
}
