//! The file server as a process of its own, with a real mount. These tests need root and `/dev/fuse`.

#![allow(clippy::unwrap_used, reason = "tests")]

mod control;
mod direct;
mod disk;
mod folder;
mod guard;
mod harness;
mod kernel_opens;
mod lifecycle;
mod random;
mod snapshot;
