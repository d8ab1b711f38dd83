//! The sensor gateway as real processes in the lab. These tests need root.
#![expect(clippy::unwrap_used, reason = "a test fails by a panic")]

mod board;
mod releases;
mod restarts;
