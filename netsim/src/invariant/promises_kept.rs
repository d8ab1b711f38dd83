//! A board that grants a lease keeps that promise, also across restarts (rule `restart-silence`).
//!
//! While a promise to one holder binds, the grantor promises nothing to another holder or for another epoch,
//! and a standby does not ask to take over from that holder. A grantor that restarted does not know what it
//! promised. Until all earlier promises have ended, it asks for nothing and grants nothing. The only
//! exception is a grant to the same holder that the earlier promise still binds it to.

use hedgerow_core::interface::io::Effect;
use hedgerow_core::wire::Message;
use hedgerow_core::wire::failover::Claimed;

use super::Invariant;
use super::granted::{self, Promises};
use crate::observe::{Finding, Findings, Observation, SimEvent};
use crate::time::{Nanos, Seconds};

pub(super) struct PromisesKept {
    promises: Promises,
    /// For each board: the time until which promises of an earlier process may bind.
    wait_until: Vec<Nanos>,
}

impl PromisesKept {
    pub(super) fn new(boards: usize) -> Self {
        Self { promises: Promises::new(boards), wait_until: vec![0; boards] }
    }

    fn violation(&self, seen: &Observation<'_>) -> Option<String> {
        let me = self.promises.node(seen)?;
        match seen.what {
            SimEvent::Sent(Effect::Send { to, message: Message::Grant(grant) }, _) => {
                let (instance, epoch) = (&grant.instance, grant.epoch.0);
                let wait_until = self.wait_until[usize::from(seen.board)];
                let is_renewal = |p: &granted::Promised| p.to == *to && p.epoch == epoch;
                let same = self.promises.unexpired(me, instance, seen.at).any(|p| is_renewal(&p));
                if seen.at < wait_until && !same {
                    return Some(format!(
                        "grants {instance}, although it restarted and may have forgotten a promise to another board that binds until {}",
                        Seconds(wait_until)
                    ));
                }
                let mut binding = self.promises.binding(me, instance, seen.at);
                let other = binding.find(|p| p.to != *to || p.epoch > epoch)?;
                Some(format!(
                    "grants {instance} under epoch {epoch} to {}, although it has promised it to {} under epoch {} until {}",
                    to.short(),
                    other.to.short(),
                    other.epoch,
                    Seconds(other.until)
                ))
            }
            SimEvent::Sent(Effect::Send { message: Message::Claim(claim), .. }, _)
                if matches!(claim.claim, Claimed::Take { .. }) =>
            {
                let (instance, epoch) = (&claim.instance, claim.epoch.0);
                let wait_until = self.wait_until[usize::from(seen.board)];
                if seen.at < wait_until {
                    return Some(format!(
                        "asks to take {instance} over, although it restarted and may have forgotten a promise that binds until {}",
                        Seconds(wait_until)
                    ));
                }
                let other = self.promises.binding(me, instance, seen.at).find(|p| p.to != me)?;
                Some(format!(
                    "asks to take {instance} over from epoch {epoch}, although it has promised it to {} until {}",
                    other.to.short(),
                    Seconds(other.until)
                ))
            }
            _ => None,
        }
    }
}

impl Invariant for PromisesKept {
    fn name(&self) -> &'static str {
        "grantors-keep-their-promises"
    }

    fn means(&self) -> &'static str {
        "While a board's promise to the active of a service binds, the board grants this service \
         to no other board and does not try to take it over. A restart changes nothing."
    }

    fn wants(&self) -> u16 {
        granted::WANTS
    }

    fn on(&mut self, seen: &Observation<'_>, findings: &mut Findings) {
        if let SimEvent::Boot(boot) = seen.what {
            self.wait_until[usize::from(seen.board)] = self.promises.until(boot.node);
        }
        if let Some(text) = self.violation(seen) {
            let (at, rule, board) = (seen.at, self.name(), Some(seen.board));
            findings.push(Finding { at, rule, board, text });
        }
        self.promises.on(seen);
    }
}
