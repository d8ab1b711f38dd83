//! Checks each second, also while faults last, that services make progress and that `status` tells the truth.
//!
//! Time counts only while the mesh is *calm*: the network works, and each present fault makes a board sick or switches
//! it off. Whenever a fault begins or ends, the time starts again. The checks only read, so they change no trace.

mod status;

use std::collections::{BTreeMap, BTreeSet};

use hedgerow_core::base::id::{Epoch, NodeId};
use hedgerow_core::service::order::Instance;
use hedgerow_core::service::spec::{Commit, Fsync};
use hedgerow_core::state::table::{CheckpointId, Row, Table};

use super::World;
use crate::board::Board;
use crate::faults::{Extended, Fault, Sickness};
use crate::queue::BoardIndex;
use crate::service::Service;
use crate::time::{Nanos, SECOND};

/// What the checks remember.
#[derive(Default, Debug)]
pub(super) struct Progress {
    instances: BTreeMap<Instance, History>,
    /// The last time at which the mesh was not calm.
    disturbed_at: Nanos,
    /// True after a fault whose damage only an operator can repair.
    is_excused: bool,
    /// The boards that have reported a lack of memory since a fault last began or ended.
    short_of_memory: BTreeSet<BoardIndex>,
}

/// The history of one instance since a fault last began or ended. Times are seconds.
#[derive(Default, Debug)]
struct History {
    /// A healthy standby that was ready at or after the last write. It counts even if it is blamed afterwards.
    successor: Option<NodeId>,
    /// How long nothing was written, although it could be.
    stopped_for: u64,
    /// How long no working standby was ready, although a board could be one.
    unprotected_for: u64,
    /// How long each board has said that all is well, although nothing was written.
    untrue_for: BTreeMap<BoardIndex, u64>,
    /// The actives, in order.
    actives: Vec<NodeId>,
}

/// An instance at the moment of a check.
struct Subject<'a> {
    service: &'a Service,
    row: &'a Row,
    /// The healthy boards. Empty unless they are connected, and include a majority of the voters.
    healthy: &'a BTreeSet<NodeId>,
    /// Whether writes were acknowledged, but none since the last check.
    is_silent: bool,
}

impl Progress {
    /// A fault begins or ends.
    pub(super) fn on_fault(&mut self, now: Nanos, fault: &Fault) {
        self.is_excused |= fault.needs_operator();
        let keeps_successor = is_sickness(fault) && now >= self.disturbed_at + CLAIMS_END_WITHIN;
        for history in self.instances.values_mut() {
            let successor = history.successor.filter(|_| keeps_successor);
            *history = History { successor, ..History::default() };
        }
        self.short_of_memory.clear();
        self.disturbed_at = now;
    }
}

impl World {
    /// Runs until the last full second before the horizon, with the checks.
    pub(super) fn run_with_progress_checks(&mut self) {
        // Real programs decide themselves when they write.
        if self.programs.is_some() || self.plan.preset.lease < self.plan.link.preset().lease {
            return;
        }
        for second in 1..self.plan.horizon / SECOND {
            self.run_until(second * SECOND);
            if self.over || self.watch.failed() || self.progress.is_excused {
                return;
            }
            self.check_progress();
        }
    }

    /// Memory pressure becomes a fault two minutes after it has begun. That is a new reason to move.
    fn note_memory_faults(&mut self) {
        for board in &self.boards {
            let is_reported = self.condition(board.index).lacks_memory
                && board.node.as_ref().is_some_and(|node| node.members().is_sick(&node.id()));
            if is_reported && self.progress.short_of_memory.insert(board.index) {
                self.progress.instances.values_mut().for_each(|history| history.actives.clear());
            }
        }
    }

    fn check_progress(&mut self) {
        self.note_memory_faults();
        let mut before = std::mem::take(&mut self.progress.instances);
        let Some(table) = self.newest_table().filter(|_| self.is_calm()) else {
            self.progress.disturbed_at = self.now;
            return;
        };
        if self.wanted.iter().any(|order| order.fault.is_some() && order.outcome.is_none()) {
            // Orders wait for each other, so the operator may move a service long after the fault has begun.
            before.values_mut().for_each(|history| history.actives.clear());
        }
        let healthy = self.healthy_majority(table);
        let (mut after, mut broken) = (BTreeMap::new(), Vec::new());
        for row in table.rows.iter().filter(|row| !row.retiring) {
            let is_checked = |it: &&Service| it.job.is_none() && it.placing.scale.is_none();
            let Some(service) = self.plan.service_of(&row.service).filter(is_checked) else {
                continue;
            };
            let instance = row.instance();
            let written = self.records.get(&instance.to_string()).and_then(|it| it.last_commit);
            let is_silent = written.is_some_and(|at| at + SECOND < self.now);
            let it = Subject { service, row, healthy: &healthy, is_silent };
            let mut history = before.remove(&instance).unwrap_or_default();
            let verdicts = [
                ("writes-continue", self.check_writes(&it, &mut history)),
                ("protection-returns", self.check_protection(&it, &mut history)),
                ("status-is-true", self.check_status(&it, &mut history)),
                ("no-moves-in-circles", check_moves(row.active, &mut history)),
            ];
            for (rule, text) in verdicts {
                broken.extend(text.map(|text| (rule, format!("{instance} {text}"))));
            }
            after.insert(instance, history);
        }
        self.progress.instances = after;
        for (rule, text) in broken {
            self.report_violation(rule, None, text);
        }
    }

    fn check_writes(&self, it: &Subject<'_>, history: &mut History) -> Option<String> {
        let Subject { service, row, healthy, is_silent } = *it;
        let instance = row.instance();
        // A lost state makes any standby ready, also one that has only states which a restore has discarded.
        let is_restore_lost = row.lost && row.previous == Epoch::default();
        let is_usable =
            |id: CheckpointId| !is_restore_lost || id == row.base || id.epoch == row.epoch;
        let could_take = |node: &NodeId| {
            healthy.contains(node)
                && self.running(node).is_some_and(|board| {
                    // An old image may have only states from before the base, and no board starts from those.
                    // In a first epoch, earlier states belong to a removed service of that name.
                    let is_recent = |id: &CheckpointId| {
                        !board.has_lost
                            || *id >= row.base && (!row.is_first() || id.epoch == row.epoch)
                    };
                    !board.host.store.is_damaged()
                        && board.host.store.ids(&instance).filter(is_recent).any(is_usable)
                })
        };
        let ready = row.standby.filter(|_| row.ready && row.able != Some(false));
        history.successor = history.successor.filter(|_| is_silent).or(ready).filter(could_take);
        let writes_alone = service.commit == Commit::Async && service.fsync != Some(Fsync::Strict);
        let could_write = |node: &NodeId| {
            writes_alone
                || row
                    .standby
                    .into_iter()
                    .chain([row.active])
                    .any(|other| other != *node && healthy.contains(&other))
                || self.spare_board(it, *node).is_some()
        };
        let is_due = is_silent && self.hidden_fault(row).is_none();
        let successor = history.successor.filter(|node| is_due && could_write(node));
        history.stopped_for = successor.map_or(0, |_| history.stopped_for + 1);
        let (board, seconds) = (self.running(&successor?)?.index, history.stopped_for);
        (seconds > self.repair_seconds(service)).then(|| {
            format!("has written nothing for {seconds} s, although n{board} was its ready standby, and is healthy")
        })
    }

    fn check_protection(&self, it: &Subject<'_>, history: &mut History) -> Option<String> {
        let Subject { service, row, healthy, .. } = *it;
        let standby = row.standby.filter(|_| row.ready).and_then(|node| self.running(&node));
        let runs = |board: &Board| {
            board.host.shims.get(&row.instance()).is_some_and(|shim| shim.running().is_some())
        };
        let lacks = service.stateful
            && service.placing.spare != Some(0)
            && standby.is_none_or(|board| !self.condition(board.index).can_write())
            && healthy.contains(&row.active)
            && self.running(&row.active).is_some_and(runs);
        let spare = lacks.then(|| self.spare_board(it, row.active)).flatten();
        history.unprotected_for = spare.map_or(0, |_| history.unprotected_for + 1);
        let (board, seconds) = (spare?, history.unprotected_for);
        (seconds > self.repair_seconds(service)).then(|| {
            format!("has had no working standby for {seconds} s, although n{board} is healthy and has capacity")
        })
    }

    fn check_status(&self, it: &Subject<'_>, history: &mut History) -> Option<String> {
        let is_untrue = |board: &&Board| {
            it.is_silent
                && !self.is_beyond_sensors(it.row)
                && !self.net.paused[usize::from(board.index)]
                && status::says_all_is_well(board, self.now, &it.row.instance())
        };
        let longer = |board: &Board| {
            (board.index, history.untrue_for.get(&board.index).map_or(1, |seconds| seconds + 1))
        };
        history.untrue_for = self.boards.iter().filter(is_untrue).map(longer).collect();
        let limit = UNTRUE_SECONDS_MAX + copy_seconds(it.service);
        let (board, seconds) = history.untrue_for.iter().find(|(_, seconds)| **seconds > limit)?;
        Some(format!("has written nothing for {seconds} s, but n{board} says that all is well"))
    }

    /// Whether only a sensor could tell that the service is stuck, and this run has turned the sensors off.
    ///
    /// A start waits for a write of the journal. In a real agent, the failure of that write is such a sensor.
    fn is_beyond_sensors(&self, row: &Row) -> bool {
        let start_waits = |board: &Board| {
            !board.disk.is_idle() && !board.host.shims.contains_key(&row.instance())
        };
        match self.hidden_fault(row) {
            Some(Sickness::Stalled) => true,
            Some(Sickness::ReadOnly | Sickness::Errors) => {
                self.running(&row.active).is_some_and(start_waits)
            }
            Some(Sickness::Full | Sickness::Slow) | None => false,
        }
    }

    /// The unreported fault of the active's disk. Only its sensors make an active give way, and without them a service
    /// that hangs looks like an idle one.
    fn hidden_fault(&self, row: &Row) -> Option<Sickness> {
        let condition = self.condition(self.running(&row.active)?.index);
        condition.disk.filter(|_| condition.is_unreported)
    }

    fn is_calm(&self) -> bool {
        let is_local = |fault: &Fault| match fault {
            Fault::PowerCut { .. } | Fault::Blackout { .. } | Fault::Crash { .. } => true,
            // An older release has no rules for sick boards.
            _ => is_sickness(fault) && self.plan.older.is_empty(),
        };
        !self.net.suffers_from_heavy_loss()
            && self
                .active
                .iter()
                .all(|number| is_local(&self.plan.schedule[*number as usize].fault))
    }

    /// The boards that may get work, if they see each other and include a majority of the voters. Otherwise none.
    fn healthy_majority(&self, table: &Table) -> BTreeSet<NodeId> {
        let is_well = |board: &&Board| {
            let condition = self.condition(board.index);
            condition.disk.is_none()
                && !condition.lacks_memory
                && board.is_member
                && !self.sleeps(board.index)
                && !table.is_draining_or_leaving(&board.id)
        };
        let nodes = self.boards.iter().filter(is_well).filter_map(|board| board.node.as_ref());
        // A board that was sick gets no work for a while.
        let nodes: Vec<_> = nodes.filter(|node| !node.members().is_sick(&node.id())).collect();
        let healthy: BTreeSet<NodeId> = nodes.iter().map(|node| node.id()).collect();
        let is_connected =
            nodes.iter().all(|node| healthy.iter().all(|it| node.members().is_up(it)));
        let can_decide = self.voter_sets.can_decide(|node| healthy.contains(node));
        if is_connected && can_decide { healthy } else { BTreeSet::new() }
    }

    /// A healthy board that surely has the capacity to be the standby, if the instance runs on `active`.
    fn spare_board(&self, it: &Subject<'_>, active: NodeId) -> Option<BoardIndex> {
        let row = Row { active, ..it.row.clone() };
        let is_free = it.service.placing.constraints.is_empty();
        let others = it.healthy.iter().filter(|node| is_free && **node != active);
        let mut boards = others.filter_map(|node| self.running(node));
        boards.find(|board| !board.is_older && self.could_stand_by(board, &row)).map(|it| it.index)
    }

    /// The time for a takeover and a new standby. Each board with an unreported fault may be tried first.
    fn repair_seconds(&self, service: &Service) -> u64 {
        let unreported = self.conditions.values().filter(|it| it.is_unreported).count() as u64;
        (1 + unreported) * (REPAIR_SECONDS_MAX + copy_seconds(service))
    }
}

fn check_moves(active: NodeId, history: &mut History) -> Option<String> {
    if history.actives.last() != Some(&active) {
        history.actives.push(active);
    }
    let visits = history.actives.iter().filter(|node| **node == active).count();
    (visits > VISITS_MAX)
        .then(|| format!("has been on one board {visits} times, although no fault began or ended"))
}

fn is_sickness(fault: &Fault) -> bool {
    matches!(fault.extended(), Some(Extended::SickDisk { .. } | Extended::MemoryPressure { .. }))
}

/// The time for a copy that is in transit, a first copy and the copy that catches up, at 1 MB/s.
fn copy_seconds(service: &Service) -> u64 {
    3 * (service.bytes / 1_000_000 + service.every / SECOND)
}

/// The time to notice a fault, elect a master, take over and choose a standby.
const REPAIR_SECONDS_MAX: u64 = 60;
/// How long `status` may say that all is well while nothing is written.
const UNTRUE_SECONDS_MAX: u64 = 40;
/// An instance may return to a board once.
const VISITS_MAX: usize = 2;
/// For this time after a fault, a standby may still become not ready because of that fault.
const CLAIMS_END_WITHIN: Nanos = 20 * SECOND;

#[cfg(test)]
mod tests {
    use hedgerow_core::base::id::PublicKey;

    use super::*;

    #[test]
    fn the_second_return_to_a_board_is_a_circle() {
        let mut history = History::default();
        let is_circle = |board: u8| check_moves(PublicKey([board; 32]), &mut history).is_some();
        assert_eq!([1, 1, 1, 2, 1, 2, 1].into_iter().position(is_circle), Some(6));
    }
}
