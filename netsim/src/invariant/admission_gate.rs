//! Until a node has let a peer in, the two exchange only `Hello` and `Refused` (rule `admission-chain`).
//!
//! Sent messages test the node, and received messages test the gate of the driver.

use std::collections::BTreeSet;

use hedgerow_core::base::id::NodeId;
use hedgerow_core::interface::io::{Effect, Input};
use hedgerow_core::wire::Message;

use super::Invariant;
use crate::observe::{Finding, Findings, Observation, SimEvent, kind};

pub(super) struct AdmissionGate {
    admitted: Vec<BTreeSet<NodeId>>,
}

impl AdmissionGate {
    pub(super) fn new(boards: usize) -> Self {
        Self { admitted: vec![BTreeSet::new(); boards] }
    }
}

impl Invariant for AdmissionGate {
    fn name(&self) -> &'static str {
        "nothing-passes-before-admission"
    }

    fn means(&self) -> &'static str {
        "Until a board has let a peer in, the two exchange only greetings and refusals."
    }

    fn wants(&self) -> u16 {
        kind::LIFECYCLE | kind::INPUT | kind::RECEIVED | kind::EFFECT | kind::SENT
    }

    fn on(&mut self, seen: &Observation<'_>, findings: &mut Findings) {
        let admitted = &mut self.admitted[usize::from(seen.board)];
        let (verb, peer, message) = match seen.what {
            SimEvent::Boot(_) | SimEvent::Gone { .. } => return admitted.clear(),
            SimEvent::Effect(Effect::Admit { peer }) => {
                admitted.insert(*peer);
                return;
            }
            SimEvent::Input(Input::Disconnected { peer, .. }) => {
                admitted.remove(peer);
                return;
            }
            SimEvent::Sent(Effect::Send { to, message }, _) => ("sent", to, message),
            SimEvent::Received(Input::Received { from, message }, _) => ("got", from, message),
            _ => return,
        };
        if matches!(message, Message::Hello(_) | Message::Refused(_)) || admitted.contains(peer) {
            return;
        }
        let text = format!("{verb} {} before it let {} in", message.name(), peer.short());
        findings.push(Finding { at: seen.at, rule: self.name(), board: Some(seen.board), text });
    }
}
