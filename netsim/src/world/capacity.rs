//! The memory that instances use, and whether the mesh really survives the next failure.

use hedgerow_core::base::id::NodeId;
use hedgerow_core::interface::io::Report;
use hedgerow_core::state::table::Row;

use super::World;
use crate::board::Board;
use crate::evidence::Evidence;
use crate::ledger::{Demand, Ledger};
use crate::queue::BoardIndex;

impl World {
    /// Tells the agent what its instances use, if the plan gives a value.
    pub(super) fn measure_memory(&mut self, board: BoardIndex) {
        let mut used = Vec::new();
        for (instance, shim) in &mut self.board(board).host.shims {
            shim.is_measured = shim.run.is_some() && shim.uses_mib > 0;
            used.extend(shim.is_measured.then(|| (instance.clone(), shim.epoch, shim.uses_mib)));
        }
        for (instance, epoch, mib) in used {
            self.report(board, &instance, Report::Memory { epoch, bytes: mib << 20 });
        }
    }

    /// Records the first time that a board runs more heavy instances than it has slots.
    pub(super) fn count_heavy(&mut self, board: BoardIndex) {
        let state = &self.boards[usize::from(board)];
        let heavy = state.host.shims.values().filter(|it| it.is_heavy && it.run.is_some()).count();
        if heavy as u64 > state.hardware.slots() {
            self.too_heavy.get_or_insert_with(|| format!("n{board} ran {heavy} heavy instances"));
        }
    }

    /// The instances of the newest placement table. Only a running instance is measured.
    fn ledger(&self) -> Ledger<'_> {
        let rows = self.newest_table().into_iter().flat_map(|table| &table.rows);
        let demand = |row: &Row| {
            let shim = self.running(&row.active).and_then(|it| it.host.shims.get(&row.instance()));
            let shim = shim.filter(|shim| shim.is_measured && self.plan.older.is_empty());
            let asked = self.ordered.get(&row.spec).filter(|_| !row.retiring)?;
            Some(Demand { used_mib: shim.map_or(0, |shim| shim.uses_mib), ..*asked })
        };
        Ledger(rows.filter_map(|row| Some((row, demand(row)?))).collect())
    }

    /// Whether a board has the capacity to be the standby of this row, even with all measurements rounded up.
    pub(super) fn could_stand_by(&self, board: &Board, row: &Row) -> bool {
        let candidate = Row { standby: Some(board.id), fill: None, ..row.clone() };
        let mut ledger = self.ledger();
        for (known, demand) in &mut ledger.0 {
            let uses = self.plan.service_of(&known.service).map_or(0, |it| it.placing.uses_mib);
            demand.used_mib = u64::from(uses) * 9 / 8;
            if known.instance() == row.instance() {
                *known = &candidate;
            }
        }
        ledger.check(board.id, &board.hardware, ledger.deaths()).is_ok()
    }

    /// Checks that each running standby could run all that it would take over after one failure.
    fn check_standbys(&self, ledger: &Ledger<'_>) -> Result<(), String> {
        for board in ledger.standbys().iter().filter_map(|node| self.running(node)) {
            let checked = ledger.check(board.id, &board.hardware, 1);
            checked.map_err(|lack| format!("n{} is overbooked: {lack}", board.index))?;
        }
        Ok(())
    }

    /// Whether no board has run too many heavy instances, and, while all boards run, none would after one failure.
    pub(super) fn check_slots(&self) -> Result<(), String> {
        self.too_heavy.clone().map_or(Ok(()), Err)?;
        if self.boards.iter().any(|board| board.wanted && board.node.is_none()) {
            return Ok(());
        }
        let mut ledger = self.ledger();
        ledger.0.retain(|(_, demand)| demand.is_heavy);
        ledger.0.iter_mut().for_each(|(_, it)| (it.reserved_mib, it.used_mib) = (0, 0));
        self.check_standbys(&ledger)
    }

    /// Calculates the effect of each board's failure, and says why a service would not run again.
    pub(super) fn check_survival(&self) -> Result<(), String> {
        let ledger = self.ledger();
        let runs = |node: &NodeId| self.running(node).is_some();
        let voters = self.newest_table().map_or(&[][..], |table| &table.voters);
        let living = voters.iter().filter(|voter| runs(voter)).count();
        if living <= voters.len() / 2 + 1 {
            return Err(format!("only {living} voters live"));
        }
        for (row, _) in ledger.0.iter().filter(|(_, demand)| demand.spare > 0) {
            if runs(&row.active) && row.ready && row.standby.as_ref().is_some_and(runs) {
                continue;
            }
            let is_replica = self.plan.service_of(&row.service).is_some_and(|it| !it.stateful);
            let can_replace = |(other, _): &(&Row, Demand)| {
                other.service == row.service && other.active != row.active && runs(&other.active)
            };
            if !is_replica || !ledger.0.iter().any(can_replace) {
                return Err(format!("nothing could take the place of {}", row.instance()));
            }
        }
        self.check_standbys(&ledger)
    }
}

impl Evidence {
    /// Checks that no board's `status` wrongly claims that the mesh survives the next failure.
    pub(super) fn survival_is_true(&self) -> Result<(), String> {
        let Some(why) = &self.would_fail else { return Ok(()) };
        let claims =
            |board: &BoardIndex| self.view(*board).is_ok_and(|it| it.survives == Some(true));
        let Some(board) = self.members().find(claims) else { return Ok(()) };
        Err(format!("n{board} says that the mesh survives the next death, but {why}"))
    }
}
