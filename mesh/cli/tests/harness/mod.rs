//! Set-ups that the tests and benchmarks of the program share. Boards, LANs and disks come from `hedgerow_testkit`.

#![allow(dead_code, reason = "each test program uses a part")]

pub(crate) mod boards;
pub(crate) mod containers;
pub(crate) mod database;
pub(crate) mod demo;
pub(crate) mod docker;
pub(crate) mod floating;
pub(crate) mod follow;
pub(crate) mod kills;
pub(crate) mod loopback;
pub(crate) mod machine;
pub(crate) mod offsite;
pub(crate) mod orders;
pub(crate) mod program;
pub(crate) mod publisher;
#[path = "../../../tests/mesh/raw.rs"]
pub(crate) mod raw;
pub(crate) mod registry;
pub(crate) mod results;
pub(crate) mod rolling;
pub(crate) mod site;
pub(crate) mod writers;
