//! The resources of its board that a service can name in its command, and when a change of them needs a restart.
//!
//! This is the adaptive configuration of the Findex paper, section 3.4. A program reads its arguments once, so new resource
//! values need a new start. A service that names no resource value gets none, and is never restarted for one.

use std::collections::BTreeMap;
use std::fmt;
use std::time::{Duration, Instant};

use hedgerow_core::service::spec::ServiceSpec;
use hedgerow_shim::instance::BOARD_VARIABLES;

/// A restart costs the work that is in progress, so a resource value must differ for this time. It is the interval of the
/// paper.
const DIFFERS_FOR: Duration = Duration::from_secs(60);
/// Measured memory is never constant. It must differ by this fraction.
const TOLERANCE_DIVISOR: u64 = 8;
const ADDRESS: &str = BOARD_VARIABLES[0];
const SLOTS: &str = BOARD_VARIABLES[1];
const MEMORY: &str = BOARD_VARIABLES[2];

/// The resources that this board offers to such a service.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Resources {
    /// The first host that the board announces.
    pub(crate) address: String,
    /// The slots that no heavy instance takes.
    pub(crate) slots: u64,
    pub(crate) memory_mib: u64,
}

/// The resource values that one service names, as its variables.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub(super) struct Variables(pub(super) BTreeMap<String, String>);

/// The resource values with which an instance runs.
#[derive(Default)]
pub(super) struct Assigned {
    named: Variables,
    differs_since: Option<Instant>,
}

/// Whether the command names any resource value.
pub(super) fn names_any(spec: &ServiceSpec) -> bool {
    BOARD_VARIABLES.iter().any(|variable| names(spec, variable))
}

/// Whether the command names the free memory. What the service uses must then count as free, or each start would cause the next one.
pub(super) fn names_memory(spec: &ServiceSpec) -> bool {
    names(spec, MEMORY)
}

fn names(spec: &ServiceSpec, variable: &str) -> bool {
    let named = format!("${{{variable}}}");
    spec.later.containers.is_empty() && spec.command.iter().any(|word| word.contains(&named))
}

impl Variables {
    /// None: the service names a resource value, and the board has not measured yet.
    pub(super) fn by(spec: &ServiceSpec, resources: Option<&Resources>) -> Option<Self> {
        if !names_any(spec) {
            return Some(Self::default());
        }
        let mut named = Self::all(resources?);
        named.0.retain(|variable, _| names(spec, variable));
        Some(named)
    }

    fn all(Resources { address, slots, memory_mib }: &Resources) -> Self {
        let all = [
            (ADDRESS, address.clone()),
            (SLOTS, slots.to_string()),
            (MEMORY, memory_mib.to_string()),
        ];
        Self(all.map(|(variable, value)| (variable.to_owned(), value)).into())
    }

    /// Why the service cannot run with these resource values. The text is for users.
    pub(super) fn lack(&self) -> Option<&'static str> {
        match (self.number(SLOTS), self.number(MEMORY)) {
            (Some(0), _) => Some("it waits until this board has a free slot"),
            (_, Some(0)) => Some("it waits until this board has free memory"),
            _ => None,
        }
    }

    fn number(&self, variable: &str) -> Option<u64> {
        self.0.get(variable)?.parse().ok()
    }

    fn differs_from(&self, current: &Self) -> bool {
        let memory = self.number(MEMORY).zip(current.number(MEMORY));
        memory.is_some_and(|(assigned, current)| {
            assigned.abs_diff(current) > assigned / TOLERANCE_DIVISOR
        }) || [ADDRESS, SLOTS].iter().any(|it| self.0.get(*it) != current.0.get(*it))
    }
}

impl fmt::Display for Variables {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let all: Vec<_> = self.0.iter().map(|(name, value)| format!("{name}={value}")).collect();
        f.write_str(&all.join(" "))
    }
}

impl Assigned {
    pub(super) fn new(named: Variables) -> Self {
        Self { named, differs_since: None }
    }

    /// Whether the instance must end. Call it repeatedly.
    pub(super) fn is_outdated(&mut self, current: &Variables, now: Instant) -> bool {
        let differs = self.named.differs_from(current);
        self.differs_since = differs.then(|| self.differs_since.unwrap_or(now));
        self.differs_since.is_some_and(|since| now.duration_since(since) >= DIFFERS_FOR)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn named(slots: u64, memory_mib: u64) -> Variables {
        Variables::all(&Resources { address: "10.0.0.1".to_owned(), slots, memory_mib })
    }

    /// Whether an instance that began with two slots and 800 MiB is outdated at each of these seconds.
    fn outdated<const N: usize>(samples: [(u64, Variables); N]) -> [bool; N] {
        let (mut assigned, start) = (Assigned::new(named(2, 800)), Instant::now());
        samples.map(|(at, current)| assigned.is_outdated(&current, start + Duration::from_secs(at)))
    }

    #[test]
    fn resources_must_differ_for_a_whole_minute() {
        let lasting = [(5, named(1, 800)), (64, named(0, 800)), (65, named(1, 800))];
        assert_eq!(outdated(lasting), [false, false, true]);
        let transient = [(5, named(1, 800)), (30, named(2, 800)), (65, named(1, 800))];
        assert_eq!(outdated(transient), [false; 3]);
    }

    #[test]
    fn memory_must_differ_by_more_than_an_eighth() {
        for (mib, restarts) in [(700, false), (900, false), (699, true), (901, true), (0, true)] {
            assert_eq!(outdated([(0, named(2, mib)), (60, named(2, mib))])[1], restarts, "{mib}");
        }
    }

    #[test]
    fn another_address_restarts_too() {
        let moved =
            Variables::all(&Resources { address: "10.0.0.2".into(), slots: 2, memory_mib: 800 });
        assert_eq!(outdated([(0, moved.clone()), (60, moved)]), [false, true]);
    }
}
