//! Tests that mount file systems. They need root, btrfs-progs, exfatprogs and exfat-fuse.

#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

mod btrfs;
#[path = "../common/mod.rs"]
mod common;
mod disk;
mod exfat;
mod places;
mod writes;
