//! A member is refused for a duplicate key only if two boards have the key, or if the member repeats old
//! messages.

use std::collections::{BTreeMap, BTreeSet};

use hedgerow_core::base::id::NodeId;
use hedgerow_core::interface::io::{Effect, Event};
use hedgerow_core::wire::hello::Refusal;

use super::Invariant;
use crate::faults::Fault;
use crate::observe::{Finding, Findings, Observation, SimEvent, kind};
use crate::queue::BoardIndex;

#[derive(Default)]
pub(super) struct OneIdentity {
    /// The identity that runs on each board.
    alive: BTreeMap<BoardIndex, NodeId>,
    /// Identities that two boards had at the same time.
    duplicated: BTreeSet<NodeId>,
    /// Identities of boards that repeat old messages, and these boards.
    replaying_ids: BTreeSet<NodeId>,
    replaying_boards: BTreeSet<BoardIndex>,
}

impl Invariant for OneIdentity {
    fn name(&self) -> &'static str {
        "only-two-are-held-for-two"
    }

    fn means(&self) -> &'static str {
        "A member is refused for a duplicate key only if two boards really have its key."
    }

    fn wants(&self) -> u16 {
        kind::LIFECYCLE | kind::EFFECT | kind::FAULT
    }

    fn on(&mut self, seen: &Observation<'_>, findings: &mut Findings) {
        match seen.what {
            SimEvent::Boot(boot) => {
                if self.alive.values().any(|node| *node == boot.node) {
                    self.duplicated.insert(boot.node);
                }
                self.alive.insert(seen.board, boot.node);
                if self.replaying_boards.contains(&seen.board) {
                    self.replaying_ids.insert(boot.node);
                }
            }
            SimEvent::Gone { .. } => drop(self.alive.remove(&seen.board)),
            SimEvent::Fault(Fault::Replay { node, .. } | Fault::Flood { node, .. }, true) => {
                self.replaying_boards.insert(*node);
                self.replaying_ids.extend(self.alive.get(node));
            }
            SimEvent::Effect(Effect::Event(Event::Refused {
                node,
                reason: Refusal::DuplicateKey,
            })) if !self.duplicated.contains(node) && !self.replaying_ids.contains(node) => {
                let text = format!(
                    "believes that two boards have the key of {}, but only one has it",
                    node.short()
                );
                let (at, rule) = (seen.at, self.name());
                findings.push(Finding { at, rule, board: Some(seen.board), text });
            }
            _ => {}
        }
    }
}
