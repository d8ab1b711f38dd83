//! A board that lost its disk never votes under its old identity again.

use std::collections::BTreeSet;

use hedgerow_core::base::id::NodeId;
use hedgerow_core::interface::io::Effect;
use hedgerow_core::wire::Message;

use super::Invariant;
use crate::observe::{Finding, Findings, Observation, SimEvent, kind};

pub(super) struct LostDisk {
    current: Vec<Option<NodeId>>,
    lost: BTreeSet<NodeId>,
}

impl LostDisk {
    pub(super) fn new(boards: usize) -> Self {
        Self { current: vec![None; boards], lost: BTreeSet::new() }
    }
}

impl Invariant for LostDisk {
    fn name(&self) -> &'static str {
        "a-lost-disk-never-votes"
    }

    fn means(&self) -> &'static str {
        "A board that lost its disk has forgotten its votes, so it never votes under its old \
         identity again."
    }

    fn wants(&self) -> u16 {
        kind::LIFECYCLE | kind::SENT
    }

    fn on(&mut self, seen: &Observation<'_>, findings: &mut Findings) {
        let current = &mut self.current[usize::from(seen.board)];
        match seen.what {
            SimEvent::Boot(boot) => *current = Some(boot.node),
            SimEvent::DiskLost => self.lost.extend(current.take()),
            SimEvent::Sent(Effect::Send { message, .. }, _) => {
                let votes = match message {
                    Message::VoteOk(ok) => ok.granted,
                    Message::PreVoteOk(ok) => ok.granted,
                    Message::AppOk(ok) => ok.sent != 0,
                    Message::Vote(_) | Message::Handover(_) => true,
                    _ => false,
                };
                if votes && current.is_some_and(|node| self.lost.contains(&node)) {
                    let text = format!(
                        "sends {} under the identity that was lost with its disk",
                        message.name()
                    );
                    let board = Some(seen.board);
                    findings.push(Finding { at: seen.at, rule: self.name(), board, text });
                }
            }
            _ => {}
        }
    }
}
