//! What the tests of all Hedgerow crates share. This crate depends on none of them.

#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

mod random;
mod skip;
mod temp;
mod wait;

pub use random::{Rng, random_bytes};
pub use skip::{has_programs, skip};
pub use temp::{TempDir, temp_dir, temp_root};
pub use wait::{TIMEOUT, until, until_within};
