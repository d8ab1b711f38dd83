//! A board stops as a clone only while another board has its key, and the last one of them never does.

use std::collections::{BTreeMap, BTreeSet};

use hedgerow_core::base::id::NodeId;
use hedgerow_core::interface::io::{Effect, Event};
use hedgerow_core::wire::hello::Refusal;

use super::Invariant;
use crate::observe::{Finding, Findings, Observation, SimEvent, kind};
use crate::queue::BoardIndex;

#[derive(Default)]
pub(super) struct OneIdentity {
    /// The last identity of each board.
    identities: BTreeMap<BoardIndex, NodeId>,
    /// The boards that have stopped as clones.
    clones: BTreeSet<BoardIndex>,
}

impl Invariant for OneIdentity {
    fn name(&self) -> &'static str {
        "only-two-are-held-for-two"
    }

    fn means(&self) -> &'static str {
        "A board stops as a clone only if another board with its key stays."
    }

    fn wants(&self) -> u16 {
        kind::LIFECYCLE | kind::EFFECT
    }

    fn on(&mut self, seen: &Observation<'_>, findings: &mut Findings) {
        match seen.what {
            SimEvent::Boot(boot) => drop(self.identities.insert(seen.board, boot.node)),
            SimEvent::Effect(Effect::Admit { .. }) => drop(self.clones.remove(&seen.board)),
            SimEvent::Effect(Effect::Event(Event::RefusedBy {
                reason: Refusal::DuplicateKey,
                ..
            })) => {
                self.clones.insert(seen.board);
                let own = self.identities.get(&seen.board);
                let mut same = self.identities.iter().filter(|(_, node)| Some(*node) == own);
                if same.any(|(board, _)| !self.clones.contains(board)) {
                    return;
                }
                let text = "stops as a clone, but no other board with its key stays".to_owned();
                let (at, rule) = (seen.at, self.name());
                findings.push(Finding { at, rule, board: Some(seen.board), text });
            }
            _ => {}
        }
    }
}
