//! A voter that restarted promises nothing until every lease that it may have forgotten has ended (rule
//! `restart-silence`).
//!
//! The longest lease L that an identity ever confirmed, as voter or as master, binds it for L (1+ρ)/(1−ρ) on
//! its own clock, with ρ = 1 %. On any clock within that bound, this is at least L/(1−ρ) of true time. Until
//! then the board sends no vote, does not ask for votes, and sends no answer that counts for a lease.

use std::collections::BTreeMap;

use hedgerow_core::base::id::NodeId;
use hedgerow_core::interface::io::{Effect, Input};
use hedgerow_core::wire::Message;

use super::Invariant;
use crate::observe::{Finding, Findings, Observation, SimEvent, kind};
use crate::time::{MILLI, Nanos, Seconds};

#[derive(Clone, Default)]
struct Voter {
    node: Option<NodeId>,
    /// The board must not vote or confirm a lease until this true time.
    restart_wait_until: Nanos,
    /// The longest lease that each master asked the current process for, ms.
    asked: BTreeMap<NodeId, u32>,
}

pub(super) struct RestartSilence {
    voters: Vec<Voter>,
    /// The longest lease that each identity ever confirmed, ms.
    confirmed: BTreeMap<NodeId, u32>,
}

impl RestartSilence {
    pub(super) fn new(boards: usize) -> Self {
        Self { voters: vec![Voter::default(); boards], confirmed: BTreeMap::new() }
    }

    fn confirm(&mut self, seen: &Observation<'_>, lease_ms: u32) {
        if let Some(node) = self.voters[usize::from(seen.board)].node {
            let longest = self.confirmed.entry(node).or_default();
            *longest = (*longest).max(lease_ms);
        }
    }

    /// If a message promises something, returns what it is.
    fn sent(
        &mut self,
        seen: &Observation<'_>,
        to: &NodeId,
        message: &Message,
    ) -> Option<&'static str> {
        match message {
            Message::PreVoteOk(ok) if ok.granted => Some("a pre-vote"),
            Message::VoteOk(ok) if ok.granted => Some("a vote"),
            Message::Handover(_) => Some("a vote for a successor"),
            Message::Vote(_) => Some("a request for votes"),
            Message::AppOk(ok) if ok.sent != 0 => {
                let asked = self.voters[usize::from(seen.board)].asked.get(to).copied();
                self.confirm(seen, asked.unwrap_or_default());
                Some("a confirmation of a lease")
            }
            // A master counts its own confirmation too.
            Message::App(app) => {
                self.confirm(seen, app.lease_ms);
                Some("a heartbeat")
            }
            _ => None,
        }
    }
}

impl Invariant for RestartSilence {
    fn name(&self) -> &'static str {
        "restarted-voters-keep-silent"
    }

    fn means(&self) -> &'static str {
        "A voter that restarted may have forgotten its promises. So it does not vote, ask for \
         votes or confirm a lease until every lease that it may have forgotten has ended."
    }

    fn wants(&self) -> u16 {
        kind::LIFECYCLE | kind::RECEIVED | kind::SENT
    }

    fn on(&mut self, seen: &Observation<'_>, findings: &mut Findings) {
        let voter = &mut self.voters[usize::from(seen.board)];
        match seen.what {
            SimEvent::Boot(boot) => {
                let lease = self.confirmed.get(&boot.node).copied().unwrap_or_default();
                let silence = u64::from(lease) * MILLI * 100 / 99;
                *voter = Voter {
                    node: Some(boot.node),
                    restart_wait_until: if lease == 0 { 0 } else { seen.at + silence },
                    asked: BTreeMap::new(),
                };
            }
            // An image may be older than the first promise. Writing a real card takes longer than any lease.
            SimEvent::SetBack => self.confirmed.retain(|node, _| Some(*node) != voter.node),
            SimEvent::Received(Input::Received { from, message: Message::App(app) }, _) => {
                let asked = voter.asked.entry(*from).or_default();
                *asked = (*asked).max(app.lease_ms);
            }
            SimEvent::Sent(Effect::Send { to, message }, _) => {
                let until = voter.restart_wait_until;
                let promise = self.sent(seen, to, message);
                if let Some(promise) = promise.filter(|_| seen.at < until) {
                    let text = format!(
                        "sends {promise}, although it must be silent until {}",
                        Seconds(until)
                    );
                    let board = Some(seen.board);
                    findings.push(Finding { at: seen.at, rule: self.name(), board, text });
                }
            }
            _ => {}
        }
    }
}
