//! Real nodes over real sockets on loopback, in one process.
//!
//! Several of these tests run at once. A test that needs the computer for itself belongs in `tests/exclusive`.

#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

mod admission;
mod applications;
mod copies;
mod embedders;
mod host;
mod membership;
mod meshes;
mod services;

use hedgerow::proto::promises::Preset;

const PRESET: Preset = Preset::SD;
