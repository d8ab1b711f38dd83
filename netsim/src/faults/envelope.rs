//! The envelope of a fault is the set of invariants that the fault may break. Every invariant is checked under every
//! fault, and almost all of them always hold. This file lists the exceptions: faults where the operator's statement is
//! false, or where two boards cannot be distinguished.
//!
//! An exception applies from the moment when the fault begins, or when the order is executed, to the end of the run.
//! The reason is that later decisions may depend on promises from that time.

use super::Fault;

/// Two boards with one key and one journal do not know each other's promises, and give the same name to two
/// states.
const BROKEN_BY_CLONE: &[&str] = &[
    "a-store-never-gives-a-wrong-byte",
    "acknowledged-commits-are-kept",
    "acknowledged-states-are-durable",
    "answered-fsyncs-are-kept",
    "at-most-one-container",
    "confirmed-states-are-kept",
    "epochs-of-starts-rise",
    "grantors-keep-their-promises",
    "no-board-is-overbooked",
    "no-incarnation-is-used-twice",
    "once-for-each-due-time",
    "one-vote-per-term",
    "own-vote-rule",
    "reigns-never-overlap",
    "tables-have-one-order",
    "what-is-chosen-is-kept",
];

/// Boards that were declared gone forever still exist, and continue to decide.
const BROKEN_BY_FALSE_RECOVERY: &[&str] = &[
    "acknowledged-commits-are-kept",
    "acknowledged-states-are-durable",
    "answered-fsyncs-are-kept",
    "at-most-one-container",
    "confirmed-states-are-kept",
    "epochs-of-starts-rise",
    "grantors-keep-their-promises",
    "once-for-each-due-time",
    "own-vote-rule",
    "reigns-never-overlap",
];

impl Fault {
    /// A voter that has forgotten its votes, and that no peer tells, is like a second board with its key.
    pub(crate) const BROKEN_BY_FORGOTTEN_VOTES: &[&str] = BROKEN_BY_CLONE;

    /// Whether a service may stay down after this fault until an operator helps.
    pub(crate) fn needs_operator(&self) -> bool {
        !self.may_break().is_empty()
            || matches!(
                self,
                Self::RestoredSnapshot { .. }
                    | Self::RevokeOperator
                    | Self::Update { fails: true, .. }
            )
    }

    /// The invariants that this fault may break. `recover-mesh` may break them only if a board that was declared gone
    /// still runs, or comes back later and cannot learn of the recovery.
    pub fn may_break(&self) -> &'static [&'static str] {
        match self {
            Self::ClonedIdentity { .. } => BROKEN_BY_CLONE,
            Self::RecoverMesh { .. } => BROKEN_BY_FALSE_RECOVERY,
            _ => &[],
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariant;

    #[test]
    fn envelopes_name_rules_that_there_are_and_the_page_names_the_faults() {
        let page = hedgerow_testkit::read_page("docs/develop/scenarios.md");
        let faults = [
            Fault::ClonedIdentity { node: 0, onto: 1 },
            Fault::RecoverMesh { node: 0, dead: vec![1] },
        ];
        for fault in faults {
            assert!(fault.may_break().iter().all(|rule| invariant::means(rule).is_some()));
            assert!(fault.may_break().is_sorted() && !fault.may_break().is_empty());
            assert!(page.contains(&format!("| `{}` |", fault.name())), "{}", fault.name());
        }
        assert!(Fault::Crash { node: 0 }.may_break().is_empty());
    }
}
