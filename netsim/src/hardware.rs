//! The hardware of a simulated board, as far as placement uses it.

use std::collections::BTreeMap;

use hedgerow_core::trust::record::Class;
use serde::{Deserialize, Serialize};

use crate::queue::BoardIndex;

/// The hardware of one board.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Hardware {
    /// All its memory, MiB.
    pub memory_mib: u64,
    /// Its processor cores.
    pub cores: u16,
    /// Its class.
    pub class: Class,
    /// Its labels, by key.
    pub labels: BTreeMap<String, String>,
    /// Its hooks for power.
    pub power: Power,
}

/// The hooks of one board.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
pub struct Power {
    /// What its hook `suspend` does. None: it has none.
    pub sleeps: Option<Sleeps>,
    /// It may sleep when it has been idle for this many seconds. None: only on an order.
    pub sleep_after: Option<u32>,
    /// How many seconds it takes to wake. None: 3.
    pub wakes_in: Option<u32>,
    /// Whether it can switch all other boards on, and cycle them.
    pub switches: bool,
}

/// How a board sleeps.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Sleeps {
    /// Its processes are paused until a magic packet or a switch wakes it.
    Suspend,
    /// It has no power until a switch turns it on.
    Off,
}

impl Hardware {
    /// A board of which a plan says nothing. The three classes take turns, the highest one first.
    pub fn usual(index: BoardIndex) -> Self {
        let (memory_mib, cores) = [(8192, 4), (4096, 6), (1024, 4)][usize::from(index) % 3];
        Self::measured(memory_mib, cores)
    }

    /// A board whose class follows from its memory and cores.
    pub fn measured(memory_mib: u64, cores: u16) -> Self {
        let class = Class::of(memory_mib << 20, cores);
        Self { memory_mib, cores, class, labels: BTreeMap::new(), power: Power::default() }
    }

    /// How many heavy instances it may run.
    pub fn slots(&self) -> u64 {
        match self.class {
            Class::Low => 1,
            Class::Med => 2,
            Class::Hi => 4,
        }
    }
}
