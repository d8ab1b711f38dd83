//! With `commit = "standby"`, no acknowledged write is lost (rule `commit-on-standby`).
//!
//! Every container starts from a state that contains all acknowledged writes. There are two exceptions. A
//! write may be lost if no folder and no store has it, because the disks of all its holders are gone; but not
//! if a board deleted the last copy itself. And an operator may have accepted the loss, for one start on one
//! board.

use std::collections::BTreeMap;

use hedgerow_core::service::order::Instance;
use hedgerow_core::state::table::CheckpointId;

use super::Invariant;
use crate::observe::{Finding, Findings, Observation, SimEvent, kind};
use crate::queue::BoardIndex;
use crate::service::{Ancestry, Point, ServiceEvent};

/// The start for which an operator has accepted a loss of writes.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum LossScope {
    /// The service starts from exactly this state, on any board.
    From(Point),
    /// The service starts on this board, from the state that the board has.
    On(BoardIndex),
}

/// The epochs that an operator's order to restore an older state applies to. A takeover may start from the same state
/// before the order is executed.
struct AcceptedLoss {
    /// The epoch under which the service ran when the order was given. The order applies to later epochs.
    above: u64,
    /// The last epoch that the order applies to, once the operator has the answer.
    upto: Option<u64>,
}

#[derive(Default)]
pub(super) struct CommitsKept {
    /// The rule name in findings, if another invariant reuses this checker.
    name: Option<&'static str>,
    ancestry: Ancestry,
    /// The states in stores.
    stored: BTreeMap<(BoardIndex, Instance, CheckpointId), Point>,
    /// The states in folders. For a running service: the state that it started from. It contains more by now.
    folders: BTreeMap<(BoardIndex, Instance), Point>,
    /// For each run: the newest acknowledged write.
    acknowledged: BTreeMap<Instance, BTreeMap<u32, u64>>,
    /// Orders of operators that accept a loss.
    accepted: BTreeMap<(Instance, LossScope), AcceptedLoss>,
    /// For each run: the newest acknowledged write whose last copy a board deleted, and that board.
    deleted: BTreeMap<(Instance, u32), (u64, BoardIndex)>,
    /// The epoch of the last start.
    begun: BTreeMap<Instance, u64>,
}

impl CommitsKept {
    pub(super) fn named(name: &'static str) -> Self {
        Self { name: Some(name), ..Self::default() }
    }

    /// The writes that were acknowledged so far may be lost.
    pub(super) fn allow_loss(&mut self, instance: &Instance) {
        self.acknowledged.remove(instance);
    }

    /// Records that a board can replay its write log from the intact state `id` up to `to`.
    pub(super) fn extend(&mut self, board: BoardIndex, of: &Instance, id: CheckpointId, to: Point) {
        if let Some(point) = self.stored.get_mut(&(board, of.clone(), id)) {
            *point = to.max(*point);
        }
    }

    /// Finds an acknowledged write that `from` does not contain, although a board has the write or deleted
    /// it.
    fn lost(&self, instance: &Instance, from: Option<Point>) -> Option<(Point, BoardIndex)> {
        let runs = self.acknowledged.get(instance)?;
        let wanted = runs.iter().map(|(run, writes)| Point { run: *run, writes: *writes });
        let missing = wanted.filter(|wanted| !self.ancestry.contains(from, *wanted));
        let held = |wanted: Point| {
            let has = |state: &Point| self.ancestry.contains(Some(*state), wanted);
            let stored = self.stored.iter().filter(|((_, of, _), _)| of == instance);
            let folders = self.folders.iter().filter(|((_, of), _)| of == instance);
            let in_store = stored.map(|((board, ..), state)| (board, state));
            let in_folder = folders.map(|((board, _), state)| (board, state));
            let holder = in_store.chain(in_folder).find(|(_, state)| has(state));
            let deleted = self.deleted.get(&(instance.clone(), wanted.run));
            let deleted = deleted.filter(|(writes, _)| wanted.writes <= *writes);
            let holder = holder.map(|(board, _)| board).or(deleted.map(|(_, board)| board))?;
            Some((wanted, *holder))
        };
        missing.into_iter().find_map(held)
    }

    /// Whether an operator has accepted the loss in this start. The order applies to the next epoch. Under the present
    /// epoch a container may crash and start from the same state before the order is executed.
    fn accepts_loss(&self, instance: &Instance, scope: LossScope, epoch: u64) -> bool {
        let Some(loss) = self.accepted.get(&(instance.clone(), scope)) else { return false };
        let begun = self.begun.get(instance).copied().unwrap_or_default();
        // If no board could start under an epoch, the order also applies to the next one.
        epoch > loss.above && loss.upto.is_none_or(|upto| epoch <= upto || begun < upto)
    }

    /// Records which acknowledged writes exist nowhere any more, because this board deleted a state. A folder
    /// has them too, if the run continues there or ended there.
    fn delete(&mut self, board: BoardIndex, instance: &Instance, id: CheckpointId) {
        let Some(gone) = self.stored.remove(&(board, instance.clone(), id)) else { return };
        let Some(runs) = self.acknowledged.get(instance) else { return };
        for (run, writes) in runs {
            let wanted = Point { run: *run, writes: *writes };
            let has = |state: &Point| self.ancestry.contains(Some(*state), wanted);
            let stored = self.stored.iter().any(|((_, of, _), state)| of == instance && has(state));
            let folder = |((_, of), state): (&(BoardIndex, Instance), &Point)| {
                of == instance && (state.run == *run || has(state))
            };
            if has(&gone) && !stored && !self.folders.iter().any(folder) {
                self.deleted.insert((instance.clone(), *run), (*writes, board));
            }
        }
    }

    fn service(&mut self, board: BoardIndex, event: &ServiceEvent) {
        match event {
            ServiceEvent::Begins { instance, run, from, epoch, .. } => {
                self.ancestry.begin(*run, *from);
                self.begun.insert(instance.clone(), *epoch);
                let state = Point { run: *run, writes: 0 };
                self.folders.insert((board, instance.clone()), state);
            }
            ServiceEvent::Ends { instance, left, .. } => {
                self.folders.insert((board, instance.clone()), *left);
            }
            ServiceEvent::Sleeps { .. }
            | ServiceEvent::Wakes { .. }
            | ServiceEvent::Isolated { .. }
            | ServiceEvent::Connected { .. } => {}
            ServiceEvent::Acknowledged { instance, point } => {
                let runs = self.acknowledged.entry(instance.clone()).or_default();
                let newest = runs.entry(point.run).or_default();
                *newest = point.writes.max(*newest);
            }
            ServiceEvent::Kept { instance, id, point } => {
                if let Some(point) = point {
                    self.stored.insert((board, instance.clone(), *id), *point);
                }
            }
            ServiceEvent::Dropped { instance, id } => self.delete(board, instance, *id),
            ServiceEvent::Spoilt { instance, id } => {
                self.stored.remove(&(board, instance.clone(), *id));
            }
            ServiceEvent::StateLost => self.wipe(board),
            ServiceEvent::Anew { instance } => {
                self.acknowledged.remove(instance);
                self.deleted.retain(|(of, _), _| of != instance);
                self.stored.retain(|(_, of, _), _| of != instance);
                self.folders.retain(|(_, of), _| of != instance);
            }
            ServiceEvent::Forgiven { instance, from } => {
                let scope = from.map_or(LossScope::On(board), LossScope::From);
                let under = self.begun.get(instance).copied().unwrap_or_default();
                let loss = AcceptedLoss { above: under, upto: None };
                self.accepted.insert((instance.clone(), scope), loss);
            }
            ServiceEvent::Answered { instance, upto } => {
                let all = self.accepted.iter_mut().filter(|((of, _), _)| of == instance);
                all.for_each(|(_, loss)| loss.upto = Some(*upto));
            }
            ServiceEvent::Read { .. }
            | ServiceEvent::Opened(_)
            | ServiceEvent::Works { .. }
            | ServiceEvent::Synced { .. }
            | ServiceEvent::Logged { .. } => {}
        }
    }

    fn wipe(&mut self, board: BoardIndex) {
        self.stored.retain(|(of, ..), _| *of != board);
        self.folders.retain(|(of, _), _| *of != board);
    }
}

impl Invariant for CommitsKept {
    fn name(&self) -> &'static str {
        self.name.unwrap_or("acknowledged-commits-are-kept")
    }

    fn means(&self) -> &'static str {
        "An acknowledged write is never lost: wherever the service starts next, its state \
         contains all writes that were acknowledged to a client."
    }

    fn wants(&self) -> u16 {
        kind::SERVICE | kind::LIFECYCLE
    }

    fn on(&mut self, seen: &Observation<'_>, findings: &mut Findings) {
        match seen.what {
            SimEvent::DiskLost => self.wipe(seen.board),
            SimEvent::Service(event) => {
                if let ServiceEvent::Begins { instance, epoch, from, stateful: true, .. } = event {
                    let lost = self.lost(instance, *from);
                    // If the service could not start where it was restored, it continues on another board.
                    let accepted =
                        from.is_some_and(|from| {
                            self.accepts_loss(instance, LossScope::From(from), *epoch)
                        }) | self.accepts_loss(instance, LossScope::On(seen.board), *epoch);
                    if let Some((point, holder)) = lost.filter(|_| !accepted) {
                        let from = from.map_or("nothing".to_owned(), |from| from.to_string());
                        let text = format!(
                            "starts {instance} under epoch {epoch} from {from}, without the acknowledged {point}, which n{holder} has or was the last to delete"
                        );
                        let (at, rule, board) = (seen.at, self.name(), Some(seen.board));
                        findings.push(Finding { at, rule, board, text });
                    }
                    // Each lost write is reported once, so it is removed here.
                    let ancestry = &self.ancestry;
                    if let Some(runs) = self.acknowledged.get_mut(instance) {
                        runs.retain(|run, writes| {
                            let wanted = Point { run: *run, writes: *writes };
                            ancestry.contains(*from, wanted)
                        });
                    }
                }
                self.service(seen.board, event);
            }
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use hedgerow_core::base::id::Epoch;

    use super::*;
    use crate::service;

    /// The number of findings when a service starts from nothing on board 2, after these events on board 1.
    fn found(events: &[ServiceEvent]) -> usize {
        let (mut rule, mut findings) = (CommitsKept::default(), Findings::default());
        let mut see = |at, board, event: &ServiceEvent| {
            rule.on(&Observation { at, board, what: SimEvent::Service(event) }, &mut findings);
        };
        for (at, event) in (1..).zip(events) {
            see(at, 1, event);
        }
        see(99, 2, &begins(8, 2));
        findings.into_vec().len()
    }

    fn begins(epoch: u64, run: u32) -> ServiceEvent {
        let instance = service::instance("kv");
        ServiceEvent::Begins { instance, epoch, run, from: None, stateful: true }
    }

    #[test]
    fn the_last_copy_of_an_acknowledged_write_is_lost_with_a_disk_but_not_deleted() {
        let (instance, point) = (service::instance("kv"), Point { run: 1, writes: 5 });
        let id = CheckpointId { epoch: Epoch(7), seq: 1 };
        let kept = ServiceEvent::Kept { instance: instance.clone(), id, point: Some(point) };
        let acknowledged = ServiceEvent::Acknowledged { instance: instance.clone(), point };
        let lost = ServiceEvent::StateLost;
        let dropped = ServiceEvent::Dropped { instance: instance.clone(), id };
        let damaged = ServiceEvent::Spoilt { instance: instance.clone(), id };
        let recreated = ServiceEvent::Anew { instance };
        let again = kept.clone();
        let all = |last: &[&ServiceEvent]| {
            let first = [&begins(7, 1), &kept, &acknowledged].map(Clone::clone);
            let last = last.iter().map(|event| (*event).clone());
            found(&first.into_iter().chain(last).collect::<Vec<_>>())
        };
        assert_eq!(all(&[]), 1, "a board has the write");
        assert_eq!(all(&[&lost]), 0, "its disk is gone");
        assert_eq!(all(&[&dropped, &lost]), 0, "the folder still had the write");
        // The folder is lost first, then the copy in the store.
        assert_eq!(all(&[&lost, &again, &damaged]), 0, "the disk damaged the copy");
        assert_eq!(all(&[&lost, &again, &dropped]), 1, "the board deleted the copy");
        assert_eq!(
            all(&[&lost, &again, &dropped, &recreated]),
            0,
            "a new service has the same name"
        );
    }
}
