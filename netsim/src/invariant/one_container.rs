//! At most one container of an instance runs at any moment of true time.
//!
//! A container counts from its first instruction to the last one that it could have run, frozen or not. It
//! runs under its shim, so the end of the agent changes nothing here. While the whole board sleeps, the
//! container does not count, because the shim checks its clock first when the board wakes up. A container
//! that continues without a lease under `on-isolation = "keep-running"` does not count either, because its
//! owner accepts that another board may run the service too.
//!
//! A paused container does not count. It must never continue once a later epoch has begun: its memory is stale.

use std::collections::{BTreeMap, BTreeSet};

use hedgerow_core::service::order::Instance;

use super::Invariant;
use crate::observe::{Finding, Findings, Observation, SimEvent, kind};
use crate::queue::BoardIndex;
use crate::service::ServiceEvent;

#[derive(Default)]
pub(super) struct OneContainer {
    /// The running containers of each instance: run, board and epoch.
    running: BTreeMap<Instance, Vec<(u32, BoardIndex, u64)>>,
    /// Runs that continue without a lease.
    isolated: BTreeSet<u32>,
    /// The epoch of the last start of each instance.
    begun: BTreeMap<Instance, u64>,
}

impl Invariant for OneContainer {
    fn name(&self) -> &'static str {
        "at-most-one-container"
    }

    fn means(&self) -> &'static str {
        "A service runs on at most one board at any time."
    }

    fn wants(&self) -> u16 {
        kind::SERVICE
    }

    fn on(&mut self, seen: &Observation<'_>, findings: &mut Findings) {
        match seen.what {
            SimEvent::Service(ServiceEvent::Begins { instance, epoch, run, .. }) => {
                self.begun.insert(instance.clone(), *epoch);
                self.check_start(seen, findings, instance, *run, ("begins", *epoch));
            }
            SimEvent::Service(ServiceEvent::Connected { instance, run, epoch }) => {
                self.isolated.remove(run);
                self.check_start(seen, findings, instance, *run, ("gets a lease again", *epoch));
            }
            SimEvent::Service(ServiceEvent::Wakes { run, .. }) if self.isolated.contains(run) => {}
            SimEvent::Service(ServiceEvent::Wakes { instance, run, epoch }) => {
                if let Some(later) = self.begun.get(instance).filter(|begun| *begun > epoch) {
                    let text =
                        format!("{instance} continues under epoch {epoch} after epoch {later}");
                    let board = Some(seen.board);
                    return findings.push(Finding { at: seen.at, rule: self.name(), board, text });
                }
                self.check_start(seen, findings, instance, *run, ("wakes up", *epoch));
            }
            SimEvent::Service(
                what @ (ServiceEvent::Ends { instance, run, .. }
                | ServiceEvent::Sleeps { instance, run }
                | ServiceEvent::Isolated { instance, run }),
            ) => {
                if matches!(what, ServiceEvent::Isolated { .. }) {
                    self.isolated.insert(*run);
                }
                let running = self.running.entry(instance.clone()).or_default();
                running.retain(|(known, ..)| known != run);
            }
            _ => {}
        }
    }
}

impl OneContainer {
    fn check_start(
        &mut self,
        seen: &Observation<'_>,
        findings: &mut Findings,
        instance: &Instance,
        run: u32,
        (verb, epoch): (&str, u64),
    ) {
        let running = self.running.entry(instance.clone()).or_default();
        if let Some((_, other, under)) = running.first() {
            let text = format!(
                "{instance} {verb} here under epoch {epoch} while n{other} runs it under epoch {under}"
            );
            let board = Some(seen.board);
            findings.push(Finding { at: seen.at, rule: self.name(), board, text });
            return;
        }
        running.push((run, seen.board, epoch));
    }
}
