//! Runs are the same in every build, so the hashes in golden.txt must also hold in this one.

use std::path::Path;

use hedgerow_netsim::golden;

#[test]
fn every_golden_run_has_its_known_hash() {
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("golden.txt");
    let changed = golden::changed(&file).unwrap();
    let advice =
        "if you changed the core or the simulator on purpose, run: cargo netsim golden --write";
    assert!(changed.is_empty(), "{changed:#?}\n{advice}");
}
