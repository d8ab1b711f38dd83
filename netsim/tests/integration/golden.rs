//! Runs are the same in every build, so the hashes in golden.txt must also hold in this one.

use std::fs;

use hedgerow_netsim::golden;
use hedgerow_testkit::{rounds, temp_dir};

#[test]
fn every_golden_run_has_its_known_hash() {
    let all = include_str!("../../golden.txt").lines().filter(|line| !line.starts_with('#'));
    let runs: Vec<&str> = all.take(rounds(1, usize::MAX)).collect();
    let folder = temp_dir();
    let file = folder.path().join("golden.txt");
    fs::write(&file, runs.join("\n")).unwrap();

    let changed = golden::changed(&file).unwrap();
    let advice =
        "if you changed the core or the simulator on purpose, run: cargo netsim golden --write";
    assert!(changed.is_empty(), "{changed:#?}\n{advice}");
}
