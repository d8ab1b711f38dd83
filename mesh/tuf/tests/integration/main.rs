//! The verifier and the author, through their public interfaces.
#![expect(clippy::unwrap_used, reason = "a test fails by a panic")]

mod attacks;
mod authoring;
mod delegations;
mod documents;
mod forge;
mod mutations;
mod state;
