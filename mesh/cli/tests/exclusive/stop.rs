//! A service may need longer to stop than a lease lasts.

use hedgerow_testkit::Board;

use crate::harness::program::HEDGEROW;

/// A service that needs two seconds to save its data after SIGTERM. That is longer than a lease of the preset `lan`.
const SAVER: &str = r#"
name = "saver"
command = ["/bin/sh", "-c", "trap 'sleep 2; touch state/saved; exit 0' TERM; while true; do sleep 0.1; done"]
state = "state"
"#;

#[test]
fn a_service_that_is_stopped_has_time_to_save_its_data() {
    let mut board = Board::initialized(HEDGEROW);
    board.up_with("alone", &["--preset", "lan"]);
    board.run("saver.toml", SAVER);
    board.json(&["stop", "saver"]);
    assert!(board.home.join("services/saver/state/saved").exists());
}
