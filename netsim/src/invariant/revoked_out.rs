//! No board that knows of a revocation lets the revoked board in or shows it as up (rule
//! `revoked-stays-out`).
//!
//! A board knows of a revocation from the moment when it asks its disk to keep it, and after a restart if the
//! disk has it.

use std::collections::BTreeSet;

use hedgerow_core::base::id::NodeId;
use hedgerow_core::interface::io::{Effect, Event};
use hedgerow_core::interface::journal::Record;
use hedgerow_core::trust::ticket::Revoked;

use super::Invariant;
use crate::observe::{Finding, Findings, Observation, SimEvent, kind};

pub(super) struct RevokedOut {
    /// The identities that each board knows to be revoked.
    known: Vec<BTreeSet<NodeId>>,
}

impl RevokedOut {
    pub(super) fn new(boards: usize) -> Self {
        Self { known: vec![BTreeSet::new(); boards] }
    }
}

impl Invariant for RevokedOut {
    fn name(&self) -> &'static str {
        "who-is-revoked-stays-out"
    }

    fn means(&self) -> &'static str {
        "No board that knows of a revocation lets the revoked board in or shows it as up."
    }

    fn wants(&self) -> u16 {
        kind::LIFECYCLE | kind::EFFECT
    }

    fn on(&mut self, seen: &Observation<'_>, findings: &mut Findings) {
        let known = &mut self.known[usize::from(seen.board)];
        match seen.what {
            SimEvent::Boot(boot) => {
                let revoked = boot.durable.revocations.keys();
                *known = revoked.filter_map(|revoked| node(*revoked)).collect();
            }
            SimEvent::Effect(Effect::Persist { record: Record::Revocation(signed), .. }) => {
                known.extend(signed.peek().ok().and_then(|revocation| node(revocation.target)));
            }
            SimEvent::Effect(
                effect @ (Effect::Admit { peer }
                | Effect::Event(Event::MemberUp { node: peer, .. })),
            ) if known.contains(peer) => {
                let lets_in = matches!(effect, Effect::Admit { .. });
                let verb = if lets_in { "lets in" } else { "shows as up" };
                let text = format!(
                    "{verb} {}, although it knows that this identity was revoked",
                    peer.short()
                );
                let (at, rule) = (seen.at, self.name());
                findings.push(Finding { at, rule, board: Some(seen.board), text });
            }
            _ => {}
        }
    }
}

fn node(revoked: Revoked) -> Option<NodeId> {
    match revoked {
        Revoked::Node(node) => Some(node),
        Revoked::Ticket(_) => None,
    }
}
