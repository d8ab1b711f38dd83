//! Capacity: what each board can run, what it runs, and what it would take over.
//!
//! A board reserves capacity for the failure of k other boards: those from which it would take over the most load (n +
//! k of Das, section III.A). Slots for heavy instances follow the frugality index of the Findex paper, section 3.2.

use core::iter::Sum;
use core::ops::{Add, Sub};
use std::collections::BTreeMap;

use crate::base::id::NodeId;
use crate::service::placement::Need;
use crate::state::table::Row;
use crate::trust::record::NodeRecord;
use crate::wire::WIRE_MORE_INSTANCES;

/// The most instances that one board runs. The network accepts as many write logs from one peer.
pub(crate) const BOARD_INSTANCES_MAX: u64 = 64;
/// The same below [`WIRE_MORE_INSTANCES`].
pub(crate) const OLDER_BOARD_INSTANCES_MAX: u64 = 32;
/// In the comparison of boards, this many instances weigh as much as a full memory.
const INSTANCES_AS_FULL: u64 = 32;
/// The memory that stays with the system and with Hedgerow itself, MiB.
pub(crate) const SYSTEM_MIB: u64 = 256;

/// What some instances need together.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub(crate) struct Load {
    pub(crate) instances: u64,
    pub(crate) heavy: u64,
    pub(crate) memory_mib: u64,
}

impl Load {
    /// Combines each metric of two loads.
    fn zip(self, other: Self, with: impl Fn(u64, u64) -> u64) -> Self {
        Self {
            instances: with(self.instances, other.instances),
            heavy: with(self.heavy, other.heavy),
            memory_mib: with(self.memory_mib, other.memory_mib),
        }
    }
}

impl From<Need> for Load {
    fn from(need: Need) -> Self {
        Self { instances: 1, heavy: need.is_heavy.into(), memory_mib: need.memory_mib().into() }
    }
}

impl Add for Load {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        self.zip(other, u64::saturating_add)
    }
}

impl Sub for Load {
    type Output = Self;

    fn sub(self, other: Self) -> Self {
        self.zip(other, u64::saturating_sub)
    }
}

impl Sum for Load {
    fn sum<I: Iterator<Item = Self>>(loads: I) -> Self {
        loads.fold(Self::default(), Add::add)
    }
}

/// What one board can run.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Capacity {
    pub(crate) total_mib: u64,
    /// The memory for services.
    pub(crate) memory_mib: u64,
    pub(crate) slots: u64,
    pub(crate) instances: u64,
}

/// What a board has too little of.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Resource {
    /// Slots for heavy instances.
    Slots,
    /// Memory, in MiB.
    Memory,
    /// The number of instances.
    Instances,
}

impl Capacity {
    pub(crate) fn of(board: &NodeRecord) -> Self {
        let total_mib = board.board.memory_bytes >> 20;
        let memory_mib = total_mib.saturating_sub(SYSTEM_MIB + u64::from(board.other_memory_mib()));
        let is_older = board.board.wire.1 < WIRE_MORE_INSTANCES;
        let instances = if is_older { OLDER_BOARD_INSTANCES_MAX } else { BOARD_INSTANCES_MAX };
        Self { total_mib, memory_mib, slots: board.board.class.index().into(), instances }
    }

    /// What the board lacks for this load, and how much of it.
    pub(crate) fn lacks(self, load: Load) -> Option<(Resource, u64)> {
        let amounts = [
            (Resource::Slots, load.heavy.saturating_sub(self.slots)),
            (Resource::Memory, load.memory_mib.saturating_sub(self.memory_mib)),
            (Resource::Instances, load.instances.saturating_sub(self.instances)),
        ];
        amounts.into_iter().find(|(_, missing)| *missing > 0)
    }

    /// The part of the board that this load takes, in millionths. It ignores other programs, so that equal boards stay equal.
    pub(crate) fn share(self, load: Load) -> u64 {
        let memory = load.memory_mib.saturating_mul(1_000_000).checked_div(self.total_mib);
        (load.instances * 1_000_000 / INSTANCES_AS_FULL).max(memory.unwrap_or_default())
    }
}

/// The load of every board.
#[derive(Clone, Default, Debug)]
pub(crate) struct Loads {
    own: BTreeMap<NodeId, Load>,
    /// For each standby: the load that it would take over from each active.
    inherited: BTreeMap<NodeId, BTreeMap<NodeId, Load>>,
    /// k: the highest `spare` of all services.
    spare: u8,
}

impl Loads {
    /// Counts an instance.
    pub(crate) fn add(&mut self, row: &Row, need: Need) {
        self.keep_spare_for(need);
        self.change(row, |load| load + need.into());
    }

    /// Takes an instance out that [`Self::add`] has counted.
    pub(crate) fn remove(&mut self, row: &Row, need: Need) {
        self.change(row, |load| load - need.into());
    }

    /// Raises k to what this instance asks for.
    pub(crate) fn keep_spare_for(&mut self, need: Need) {
        self.spare = self.spare.max(need.spare.unwrap_or(1));
    }

    fn change(&mut self, row: &Row, changed: impl Fn(Load) -> Load) {
        let own = self.own.entry(row.active).or_default();
        *own = changed(*own);
        for standby in row.standby.into_iter().chain(row.fill) {
            let load = self.inherited.entry(standby).or_default().entry(row.active).or_default();
            *load = changed(*load);
        }
    }

    /// The number of board failures for which capacity is reserved.
    pub(crate) fn spare(&self) -> u8 {
        self.spare.max(1)
    }

    /// What a board runs.
    pub(crate) fn own(&self, board: &NodeId) -> Load {
        self.own.get(board).copied().unwrap_or_default()
    }

    /// The load that `board` would take over from each other board.
    pub(crate) fn inherited(&self, board: &NodeId) -> impl Iterator<Item = (NodeId, Load)> {
        self.inherited.get(board).into_iter().flatten().map(|(active, load)| (*active, *load))
    }

    /// What a board would run after the death of another one.
    pub(crate) fn after_death(&self, board: &NodeId, dead: &NodeId) -> Load {
        let inherited = self.inherited.get(board).and_then(|by_active| by_active.get(dead));
        self.own(board) + inherited.copied().unwrap_or_default()
    }

    /// The capacity that a board reserves for takeovers. `more` adds a further active and its load.
    pub(crate) fn kept(&self, board: &NodeId, more: Option<(NodeId, Load)>) -> Load {
        let mut by_active: BTreeMap<NodeId, Load> = self.inherited(board).collect();
        if let Some((active, load)) = more {
            let known = by_active.entry(active).or_default();
            *known = *known + load;
        }
        // The board failures that cost most memory need not be those that cost most slots.
        let highest = |amount: fn(&Load) -> u64| {
            let mut amounts: Vec<u64> = by_active.values().map(amount).collect();
            amounts.sort_unstable();
            amounts.iter().rev().take(self.spare().into()).sum()
        };
        Load {
            instances: highest(|load| load.instances),
            heavy: highest(|load| load.heavy),
            memory_mib: highest(|load| load.memory_mib),
        }
    }
}
