//! A stranger is a board with an invalid ticket. It is never admitted (rule `admission-chain`), and learns nothing
//! about the other boards (rule `strangers-prove-first`).

use std::collections::BTreeSet;

use hedgerow_core::base::id::NodeId;
use hedgerow_core::interface::io::Effect;
use hedgerow_core::wire::Message;

use super::Invariant;
use crate::observe::{Finding, Findings, Observation, SimEvent, kind};

pub(super) struct Strangers {
    stranger_boards: Vec<bool>,
    strangers: BTreeSet<NodeId>,
}

impl Strangers {
    pub(super) fn new(boards: usize) -> Self {
        Self { stranger_boards: vec![false; boards], strangers: BTreeSet::new() }
    }
}

impl Invariant for Strangers {
    fn name(&self) -> &'static str {
        "strangers-stay-out"
    }

    fn means(&self) -> &'static str {
        "No board gets in, or learns the name of another board, without a valid ticket."
    }

    fn wants(&self) -> u16 {
        kind::LIFECYCLE | kind::EFFECT | kind::SENT
    }

    fn on(&mut self, seen: &Observation<'_>, findings: &mut Findings) {
        match seen.what {
            SimEvent::Boot(boot) if !boot.entitled => {
                self.stranger_boards[usize::from(seen.board)] = true;
                self.strangers.insert(boot.node);
            }
            SimEvent::Effect(Effect::Admit { peer }) => {
                self.check(seen, peer, "lets it in", findings)
            }
            // A hello without addresses proves only that its sender is a member.
            SimEvent::Sent(Effect::Send { to, message: Message::Hello(hello) }, _)
                if hello.record.peek().is_ok_and(|record| !record.addresses.is_empty()) =>
            {
                self.check(seen, to, "says where it is", findings);
            }
            _ => {}
        }
    }
}

impl Strangers {
    /// Reports a finding if a member did `action` for a `peer` that is a stranger.
    fn check(&self, seen: &Observation<'_>, peer: &NodeId, action: &str, findings: &mut Findings) {
        let is_stranger = self.stranger_boards[usize::from(seen.board)];
        if is_stranger || !self.strangers.contains(peer) {
            return;
        }
        let text = format!("{action}, although the ticket of {} is invalid", peer.short());
        let (rule, board) = (self.name(), Some(seen.board));
        findings.push(Finding { at: seen.at, rule, board, text });
    }
}
