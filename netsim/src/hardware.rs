//! What a simulated board is made of: the figures that placement goes by.

use std::collections::BTreeMap;

use hedgerow_core::trust::record::Class;

use crate::queue::BoardIndex;

/// The figures of one board.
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
}

impl Hardware {
    /// A board of which a plan says nothing. The three classes take turns, the highest one first.
    pub fn usual(index: BoardIndex) -> Self {
        let (memory_mib, cores) = [(8192, 4), (4096, 6), (1024, 4)][usize::from(index) % 3];
        Self::measured(memory_mib, cores)
    }

    /// A board whose class follows from these figures.
    pub fn measured(memory_mib: u64, cores: u16) -> Self {
        let class = Class::of(memory_mib << 20, cores);
        Self { memory_mib, cores, class, labels: BTreeMap::new() }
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
