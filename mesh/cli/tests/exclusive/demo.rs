//! The demo with preset `lan`, and with CRIU.

use hedgerow_testkit::{finish_within, skip, temp_dir};

use crate::harness::demo::{DEMO_TIMEOUT, demo, leftovers};
use crate::harness::program::assert_fits_screen;

#[test]
fn every_step_holds_with_five_boards_and_no_acknowledged_write_is_lost() {
    let dir = temp_dir();
    let outcome = finish_within(demo(&dir, &["--seed", "7", "-o", "json"]), "", DEMO_TIMEOUT);
    let report = outcome.json();
    assert_eq!((&report["held"], &report["nodes"]), (&true.into(), &5.into()), "{report:#}");
    let mut steps: Vec<&str> =
        report["steps"].as_array().unwrap().iter().map(|s| s["step"].as_str().unwrap()).collect();
    steps.dedup();
    for step in ["gather", "ready", "agent", "death", "takeover", "standby", "master", "move"] {
        assert!(steps.contains(&step), "{step}: {report:#}");
    }
    assert_eq!(steps[steps.len() - 4..], ["kept", "remove", "leave", "no-false-death"]);
    let metrics = &report["figures"];
    assert_eq!(metrics["lost"], 0, "{report:#}");
    assert!(metrics["takeover"]["first_answer_ms"].as_u64().unwrap() > 1_000, "{report:#}");
    assert!(metrics["copies"]["full_bytes"].as_u64().unwrap() > 1 << 20, "{report:#}");
    assert_eq!(leftovers(&dir), 0);
}

#[test]
fn a_container_moves_and_survives_its_board_with_its_memory() {
    let dir = temp_dir();
    let outcome =
        finish_within(demo(&dir, &["--oci", "--nodes", "3", "--preset", "sd"]), "", DEMO_TIMEOUT);
    if ["need root", "install the package", "unshare failed"]
        .iter()
        .any(|it| outcome.err.contains(it))
    {
        return skip(&outcome.err);
    }
    assert_eq!(outcome.code, Some(0), "{outcome:?}");
    assert_fits_screen(&outcome.out);
    assert_eq!(leftovers(&dir), 0);
    if outcome.out.contains("CRIU 4.1") {
        return skip("criu 4.1 or newer is not installed");
    }
    assert_eq!(outcome.out.matches("the same process, with its memory").count(), 2, "{outcome:?}");
}
