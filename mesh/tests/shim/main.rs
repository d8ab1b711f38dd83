//! Tests of the shim with real processes.
//!
//! Each file tests one guarantee. If a test could pass for the wrong reason, a second test runs without the mechanism
//! and must see the fault. The names of these tests contain `without`. No test guesses how long something takes: the
//! tests wait for processes by pidfd, services write to a FIFO, and if time must pass, the tests use the timer of the
//! lease clock.
#![cfg(feature = "workloads")]
#![expect(clippy::unwrap_used, reason = "a test that cannot go on has failed")]

mod commits;
mod deadline;
mod death;
mod disk;
mod pause;
mod protocol;
mod reach;
mod start;
mod support;
