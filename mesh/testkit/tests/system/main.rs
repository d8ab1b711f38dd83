//! Each fault of the kit is real: ordinary programs observe it. No daemon runs in these tests. They need root.
//!
//! Durations are checked only against lower bounds, which a busy computer cannot break.

#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

mod cards;
mod cleanup;
mod limits;
mod power;

use hedgerow_testkit::{Hardware, WeakMesh};

fn small() -> Hardware {
    Hardware { card_bytes: 128 << 20, ..Hardware::default() }
}

fn one_board(hardware: Hardware) -> Option<WeakMesh> {
    WeakMesh::new("false", &[hardware])
}

/// Runs a script on the first board, and returns its output.
#[track_caller]
fn succeeds(mesh: &WeakMesh, script: &str) -> String {
    let outcome = mesh.shell(0, script);
    assert_eq!(outcome.code, Some(0), "{script}: {outcome:?}");
    outcome.out
}

#[track_caller]
fn fails(mesh: &WeakMesh, script: &str, message: &str) {
    let outcome = mesh.shell(0, &format!("export LC_ALL=C; {script}"));
    assert!(outcome.code != Some(0) && outcome.err.contains(message), "{script}: {outcome:?}");
}
