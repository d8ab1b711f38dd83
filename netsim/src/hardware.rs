//! The hardware of a simulated board, as far as placement uses it.

use std::collections::BTreeMap;

use hedgerow_core::trust::record::Class;
use serde::{Deserialize, Serialize};

use crate::queue::BoardIndex;

/// The label that makes a simulated board a witness. [`Hardware`] is released, and cannot get a field.
pub(crate) const WITNESS_LABEL: &str = "hedgerow.witness";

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
    /// Its power management.
    pub power: Power,
}

/// The power management hooks of one board.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
pub struct Power {
    /// What the `suspend` hook does. None: the board has no such hook.
    pub sleeps: Option<Sleeps>,
    /// The idle time after which the board may sleep, in seconds. None: the board sleeps only on an order.
    pub sleep_after: Option<u32>,
    /// The time that the board takes to wake, in seconds. None: 3.
    pub wakes_in: Option<u32>,
    /// Whether the board can switch all other boards on, and power-cycle them.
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
    /// The default hardware of a board. The three classes alternate by index, the highest class first.
    pub fn usual(index: BoardIndex) -> Self {
        let (memory_mib, cores) = [(8192, 4), (4096, 6), (1024, 4)][usize::from(index) % 3];
        Self::measured(memory_mib, cores)
    }

    /// A board whose class follows from its memory and cores.
    pub fn measured(memory_mib: u64, cores: u16) -> Self {
        let class = Class::of(memory_mib << 20, cores);
        Self { memory_mib, cores, class, labels: BTreeMap::new(), power: Power::default() }
    }

    pub(crate) fn is_witness(&self) -> bool {
        self.labels.contains_key(WITNESS_LABEL)
    }

    /// How many heavy instances the board may run.
    pub fn slots(&self) -> u64 {
        match self.class {
            Class::Low => 1,
            Class::Med => 2,
            Class::Hi => 4,
        }
    }
}
