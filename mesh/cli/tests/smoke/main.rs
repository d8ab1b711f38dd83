//! Quick tests of the whole program, with real processes and sockets on loopback.
//!
//! `cargo test` runs these tests, so they need no root and no further package. See docs/develop/testing.md.

#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

#[path = "../harness/mod.rs"]
mod harness;

mod blackout;
mod faults;
mod flow;
mod kv;
mod lifecycle;
mod messages;
mod output;
mod services;
mod signing;
mod takeover;
