//! A master never overbooks a board (rule `capacity-for-takeovers`).
//!
//! Each new placement table is compared with its parent. If the table gives a board a new role, that board must be able
//! to run its own instances and those that it would take over after any k board failures.
//!
//! | a board may be overbooked by | why |
//! |---|---|
//! | a takeover, a handover to the standby, a forced recovery | capacity never delays them |
//! | a new version, or the start of a stopped instance | the instance stays with its data |
//! | a measurement that has grown | it stops no service |
//! | an instance without `reserve` and `heavy`, up to the number of slots, as active or as standby | what fits by the count alone is always allowed |
//! | an instance without data whose boards have died | it may use the spare capacity, but no more |

use std::collections::BTreeMap;

use hedgerow_core::base::id::NodeId;
use hedgerow_core::interface::io::{Command, Input, Report};
use hedgerow_core::service::order::{Action, Instance};
use hedgerow_core::state::specs::SpecHash;
use hedgerow_core::state::table::{Row, Table};

use super::Invariant;
use super::lineage::{Lineage, Written};
use crate::faults::{Fault, Sort};
use crate::hardware::Hardware;
use crate::ledger::{Demand, Ledger};
use crate::observe::{Finding, Findings, Observation, SimEvent, kind};
use crate::plan::Plan;
use crate::queue::BoardIndex;
use crate::time::{Nanos, SECOND};

pub(super) struct NPlusK {
    lineage: Lineage,
    hardware: Vec<Hardware>,
    boards: BTreeMap<NodeId, BoardIndex>,
    /// What each order asks for.
    orders: BTreeMap<SpecHash, Demand>,
    /// The first measurement of each instance: when, and MiB.
    measured: BTreeMap<Instance, (Nanos, u64)>,
    /// Whether measurements are sure to reach the master. After a fault, only the values in the service files count.
    is_fault_free: bool,
    /// Whether an operator has named a board by force.
    is_forced: bool,
}

/// The new roles of one board in one table.
#[derive(Default)]
struct Assigned {
    /// The number of board failures to plan for: the highest `spare` of the instances that must not use the spare
    /// capacity. 0: there is no such instance.
    deaths: usize,
    /// The actives of those instances that reserve neither memory nor a slot.
    unreserved_on: Vec<NodeId>,
}

impl NPlusK {
    pub(super) fn new(plan: &Plan) -> Self {
        Self {
            lineage: Lineage::new(usize::from(plan.boards)),
            hardware: (0..plan.boards).map(|board| plan.hardware_of(board)).collect(),
            boards: BTreeMap::new(),
            orders: BTreeMap::new(),
            measured: BTreeMap::new(),
            is_fault_free: plan.older.is_empty() && plan.loss_percent == 0,
            is_forced: false,
        }
    }

    fn demand(&self, row: &Row, now: Nanos) -> Option<Demand> {
        let measured = self.measured.get(&row.instance());
        let known = measured.filter(|(at, _)| self.is_fault_free && now >= at + KNOWN_AFTER);
        let asked = self.orders.get(&row.spec).filter(|_| !row.retiring)?;
        Some(Demand { used_mib: known.map_or(0, |(_, mib)| *mib), ..*asked })
    }

    /// The boards that the master has chosen for a role.
    fn new_roles(&self, before: &Table, after: &Table, now: Nanos) -> BTreeMap<NodeId, Assigned> {
        let mut assigned: BTreeMap<NodeId, Assigned> = BTreeMap::new();
        for row in &after.rows {
            let old = before.row(&row.instance());
            let is_new =
                |board: &NodeId| old.is_none_or(|old| !roles(old).any(|known| known == *board));
            for board in roles(row).filter(is_new) {
                let is_replacement = board == row.active && old.is_some();
                let demand = self.demand(row, now).filter(|_| !(is_replacement && self.is_forced));
                let Some(demand) = demand else { continue };
                let assigned = assigned.entry(board).or_default();
                assigned.unreserved_on.extend(demand.is_modest().then_some(row.active));
                if !is_replacement {
                    let spare = if old.is_none() { demand.spare.max(1) } else { 1 };
                    assigned.deaths = assigned.deaths.max(spare.into());
                }
            }
        }
        assigned
    }

    /// The new table without the changes that are allowed to overbook this board. Those changes may have come after the
    /// master's choice.
    fn ledger<'a>(&self, board: NodeId, tables: [&'a Table; 2], now: Nanos) -> Ledger<'a> {
        let entry = |row: &'a Row| {
            let demand = self.demand(row, now)?;
            let Some(old) = tables[0].row(&row.instance()) else { return Some((row, demand)) };
            let earlier = self.demand(old, now)?;
            let least = Demand {
                reserved_mib: demand.reserved_mib.min(earlier.reserved_mib),
                used_mib: if old.spec == row.spec { demand.used_mib } else { 0 },
                is_heavy: demand.is_heavy && earlier.is_heavy,
                spare: demand.spare.min(earlier.spare),
            };
            let takes_over = row.active == board && old.standby == Some(board);
            Some((if takes_over { old } else { row }, least))
        };
        Ledger(tables[1].rows.iter().filter_map(entry).collect())
    }

    fn check_table(&self, before: &Table, after: &Table, now: Nanos) -> Result<(), String> {
        for (board, assigned) in self.new_roles(before, after, now) {
            let Some(index) = self.boards.get(&board) else { continue };
            let hardware = &self.hardware[usize::from(*index)];
            let ledger = self.ledger(board, [before, after], now);
            let is_within_slots =
                |active: &NodeId| ledger.count_without(board, *active) <= hardware.slots();
            if assigned.unreserved_on.iter().any(is_within_slots) {
                continue;
            }
            // A higher `spare` that comes with this table may have come after the choice.
            let earlier = self.ledger(board, [before, before], now).deaths().min(ledger.deaths());
            let deaths = if assigned.deaths == 0 { 0 } else { assigned.deaths.max(earlier) };
            ledger.check(board, hardware, deaths).map_err(|lack| {
                format!("overbooks n{index} in table {}: {lack}", after.version.number)
            })?;
        }
        Ok(())
    }
}

fn roles(row: &Row) -> impl Iterator<Item = NodeId> {
    [Some(row.active), row.standby, row.fill].into_iter().flatten()
}

impl Invariant for NPlusK {
    fn name(&self) -> &'static str {
        "no-board-is-overbooked"
    }

    fn means(&self) -> &'static str {
        "A master gives a board a new role only if the board could run its own instances, and all that it would \
         take over after the deaths of any k boards."
    }

    fn wants(&self) -> u16 {
        kind::LIFECYCLE | kind::INPUT | kind::EFFECT | kind::FAULT
    }

    fn on(&mut self, seen: &Observation<'_>, findings: &mut Findings) {
        match seen.what {
            SimEvent::Boot(boot) => _ = self.boards.entry(boot.node).or_insert(seen.board),
            SimEvent::Fault(fault, true) => {
                self.is_fault_free &= fault.sort() == Sort::Order && fault.service().is_some();
                self.is_forced |= matches!(fault, Fault::Recover { .. });
            }
            SimEvent::Input(Input::Command { command: Command::Order(signed), .. }) => {
                if let Ok(Action::Run(spec)) = signed.order.peek().map(|order| order.action) {
                    self.orders.insert(signed.hash(), Demand::of(&spec));
                }
            }
            SimEvent::Input(Input::Workload { instance, report: Report::Memory { bytes, .. } }) => {
                self.measured.entry(instance.clone()).or_insert((seen.at, bytes >> 20));
            }
            _ => {}
        }
        let Written::New(version) = self.lineage.on(seen) else { return };
        let Some(entry) = self.lineage.get(version) else { return };
        let Some(before) = entry.from.and_then(|from| self.lineage.get(from)) else { return };
        self.measured
            .retain(|instance, _| entry.table.row(instance).is_some_and(|it| !it.retiring));
        if let Err(text) = self.check_table(&before.table, &entry.table, seen.at) {
            let board = Some(seen.board);
            findings.push(Finding { at: seen.at, rule: self.name(), board, text });
        }
    }
}

/// Without faults, the master knows a measurement after this time.
const KNOWN_AFTER: Nanos = 5 * SECOND;
