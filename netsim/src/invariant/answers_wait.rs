//! A voter answers only with what is on its disk: the vote, the term of a heartbeat, the placement table.
//!
//! There is one exception: a voter refuses a heartbeat of an older term at once, and names a term that may
//! not be on its disk yet. Such a refusal promises nothing.

use std::collections::BTreeMap;

use hedgerow_core::base::id::NodeId;
use hedgerow_core::interface::io::{Effect, Input};
use hedgerow_core::wire::Message;

use super::Invariant;
use super::kept::{self, Disks};
use crate::observe::{Finding, Findings, Observation, SimEvent, kind};

pub(super) struct AnswersWait {
    disks: Disks,
    /// For each board: the highest term and the last term that each master sent in a heartbeat to the current
    /// process. A master that repeats old heartbeats is refused again.
    received_terms: Vec<BTreeMap<NodeId, (u64, u64)>>,
}

impl AnswersWait {
    pub(super) fn new(boards: usize) -> Self {
        Self { disks: Disks::new(boards), received_terms: vec![BTreeMap::new(); boards] }
    }

    /// Describes how this message violates the invariant, if it does.
    fn violation(&self, seen: &Observation<'_>) -> Option<String> {
        let SimEvent::Sent(Effect::Send { to, message }, _) = seen.what else { return None };
        let disk = self.disks.of(seen.board);
        let early_vote = |term: u64| {
            let is_durable = disk.term == term && disk.vote == Some(*to);
            (!is_durable)
                .then(|| format!("sends a vote in term {term} before the vote is on its disk"))
        };
        match message {
            Message::VoteOk(ok) if ok.granted => early_vote(ok.term.0),
            Message::Handover(vote) => early_vote(vote.term.0),
            Message::AppOk(ok) => {
                let received_terms = self.received_terms[usize::from(seen.board)].get(to);
                let answers = received_terms.is_some_and(|(highest, last)| {
                    *highest == ok.term.0 && (*last == ok.term.0 || ok.sent != 0)
                });
                if answers && disk.term < ok.term.0 {
                    return Some(format!(
                        "answers a heartbeat of term {} before that term is on its disk",
                        ok.term.0
                    ));
                }
                (ok.durable > disk.table).then(|| {
                    format!("confirms table {:?}, but its disk has {:?}", ok.durable, disk.table)
                })
            }
            _ => None,
        }
    }
}

impl Invariant for AnswersWait {
    fn name(&self) -> &'static str {
        "answers-wait-for-the-disk"
    }

    fn means(&self) -> &'static str {
        "A voter writes a vote, a term or a table to its disk before it answers, so that a \
         restart cannot take the answer back."
    }

    fn wants(&self) -> u16 {
        kept::WANTS | kind::SENT | kind::RECEIVED
    }

    fn on(&mut self, seen: &Observation<'_>, findings: &mut Findings) {
        self.disks.on(seen);
        let received_terms = &mut self.received_terms[usize::from(seen.board)];
        match seen.what {
            SimEvent::Boot(_) => received_terms.clear(),
            SimEvent::Received(Input::Received { from, message: Message::App(app) }, _) => {
                let (highest, last) = received_terms.entry(*from).or_default();
                *last = app.term.0;
                *highest = (*highest).max(app.term.0);
            }
            _ => {}
        }
        if let Some(text) = self.violation(seen) {
            let board = Some(seen.board);
            findings.push(Finding { at: seen.at, rule: self.name(), board, text });
        }
    }
}
