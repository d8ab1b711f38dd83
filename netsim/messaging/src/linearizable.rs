//! Checks that a history of operations on a few keys has an order that fits both its results and its times.
//!
//! This is the search of Wing and Gong, with Lowe's cache of visited states ("Testing for Linearizability", 2017). The checker of
//! Stateright has no such cache, and is too slow for hundreds of operations on keys that transactions connect.

use std::collections::BTreeSet;

pub(crate) const KEYS: usize = 3;

/// The value of each key. Each write has a value of its own, and 0 stands for an absent key.
pub(crate) type Values = [u64; KEYS];
/// The same, for some keys.
pub(crate) type Partial = [Option<u64>; KEYS];

/// A read has only conditions: the values that it has returned.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Operation {
    pub(crate) conditions: Partial,
    pub(crate) changes: Partial,
    /// Positions in the order of all starts and ends.
    pub(crate) began: u64,
    /// With whether the conditions have held. None: the caller has given up, so it may take effect at any later time, or never.
    pub(crate) ended: Option<(u64, bool)>,
}

/// `history` is sorted by the start of its operations.
pub(crate) fn is_linearizable(history: &[Operation]) -> bool {
    let start = (vec![false; history.len()], [0; KEYS]);
    let (mut visited, mut open) = (BTreeSet::new(), vec![start]);

    while let Some((done, values)) = open.pop() {
        let rest = || history.iter().enumerate().filter(|(index, _)| !done[*index]);
        let Some(first_end) = rest().filter_map(|(_, it)| Some(it.ended?.0)).min() else {
            return true;
        };

        // The operations without an end are pushed first, so that they are tried last.
        let mut candidates = Vec::from_iter(rest().take_while(|(_, it)| it.began < first_end));
        candidates.sort_by_key(|(_, it)| it.ended.map(|(end, _)| std::cmp::Reverse(end)));
        for (index, operation) in candidates {
            let Some(values) = operation.apply(values) else { continue };
            let mut done = done.clone();
            done[index] = true;
            if visited.insert((done.clone(), values)) {
                open.push((done, values));
            }
        }
    }
    false
}

impl Operation {
    /// None: the operation cannot come next.
    fn apply(&self, values: Values) -> Option<Values> {
        let mut conditions = self.conditions.iter().zip(values);
        let holds = conditions.all(|(expected, value)| expected.is_none_or(|it| it == value));
        let has_held = self.ended.is_none_or(|(_, has_held)| has_held);

        let changed = std::array::from_fn(|key| self.changes[key].unwrap_or(values[key]));
        (holds == has_held).then_some(if holds { changed } else { values })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_read_may_miss_only_a_write_that_has_not_ended() {
        let write = |ended| Operation { changes: [Some(1); KEYS], ended, ..Operation::default() };
        let read = |conditions| Operation {
            conditions,
            began: 2,
            ended: Some((3, true)),
            changes: [None; KEYS],
        };

        assert!(is_linearizable(&[write(Some((4, true))), read([Some(0); KEYS])]));
        assert!(is_linearizable(&[write(None), read([Some(1); KEYS])]));
        assert!(!is_linearizable(&[write(Some((1, true))), read([Some(0); KEYS])]));
        assert!(!is_linearizable(&[write(None), read([Some(0), Some(1), None])]));
    }
}
