//! Tests of real nodes that need the computer for themselves: floods, and preset `lan`, which `Mesh::memory` uses.
//!
//! Cargo runs one test program after the other, and each test here holds [`TURN`].

#![allow(clippy::unwrap_used, reason = "a test that unwraps in vain has failed")]

mod authority;
mod embedders;
#[allow(dead_code, reason = "`tests/mesh` uses more of it")]
#[path = "../mesh/host.rs"]
mod host;
#[path = "../mesh/raw.rs"]
mod raw;
mod strangers;

use hedgerow::proto::promises::Preset;

const PRESET: Preset = Preset::LAN;
static TURN: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());
