//! Tests of the whole program that need the computer for themselves: floods, preset `lan`, and CRIU.
//!
//! Cargo runs one test program after the other, and each test here begins with [`turn`].

#![allow(clippy::unwrap_used, reason = "a test that unwraps in vain has failed")]

#[path = "../harness/mod.rs"]
mod harness;

mod capacity;
mod checkpoints;
mod demo;
mod embedded;
mod limits;
mod memory;
mod stop;

use std::sync::{Mutex, MutexGuard, PoisonError};

/// Waits until no other test runs. The next test waits until the result is dropped.
fn turn() -> MutexGuard<'static, ()> {
    static TURN: Mutex<()> = Mutex::new(());
    TURN.lock().unwrap_or_else(PoisonError::into_inner)
}
