//! Capacity as this node reports it: its own memory, the load of each board, and whether the mesh survives the next board failure.

use core::cmp::Reverse;
use core::time::Duration;

use super::{Node, Phase};
use crate::base::id::{Incarnation, NodeId};
use crate::base::machine::Time;
use crate::interface::capacity::{BoardUse, InstanceUse, Shortage, Survival};
use crate::interface::effects::Effects;
use crate::interface::reason::Finding;
use crate::policy::capacity::{Capacity, Load};
use crate::policy::placement::Placer;
use crate::service::order::Instance;
use crate::service::placement::{Constraint, Need, Placement, mib};
use crate::state::table::Row;
use crate::trust::memory_limits::MemoryLimitFault;
use crate::trust::record::NodeRecord;

/// Each new value for the memory of other programs is sent to all members. So a change is announced only if it exceeds
/// the total memory divided by this number.
const TOLERANCE_DIVISOR: u64 = 16;
/// How long the difference must last before it is announced.
const ANNOUNCE_DELAY: Duration = Duration::from_secs(300);

/// How the measured memory of other programs compares with the value in this node's record.
#[derive(Clone, Copy, Debug, Default)]
pub(super) enum OtherMemory {
    #[default]
    Unmeasured,
    Close,
    DiffersSince(Time),
}

impl Node {
    /// The memory that the boards of an instance keep for it.
    #[doc(hidden)]
    pub fn reserved_bytes(&self, instance: &crate::service::order::Instance) -> u64 {
        u64::from(self.directory.need(instance).unwrap_or_default().memory_mib()) << 20
    }

    pub(super) fn on_other_memory(&mut self, now: Time, bytes: u64, out: &mut Effects) {
        let (record, measured) = (self.me.record(), mib(bytes));
        let tolerance = Capacity::of(record).total_mib / TOLERANCE_DIVISOR;
        let differs = u64::from(measured.abs_diff(record.other_memory_mib())) > tolerance;
        let before = core::mem::replace(&mut self.other_memory, OtherMemory::Close);
        let is_due = match before {
            // Before the start, a new value needs no extra announcement.
            OtherMemory::Unmeasured => differs || measured > 0 && self.phase != Phase::Running,
            OtherMemory::Close if differs => {
                return self.other_memory = OtherMemory::DiffersSince(now);
            }
            OtherMemory::DiffersSince(since) if differs && now.since(since) < ANNOUNCE_DELAY => {
                return self.other_memory = before;
            }
            OtherMemory::Close | OtherMemory::DiffersSince(_) => differs,
        };
        if is_due {
            self.me.set_other_memory(measured);
            if self.phase == Phase::Running {
                self.raise_incarnation(now, Incarnation(0), out);
            }
        }
    }

    pub(super) fn on_memory_limit_fault(
        &mut self,
        now: Time,
        fault: MemoryLimitFault,
        out: &mut Effects,
    ) {
        self.me.set_memory_limit_fault(fault);
        if self.phase == Phase::Running {
            self.raise_incarnation(now, Incarnation(0), out);
        }
    }

    pub(super) fn placer(&self) -> Option<Placer<'_>> {
        Placer::of(&self.members, &self.specs, &self.directory)
    }

    /// The capacity that an instance uses on its boards.
    pub(super) fn instance_use(&self, row: &Row) -> Option<InstanceUse> {
        let instance = row.instance();
        Some(instance_use(&instance, self.placer()?.need(&instance, self.specs.get(&row.spec))))
    }

    /// The placement rules of an instance, and what they match. This reveals a misspelt name.
    pub(super) fn placement_rules(&self, row: &Row) -> Vec<Finding> {
        let Some(spec) = self.specs.get(&row.spec) else { return Vec::new() };
        let Placement { constraints, near, .. } = &spec.later.placement;
        let constraint = |it: &Constraint| {
            let matching = self.members.up().filter(|(_, member)| it.holds_for(&member.record));
            Finding::Constraint(it.to_string(), matching.count(), self.members.up().count())
        };
        let exists = self.directory.newest().is_some_and(|it| !it.table.rows_of(near).is_empty());
        let near = (!near.is_empty()).then(|| Finding::Near(near.to_string(), exists));
        constraints.iter().map(constraint).chain(near).collect()
    }

    /// The load of a board. None if it runs no services.
    pub(super) fn board_use(&self, board: &NodeRecord) -> Option<BoardUse> {
        let placer = self.placer().filter(|_| board.board.runs_services())?;
        let (capacity, loads) = (Capacity::of(board), placer.loads());
        let (own, kept) = (loads.own(&board.node), loads.kept(&board.node, None));
        let here = placer.rows().filter(|(row, _)| row.active == board.node);
        let mut instances: Vec<_> =
            here.map(|(row, need)| instance_use(&row.instance(), *need)).collect();
        instances.sort_by_key(|it| Reverse(it.need.memory_mib()));
        let other_mib = board.other_memory_mib().into();
        Some(BoardUse { capacity, other_mib, own, kept, spare: loads.spare(), instances })
    }

    /// Whether all services would run again after the failure of any board. Stopped services count, too. None if
    /// there is no service.
    pub(super) fn survival(&self) -> Option<Survival> {
        let (placer, table) = (self.placer()?, &self.directory.newest()?.table);
        let with_need = |row: &Row| placer.need(&row.instance(), self.specs.get(&row.spec));
        let rows = table.rows.iter().filter(|row| !row.removing);
        let rows: Vec<(&Row, Need)> = rows.map(|row| (row, with_need(row))).collect();
        if rows.is_empty() {
            return None;
        }
        // A board that has announced a reboot still answers, but is about to go. A suspect one may be gone.
        let is_doubtful = |node: &NodeId| {
            self.is_rebooting(node) || self.membership.suspicions().get(node).is_some()
        };
        let works = |node: &NodeId| self.members.works(node) && !is_doubtful(node);
        let voters = &table.voters;
        let up: Vec<&NodeId> = voters.iter().filter(|voter| works(voter)).collect();
        let needs_all = up.len().saturating_sub(1) * 2 <= voters.len();
        // If no voter works, all of them are missing.
        let up = if up.is_empty() { voters.iter().collect() } else { up };
        let is_at_risk = |(row, need): &&(&Row, Need)| {
            // Only its siblings may have reported that an instance is a shard.
            let serves_elsewhere = |other: &Row| {
                let is_up = other.active != row.active && works(&other.active);
                is_up && !placer.need(&other.instance(), None).is_sharded
            };
            let has_replica =
                !need.is_sharded && placer.rows_of(&row.service).any(serves_elsewhere);
            let has_pair = self.is_protected(row)
                && self.protection().is_available(row, &row.active)
                && !row.standby.iter().chain([&row.active]).any(is_doubtful);
            need.spare != Some(0) && !has_pair && !has_replica
        };
        let at_risk = rows.iter().filter(is_at_risk);
        let has_standby_up =
            |row: &Row| row.standby.into_iter().chain(row.fill).any(|it| works(&it));
        let (waiting, lacking): (Vec<_>, Vec<_>) = at_risk
            .partition(|(row, _)| has_standby_up(row) && !self.members.has_left(&row.active));
        let names = |rows: &[&(&Row, Need)]| {
            rows.iter().map(|(row, _)| row.instance().to_string()).collect()
        };
        Some(Survival {
            needed_voters: up
                .iter()
                .filter(|_| needs_all)
                .map(|voter| self.name_of(voter))
                .collect(),
            without_standby: names(&lacking),
            missing: lacking.iter().map(|(_, need)| Load::from(*need)).sum(),
            not_ready: names(&waiting),
            shortages: self
                .members
                .up()
                .filter_map(|(_, it)| self.shortage(&it.record, &placer))
                .collect(),
            spare: placer.loads().spare(),
            is_spare_kept: self.members.up().all(|(node, it)| {
                let load = placer.loads().own(node) + placer.loads().kept(node, None);
                Capacity::of(&it.record).lacks(load).is_none()
            }),
            unwanted: rows.iter().filter(|(_, need)| need.spare == Some(0)).count(),
        })
    }

    /// The most that a board would lack after one board failure, or lacks already.
    fn shortage(&self, board: &NodeRecord, placer: &Placer<'_>) -> Option<Shortage> {
        let (capacity, own) = (Capacity::of(board), placer.loads().own(&board.node));
        let after = |(dead, load)| Some((capacity.lacks(own + load)?, Some(dead)));
        let worst = || placer.loads().inherited(&board.node).filter_map(after).max();
        let ((resource, missing), dead) =
            capacity.lacks(own).map(|lacks| (lacks, None)).or_else(worst)?;
        let after_death_of = dead.map(|dead| self.name_of(&dead));
        Some(Shortage { board: board.name.to_string(), resource, missing, after_death_of })
    }
}

fn instance_use(instance: &Instance, need: Need) -> InstanceUse {
    InstanceUse { instance: instance.to_string(), need }
}
