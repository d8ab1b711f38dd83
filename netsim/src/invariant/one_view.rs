//! After all faults have ended, all members come to agree about the state of every member.
//!
//! Compares the last answer to `Status` of each board, line by line.

use std::collections::{BTreeMap, BTreeSet};

use hedgerow_core::base::id::NodeId;
use hedgerow_core::interface::io::{Effect, Reply, ViewState};
use hedgerow_core::interface::journal::Record;
use hedgerow_core::trust::ticket::Revoked;

use super::Invariant;
use crate::observe::{Finding, Findings, Observation, SimEvent, kind};
use crate::queue::BoardIndex;
use crate::time::Nanos;

type View = BTreeMap<NodeId, (&'static str, u64)>;

#[derive(Default)]
pub(super) struct OneView {
    views: BTreeMap<BoardIndex, View>,
    strangers: Vec<BoardIndex>,
    /// Revoked identities. Boards that join later never learn of them.
    revoked: BTreeSet<NodeId>,
    healed: bool,
}

impl Invariant for OneView {
    fn name(&self) -> &'static str {
        "all-come-to-one-view"
    }

    fn means(&self) -> &'static str {
        "After all faults have ended, all members come to agree about the state of every member."
    }

    fn wants(&self) -> u16 {
        kind::LIFECYCLE | kind::EFFECT | kind::FAULT
    }

    fn on(&mut self, seen: &Observation<'_>, _: &mut Findings) {
        match seen.what {
            SimEvent::Boot(boot) if !boot.entitled => self.strangers.push(seen.board),
            SimEvent::Gone { .. } => {
                self.views.remove(&seen.board);
            }
            SimEvent::Healed => self.healed = true,
            SimEvent::Effect(Effect::Persist { record: Record::Revocation(signed), .. }) => {
                if let Ok(Revoked::Node(node)) = signed.peek().map(|revocation| revocation.target) {
                    self.revoked.insert(node);
                }
            }
            SimEvent::Effect(Effect::Reply { reply: Reply::Status(view), .. }) => {
                if view.view == ViewState::Left {
                    self.views.remove(&seen.board);
                    return;
                }
                let lines = view.nodes.iter();
                let lines = lines.map(|line| (line.node, (line.state, line.incarnation)));
                self.views.insert(seen.board, lines.collect());
            }
            _ => {}
        }
    }

    fn finish(&mut self, at: Nanos, findings: &mut Findings) {
        if !self.healed {
            return;
        }
        for view in self.views.values_mut() {
            view.retain(|node, _| !self.revoked.contains(node));
        }
        let mut members = self.views.iter().filter(|(board, _)| !self.strangers.contains(board));
        let Some((first, expected)) = members.next() else { return };
        for (board, view) in members {
            if view != expected {
                let text =
                    format!("does not agree with n{first} about the members or their states");
                findings.push(Finding { at, rule: self.name(), board: Some(*board), text });
            }
        }
    }
}
