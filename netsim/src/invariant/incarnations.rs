//! Two processes of one identity never use the same incarnation (rule `reserved-incarnations`).
//!
//! A board uses an incarnation when it sends its own signed record with that number.

use std::collections::BTreeMap;

use hedgerow_core::base::id::NodeId;
use hedgerow_core::base::signed::Signed;
use hedgerow_core::interface::io::{Effect, Event};
use hedgerow_core::trust::record::NodeRecord;
use hedgerow_core::wire::Message;
use hedgerow_core::wire::gossip::{Fact, Item};

use super::Invariant;
use crate::observe::{Finding, Findings, Observation, SimEvent, kind};
use crate::queue::BoardIndex;

#[derive(Default)]
pub(super) struct Incarnations {
    /// The identity and the number of the process on each board.
    current: BTreeMap<BoardIndex, (NodeId, u32)>,
    /// For each identity on each board: the process that used each incarnation. A clone counts by itself.
    used: BTreeMap<(BoardIndex, NodeId), BTreeMap<u64, u32>>,
}

impl Incarnations {
    fn check_use(&mut self, seen: &Observation<'_>, incarnation: u64, findings: &mut Findings) {
        let Some((node, process)) = self.current.get(&seen.board) else { return };
        let by = *self
            .used
            .entry((seen.board, *node))
            .or_default()
            .entry(incarnation)
            .or_insert(*process);
        if by != *process {
            let text = format!(
                "process {process} of this board uses incarnation {incarnation}, which process {by} has already used"
            );
            let board = Some(seen.board);
            findings.push(Finding { at: seen.at, rule: self.name(), board, text });
        }
    }

    fn on_fact(&mut self, seen: &Observation<'_>, fact: &Fact, findings: &mut Findings) {
        match fact {
            Fact::Alive(record) => self.record(seen, record, findings),
            Fact::Joined(joined) => self.record(seen, &joined.record, findings),
            _ => {}
        }
    }

    fn record(
        &mut self,
        seen: &Observation<'_>,
        record: &Signed<NodeRecord>,
        findings: &mut Findings,
    ) {
        // The first `Hello` to a peer that is not admitted yet has a record without an incarnation.
        let Some(record) = record.peek().ok().filter(|record| record.incarnation.0 > 0) else {
            return;
        };
        if self.current.get(&seen.board).is_some_and(|(node, _)| *node == record.node) {
            self.check_use(seen, record.incarnation.0, findings);
        }
    }
}

impl Invariant for Incarnations {
    fn name(&self) -> &'static str {
        "no-incarnation-is-used-twice"
    }

    fn means(&self) -> &'static str {
        "A board never uses one incarnation number in two processes: after a restart it takes a \
         higher number."
    }

    fn wants(&self) -> u16 {
        kind::LIFECYCLE | kind::EFFECT | kind::SENT
    }

    fn on(&mut self, seen: &Observation<'_>, findings: &mut Findings) {
        match seen.what {
            SimEvent::Boot(boot) => {
                self.current.insert(seen.board, (boot.node, boot.life));
            }
            // With an old journal the board cannot know which incarnations it has used.
            SimEvent::SetBack => {
                if let Some((node, _)) = self.current.get(&seen.board) {
                    self.used.remove(&(seen.board, *node));
                }
            }
            SimEvent::Effect(Effect::Event(Event::Started { incarnation, .. })) => {
                self.check_use(seen, *incarnation, findings);
            }
            SimEvent::Sent(Effect::Send { message, .. }, _) => match message {
                Message::Hello(hello) => self.record(seen, &hello.record, findings),
                Message::Facts(facts) => {
                    facts.facts.iter().for_each(|fact| self.on_fact(seen, fact, findings));
                }
                Message::News(update) => {
                    for item in &update.facts {
                        if let Item::Known(fact) = item {
                            self.on_fact(seen, fact, findings);
                        }
                    }
                }
                _ => {}
            },
            _ => {}
        }
    }
}
