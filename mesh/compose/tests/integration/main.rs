//! Reads compose files through the public interface.

#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

mod files;
mod growth;
mod paths;
mod projects;
mod stacks;
