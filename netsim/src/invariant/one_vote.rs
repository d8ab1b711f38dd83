//! One identity votes for one candidate in a term, in all its processes together.
//!
//! A vote for another board counts when it is sent. A vote for the board itself counts when it is on disk.

use std::collections::BTreeMap;

use hedgerow_core::base::id::NodeId;
use hedgerow_core::interface::io::Effect;
use hedgerow_core::wire::Message;

use super::Invariant;
use super::kept::{self, Disks};
use crate::observe::{Finding, Findings, Observation, SimEvent, kind};

pub(super) struct OneVote {
    disks: Disks,
    votes: BTreeMap<(NodeId, u64), NodeId>,
}

impl OneVote {
    pub(super) fn new(boards: usize) -> Self {
        Self { disks: Disks::new(boards), votes: BTreeMap::new() }
    }
}

impl Invariant for OneVote {
    fn name(&self) -> &'static str {
        "one-vote-per-term"
    }

    fn means(&self) -> &'static str {
        "In one term a board votes for one candidate only, even if it restarts."
    }

    fn wants(&self) -> u16 {
        kept::WANTS | kind::SENT
    }

    fn on(&mut self, seen: &Observation<'_>, findings: &mut Findings) {
        let changed = self.disks.on(seen);
        let disk = self.disks.of(seen.board);
        let Some(me) = disk.node else { return };
        let (term, candidate) = match seen.what {
            SimEvent::Sent(Effect::Send { to, message: Message::VoteOk(ok) }, _) if ok.granted => {
                (ok.term.0, *to)
            }
            SimEvent::Sent(Effect::Send { to, message: Message::Handover(vote) }, _) => {
                (vote.term.0, *to)
            }
            _ if changed && disk.vote == Some(me) => (disk.term, me),
            _ => return,
        };
        let first = *self.votes.entry((me, term)).or_insert(candidate);
        if first != candidate {
            let (first, candidate) = (first.short(), candidate.short());
            let text =
                format!("votes for {candidate} in term {term}, although it has voted for {first}");
            let board = Some(seen.board);
            findings.push(Finding { at: seen.at, rule: self.name(), board, text });
        }
    }
}
