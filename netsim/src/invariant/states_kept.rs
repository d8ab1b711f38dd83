//! A board that confirmed a state starts from that state or from a newer one (rule `newest-state-at-start`).
//!
//! A board that starts under a new epoch has confirmed states to the active of the epoch before. All of these are
//! captures of one chain of writes, so the newest state contains the others. The state that the board starts from must
//! contain all of them, unless the disk or the state on it was lost since. This does not apply if another board took
//! over in between, even if that board never started the service. That happens when a board got copies to become the
//! next standby, and was not needed.

use std::collections::{BTreeMap, BTreeSet};

use hedgerow_core::interface::io::Effect;
use hedgerow_core::interface::journal::Record;
use hedgerow_core::service::order::Instance;
use hedgerow_core::state::table::CheckpointId;
use hedgerow_core::wire::Message;

use super::Invariant;
use crate::observe::{Finding, Findings, Observation, SimEvent, kind};
use crate::queue::BoardIndex;
use crate::service::{Ancestry, Point, ServiceEvent};

#[derive(Default)]
pub(super) struct StatesKept {
    ancestry: Ancestry,
    /// The states in stores.
    stored: BTreeMap<(BoardIndex, Instance, CheckpointId), Option<Point>>,
    /// The newest state that each board has confirmed.
    confirmed: BTreeMap<(BoardIndex, Instance), (CheckpointId, Point)>,
    /// The newest epoch that was used.
    used: BTreeMap<Instance, u64>,
    /// For each epoch: the board that recorded its assignment, whether the board used the epoch or not.
    assigned: BTreeMap<(Instance, u64), BoardIndex>,
    /// States that an operator has ordered to restore. Boards may confirm newer states until the order is executed.
    restored: BTreeSet<(Instance, Point)>,
    /// Instances whose restore order was answered. The order applies to one more start.
    answered: BTreeSet<Instance>,
}

impl StatesKept {
    fn check_start(&self, board: BoardIndex, event: &ServiceEvent) -> Option<String> {
        let ServiceEvent::Begins { instance, epoch, from, stateful: true, .. } = event else {
            return None;
        };
        let (id, point) = self.confirmed.get(&(board, instance.clone()))?;
        if *epoch <= id.epoch.0 {
            // `epochs_rise` checks this case.
            return None;
        }
        // The epoch that was used last before this one. The placement table may have changed in between.
        let used = self.used.get(instance).copied();
        let mut between = self
            .assigned
            .range((instance.clone(), id.epoch.0 + 1)..(instance.clone(), *epoch))
            .map(|(_, by)| *by);
        let elsewhere = between.any(|by| by != board);
        let follows = id.epoch.0 < *epoch && used == Some(id.epoch.0) && !elsewhere;
        let by_order = from.is_some_and(|from| self.restored.contains(&(instance.clone(), from)));
        if !follows || by_order || self.ancestry.contains(*from, *point) {
            return None;
        }
        let (of, seq) = (id.epoch.0, id.seq);
        let from = from.map_or("nothing".to_owned(), |from| from.to_string());
        Some(format!(
            "starts {instance} under epoch {epoch} from {from}, although it had confirmed state {of}/{seq}, which is {point}"
        ))
    }
}

impl Invariant for StatesKept {
    fn name(&self) -> &'static str {
        "confirmed-states-are-kept"
    }

    fn means(&self) -> &'static str {
        "A board that confirmed a state of a service starts the service from that state or from a \
         newer one."
    }

    fn wants(&self) -> u16 {
        kind::SERVICE | kind::SENT | kind::LIFECYCLE | kind::EFFECT
    }

    fn on(&mut self, seen: &Observation<'_>, findings: &mut Findings) {
        let board = seen.board;
        match seen.what {
            SimEvent::Sent(Effect::Send { message: Message::Stored(stored), .. }, _) => {
                let place = (board, stored.instance.clone(), stored.id);
                if let Some(Some(point)) = self.stored.get(&place) {
                    let confirmed = self.confirmed.entry((board, stored.instance.clone()));
                    let confirmed = confirmed.or_insert((stored.id, *point));
                    *confirmed = (*confirmed).max((stored.id, *point));
                }
            }
            SimEvent::DiskLost | SimEvent::Service(ServiceEvent::StateLost) => {
                self.stored.retain(|(of, ..), _| *of != board);
                self.confirmed.retain(|(of, _), _| *of != board);
            }
            SimEvent::Service(event) => {
                if let Some(text) = self.check_start(board, event) {
                    let (at, rule) = (seen.at, self.name());
                    findings.push(Finding { at, rule, board: Some(board), text });
                }
                match event {
                    ServiceEvent::Begins { instance, run, epoch, from, .. } => {
                        self.ancestry.begin(*run, *from);
                        self.used.insert(instance.clone(), *epoch);
                        if self.answered.remove(instance) {
                            self.restored.retain(|(of, _)| of != instance);
                        }
                    }
                    ServiceEvent::Kept { instance, id, point } => {
                        self.stored.insert((board, instance.clone(), *id), *point);
                    }
                    // An operator orders a restore of a state that is older than the confirmed states.
                    ServiceEvent::Forgiven { instance, from } => {
                        self.confirmed.retain(|(_, of), _| of != instance);
                        self.restored.extend(from.map(|from| (instance.clone(), from)));
                    }
                    ServiceEvent::Answered { instance, .. } => {
                        self.answered.insert(instance.clone());
                    }
                    ServiceEvent::Anew { instance } => {
                        self.confirmed.retain(|(_, of), _| of != instance);
                        self.stored.retain(|(_, of, _), _| of != instance);
                        self.used.remove(instance);
                        self.assigned.retain(|(of, _), _| of != instance);
                    }
                    ServiceEvent::Dropped { instance, id } => {
                        self.stored.remove(&(board, instance.clone(), *id));
                    }
                    // The state is damaged, so the board may have to start from an older state than it has confirmed.
                    ServiceEvent::Spoilt { instance, id } => {
                        self.stored.remove(&(board, instance.clone(), *id));
                        self.confirmed.remove(&(board, instance.clone()));
                    }
                    _ => {}
                }
            }
            what => {
                if let Some((_, Record::Assigned(row))) = what.record() {
                    self.assigned.insert((row.instance(), row.epoch.0), board);
                }
            }
        }
    }
}
