//! A process delivers each publication to its application once, and delivers only what was published (rule
//! `told-once`).

use std::collections::BTreeSet;

use hedgerow_core::base::id::NodeId;
use hedgerow_core::interface::io::{Command, Effect, Event, Input};

use super::Invariant;
use crate::faults::BROADCAST_TOPIC;
use crate::observe::{Finding, Findings, Observation, SimEvent, kind};

/// The publisher and the content. All publications in a run have different contents.
type Publication = (NodeId, Vec<u8>);

pub(super) struct DeliveredOnce {
    /// The identity that runs on each board.
    running: Vec<Option<NodeId>>,
    published: BTreeSet<Publication>,
    /// The publications that each current process has delivered.
    delivered: Vec<BTreeSet<Publication>>,
}

impl DeliveredOnce {
    pub(super) fn new(boards: usize) -> Self {
        Self {
            running: vec![None; boards],
            published: BTreeSet::new(),
            delivered: vec![BTreeSet::new(); boards],
        }
    }
}

impl Invariant for DeliveredOnce {
    fn name(&self) -> &'static str {
        "publications-are-told-once"
    }

    fn means(&self) -> &'static str {
        "Each process delivers a publication to its application once, and delivers only what a \
         member has published."
    }

    fn wants(&self) -> u16 {
        kind::LIFECYCLE | kind::INPUT | kind::EFFECT
    }

    fn on(&mut self, seen: &Observation<'_>, findings: &mut Findings) {
        let board = usize::from(seen.board);
        match seen.what {
            SimEvent::Boot(boot) => {
                self.running[board] = Some(boot.node);
                self.delivered[board].clear();
            }
            SimEvent::Input(Input::Command { command: Command::Publish { body, .. }, .. }) => {
                self.published.extend(self.running[board].map(|node| (node, body.to_vec())));
            }
            // The world checks the messages of streams.
            SimEvent::Effect(Effect::Event(Event::Topic { from, body, topic }))
                if topic == BROADCAST_TOPIC =>
            {
                let publication = (*from, body.to_vec());
                let is_real = self.published.contains(&publication);
                let is_new = self.delivered[board].insert(publication);
                if is_real && is_new {
                    return;
                }
                let what = if is_real { "a second time" } else { "which no member has published" };
                let text = format!("delivers a publication of {} {what}", from.short());
                let (at, rule) = (seen.at, self.name());
                findings.push(Finding { at, rule, board: Some(seen.board), text });
            }
            _ => {}
        }
    }
}
