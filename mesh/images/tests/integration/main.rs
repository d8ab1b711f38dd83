//! Tests that need neither root nor further packages.

#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

mod archive;
#[path = "../common/mod.rs"]
mod common;
mod copy;
mod downloads;
mod files;
mod growth;
mod limits;
mod store;
mod unpack;
mod volume_archive;
