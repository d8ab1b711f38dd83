//! The metrics behind the sentences about capacity.

use crate::policy::capacity::{Capacity, Load, Resource};
use crate::service::placement::Need;

/// What one instance counts on its boards.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct InstanceUse {
    pub(crate) instance: String,
    pub(crate) need: Need,
}

/// The load of a board.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct BoardUse {
    pub(crate) capacity: Capacity,
    /// The memory of other programs.
    pub(crate) other_mib: u64,
    pub(crate) own: Load,
    /// What the board keeps free for `spare` board failures.
    pub(crate) kept: Load,
    pub(crate) spare: u8,
    /// The instances that it runs, the largest one first.
    pub(crate) instances: Vec<InstanceUse>,
}

/// What the next board failure of a board would cost.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Survival {
    /// The voters of which none may die.
    pub(crate) needed_voters: Vec<String>,
    /// Instances for which no board that is up stands by, and what they need together.
    pub(crate) without_standby: Vec<String>,
    pub(crate) missing: Load,
    /// Instances whose standby could not take over yet.
    pub(crate) not_ready: Vec<String>,
    pub(crate) shortages: Vec<Shortage>,
    /// For how many board failures the services want capacity, and whether each board has it.
    pub(crate) spare: u8,
    pub(crate) is_spare_kept: bool,
    /// How many instances want no standby.
    pub(crate) unwanted: usize,
}

/// A board could not run all that it has to.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Shortage {
    pub(crate) board: String,
    pub(crate) resource: Resource,
    pub(crate) missing: u64,
    /// None: the board lacks that already.
    pub(crate) after_death_of: Option<String>,
}

impl Survival {
    /// Whether a board could not run all that it has, or all that it would take over.
    pub fn lacks_capacity(&self) -> bool {
        !self.shortages.is_empty()
    }

    /// Whether all services would run again.
    pub(crate) fn holds(&self) -> bool {
        let are_protected = self.without_standby.is_empty() && self.not_ready.is_empty();
        are_protected && self.needed_voters.is_empty() && self.shortages.is_empty()
    }
}
