//! Tests that need neither root nor further packages.

#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

#[path = "../common/mod.rs"]
mod common;
mod crash;
mod delta;
mod folders;
mod idle;
mod log;
mod manifest;
mod store;
mod swaps;
mod transfer;
mod writes;
