//! After all faults have ended, no running board stays declared down.
//!
//! This is checked by events alone. It is broken if an observer reported `MemberDown` and, until the end of
//! the run, neither reported `MemberUp` nor restarted. A false `Down` is allowed while faults last, but not
//! longer.

use std::collections::{BTreeMap, BTreeSet};

use hedgerow_core::base::id::NodeId;
use hedgerow_core::interface::io::{Effect, Event};

use super::Invariant;
use crate::observe::{Finding, Findings, Observation, SimEvent, kind};
use crate::queue::BoardIndex;
use crate::time::Nanos;

#[derive(Default)]
pub(super) struct NoLastingFalseDown {
    running: BTreeMap<BoardIndex, NodeId>,
    declared_down: BTreeMap<BoardIndex, BTreeSet<NodeId>>,
    left: BTreeSet<NodeId>,
    healed: bool,
}

impl Invariant for NoLastingFalseDown {
    fn name(&self) -> &'static str {
        "no-false-down-lasts"
    }

    fn means(&self) -> &'static str {
        "After all faults have ended, no running board stays declared down."
    }

    fn wants(&self) -> u16 {
        kind::LIFECYCLE | kind::EFFECT | kind::FAULT
    }

    fn on(&mut self, seen: &Observation<'_>, _: &mut Findings) {
        match seen.what {
            SimEvent::Boot(boot) => {
                self.running.insert(seen.board, boot.node);
                self.left.remove(&boot.node);
                self.declared_down.remove(&seen.board);
            }
            SimEvent::Gone { .. } => {
                self.running.remove(&seen.board);
            }
            SimEvent::Healed => self.healed = true,
            SimEvent::Effect(Effect::Event(event)) => match event {
                Event::MemberDown { node, .. } => {
                    self.declared_down.entry(seen.board).or_default().insert(*node);
                }
                Event::MemberUp { node, .. } => {
                    self.declared_down.entry(seen.board).or_default().remove(node);
                }
                Event::Left => {
                    self.left.extend(self.running.get(&seen.board));
                }
                _ => {}
            },
            _ => {}
        }
    }

    fn finish(&mut self, at: Nanos, findings: &mut Findings) {
        if !self.healed {
            return;
        }
        for (board, node) in &self.running {
            for (by, down) in &self.declared_down {
                let wrong = down.contains(node) && !self.left.contains(node);
                if wrong && self.running.contains_key(by) {
                    let text = format!("still shows n{board} as down, although n{board} runs");
                    findings.push(Finding { at, rule: self.name(), board: Some(*by), text });
                }
            }
        }
    }
}
