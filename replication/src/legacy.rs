//! What only released paths and the data of earlier releases need.

pub mod btrfs;
