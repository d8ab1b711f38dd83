//! Tests of real nodes that need a quiet computer: floods, and preset `lan`.
//!
//! `.config/nextest.toml` says which of them may run at the same time. With `cargo test`, pass `--test-threads 1`.

#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

mod authority;
#[allow(dead_code, reason = "`tests/mesh` uses more of it")]
#[path = "../mesh/host.rs"]
mod host;
#[allow(dead_code, reason = "the tests of the program use more of it")]
#[path = "../mesh/raw.rs"]
mod raw;
mod strangers;

use hedgerow::proto::promises::Preset;

const PRESET: Preset = Preset::LAN;
