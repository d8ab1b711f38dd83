//! Tests of the whole program that need an otherwise idle computer: floods, the presets `lan` and `auto`, and CRIU.
//!
//! `.config/nextest.toml` says which of them may run at the same time. With `cargo test`, pass `--test-threads 1`.

#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

#[path = "../harness/mod.rs"]
mod harness;

mod auto;
mod capacity;
mod checkpoints;
mod demo;
mod limits;
mod memory;
mod stop;
