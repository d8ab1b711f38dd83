//! The rules of the protocol: where they are defined, cited and broken on purpose.

use std::collections::BTreeSet;
use std::fs;

use hedgerow_netsim::exam::mutants;

use crate::repository::root;

/// The pages that define rules: each has a heading of its own.
const PAGES: [&str; 14] = [
    "design/membership",
    "design/topics",
    "design/authority",
    "design/failover",
    "design/placement",
    "design/scaling",
    "design/copies",
    "design/fsync",
    "design/followers",
    "design/jobs",
    "design/power",
    "design/security",
    "design/old-images",
    "design/health",
];

/// Rules that no change of one place in the core can break, and why.
const WITHOUT_MUTANT: [(&str, &str); 13] = [
    (
        "default-history-gives-way",
        "the driver measures; mesh/core/src/parts/copies/tests.rs tests it",
    ),
    (
        "updates-can-be-undone",
        "the driver keeps the state; replication/copies/src/worker/undo.rs is tested",
    ),
    ("success-is-confirmed", "the driver waits; mesh/cli/tests/system/set_aside/cp.rs tests it"),
    (
        "bans-need-own-offence",
        "the driver bans members, in mesh/network/src/swarm/limits/conduct.rs",
    ),
    (
        "copies-stay-inside",
        "the simulator has no files; mesh/images/tests/integration/copy.rs has real ones",
    ),
    ("chunks-are-verified", "the driver reads states; mesh/src/remote/states/chunks.rs tests it"),
    (
        "given-state-or-no-start",
        "the simulator has no uploads; mesh/cli/tests/system/states/uploads.rs has real ones",
    ),
    ("lent-states-stay", "the driver pins states; mesh/cli/tests/system/states.rs tests it"),
    (
        "only-named-parts",
        "the driver sends parts; mesh/cli/tests/system/states/uploads.rs tests it",
    ),
    ("read-is-fresh", "nobody reads states in the simulator; mesh/cli/tests/system/states.rs does"),
    ("crystal-clock", "the driver reads the clock; the simulator has one of its own"),
    (
        "every-write-is-there",
        "simulated services have no files; replication/tests/integration/writes.rs has real ones",
    ),
    ("holders-lost", "no code chooses an older state: breaking the rule means writing that code"),
];

fn defined() -> BTreeSet<String> {
    let pages =
        PAGES.map(|page| fs::read_to_string(root().join(format!("docs/{page}.md"))).unwrap());
    let headings =
        pages.iter().flat_map(|text| text.lines()).filter_map(|line| line.strip_prefix("### "));
    headings.map(str::to_owned).collect()
}

#[test]
fn every_mutant_fits_the_code() {
    let mutants = mutants::read(&root()).unwrap();
    assert!(!mutants::switched(&root(), &mutants).unwrap().is_empty());
}

#[test]
fn every_rule_has_a_mutant() {
    let mutants = mutants::read(&root()).unwrap();
    let without = WITHOUT_MUTANT.map(|(rule, _)| rule.to_owned());
    let rules = mutants.keys().map(|name| name.split('/').next().unwrap().to_owned());
    let covered: BTreeSet<String> = rules.chain(without).collect();
    assert_eq!(covered, defined());
}
