//! Calculates what boards would have to run if others died.
//!
//! This module checks the placement code, so it shares no code and no constant with that code. It tries every set of
//! board failures, whereas the placement adds up the largest ones.

use std::collections::{BTreeMap, BTreeSet};

use hedgerow_core::base::id::NodeId;
use hedgerow_core::service::spec::ServiceSpec;
use hedgerow_core::state::table::Row;

use crate::hardware::Hardware;

/// What one instance asks of a board.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Demand {
    /// `reserve`, MiB. 0: not given.
    pub reserved_mib: u64,
    /// Its measured use, MiB. 0: not measured.
    pub used_mib: u64,
    /// Whether it takes a slot.
    pub is_heavy: bool,
    /// The number of board failures for which the instance needs spare capacity.
    pub spare: u8,
}

impl Demand {
    /// What the file of a service asks for.
    pub fn of(spec: &ServiceSpec) -> Self {
        let placement = &spec.later.placement;
        Self {
            reserved_mib: placement.reserve_bytes >> 20,
            used_mib: 0,
            is_heavy: placement.is_heavy,
            spare: placement.spare.unwrap_or(1),
        }
    }

    /// Whether the file asks for neither memory nor a slot.
    pub fn is_modest(self) -> bool {
        self.reserved_mib == 0 && !self.is_heavy
    }
}

/// Instances that are not stopped, each with its demand.
#[derive(Debug, Default)]
pub struct Ledger<'a>(pub Vec<(&'a Row, Demand)>);

impl Ledger<'_> {
    /// The number of board failures to plan for: the highest `spare` of all instances, and at least 1.
    pub fn deaths(&self) -> usize {
        self.0.iter().map(|(_, demand)| usize::from(demand.spare)).fold(1, usize::max)
    }

    /// What a board runs.
    fn own(&self, board: NodeId) -> Vec<Demand> {
        self.0.iter().filter(|(row, _)| row.active == board).map(|(_, demand)| *demand).collect()
    }

    /// Checks that `board` has enough capacity after the failure of any set of up to `deaths` other boards.
    ///
    /// # Errors
    /// What the board would lack after one of these sets.
    pub fn check(&self, board: NodeId, hardware: &Hardware, deaths: usize) -> Result<(), String> {
        let mut takeovers: BTreeMap<NodeId, Vec<Demand>> = BTreeMap::new();
        for (row, demand) in &self.0 {
            if [row.standby, row.fill].contains(&Some(board)) {
                takeovers.entry(row.active).or_default().push(*demand);
            }
        }
        check_failures(hardware, &self.own(board), &Vec::from_iter(takeovers), deaths)
    }

    /// How many instances a board would run after the failure of `dead`.
    pub fn count_without(&self, board: NodeId, dead: NodeId) -> u64 {
        let is_taken_over =
            |row: &Row| row.active == dead && [row.standby, row.fill].contains(&Some(board));
        self.0.iter().filter(|(row, _)| row.active == board || is_taken_over(row)).count() as u64
    }

    /// The boards that are the standby of an instance.
    pub fn standbys(&self) -> BTreeSet<NodeId> {
        self.0.iter().filter_map(|(row, _)| row.standby).collect()
    }
}

/// Checks that `load` fits, also with the instances taken over from any `deaths` of the `others`.
fn check_failures(
    hardware: &Hardware,
    load: &[Demand],
    others: &[(NodeId, Vec<Demand>)],
    deaths: usize,
) -> Result<(), String> {
    fits(hardware, load)?;
    for (at, (dead, takeovers)) in others.iter().enumerate().filter(|_| deaths > 0) {
        check_failures(hardware, &[load, takeovers].concat(), &others[at + 1..], deaths - 1)
            .map_err(|lack| format!("without {}, {lack}", dead.short()))?;
    }
    Ok(())
}

fn fits(hardware: &Hardware, load: &[Demand]) -> Result<(), String> {
    let (count, slots) = (load.len() as u64, hardware.slots());
    let heavy = load.iter().filter(|demand| demand.is_heavy).count() as u64;
    let memory = |demand: &Demand| match demand.reserved_mib {
        0 => demand.used_mib.max(LEAST_MIB),
        reserved => reserved,
    };
    let (needed, available) =
        (load.iter().map(memory).sum::<u64>(), hardware.memory_mib.saturating_sub(SYSTEM_MIB));
    if hardware.is_witness() && count > 0 {
        Err("it is a witness".to_owned())
    } else if heavy > slots {
        Err(format!("it has {heavy} heavy instances for {slots} slots"))
    } else if needed > available {
        Err(format!("it needs {needed} MiB of {available}"))
    } else if count > INSTANCES_MAX {
        Err(format!("it has {count} instances"))
    } else {
        Ok(())
    }
}

/// The minimum memory that is counted for an instance without `reserve`.
const LEAST_MIB: u64 = 64;
/// The memory that no service gets.
const SYSTEM_MIB: u64 = 256;
/// The most instances of one board.
const INSTANCES_MAX: u64 = 64;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_worst_set_of_deaths_counts() {
        let board = Hardware::measured(1024, 4);
        let demand = |reserved_mib| Demand { reserved_mib, used_mib: 0, is_heavy: false, spare: 1 };
        let others = [(1, 300), (2, 100), (3, 300)];
        let others = others
            .map(|(id, mib)| (hedgerow_core::base::id::PublicKey([id; 32]), vec![demand(mib)]));
        let after = |deaths| check_failures(&board, &[demand(200)], &others, deaths);
        assert_eq!(after(1), Ok(()));
        assert!(after(2).is_err_and(|lack| lack.ends_with("it needs 800 MiB of 768")));
    }
}
