//! Counts for each kind of fault how often it was injected and how often it had an effect.

use std::collections::{BTreeMap, BTreeSet};

use crate::faults::Timed;

/// How often each kind of fault was injected and had an effect.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Tally(BTreeMap<&'static str, (u64, u64)>);

impl Tally {
    /// The faults of one run: those that began, and those that had an effect.
    pub fn of(schedule: &[Timed], begun: &BTreeSet<u32>, effective: &BTreeSet<u32>) -> Self {
        let mut tally = Self::default();
        for index in begun {
            let line = tally.0.entry(schedule[*index as usize].fault.kind()).or_default();
            line.0 += 1;
            line.1 += u64::from(effective.contains(index));
        }
        tally
    }

    /// Adds the counts of another run.
    pub fn add(&mut self, other: &Self) {
        for (name, (injected, effective)) in &other.0 {
            let line = self.0.entry(name).or_default();
            line.0 += injected;
            line.1 += effective;
        }
    }

    /// Faults of all kinds: how many were injected, and how many had an effect.
    pub fn total(&self) -> (u64, u64) {
        self.lines()
            .fold((0, 0), |sum, (_, injected, effective)| (sum.0 + injected, sum.1 + effective))
    }

    /// The name and the counts of injected and of effective faults, sorted by name.
    pub fn lines(&self) -> impl Iterator<Item = (&'static str, u64, u64)> + '_ {
        self.0.iter().map(|(name, (injected, effective))| (*name, *injected, *effective))
    }
}
