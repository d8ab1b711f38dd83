//! What the tests in `cli` and `alone` and the benchmark `figures` share.

#![allow(dead_code, reason = "each of the three programs uses a part")]

pub(crate) mod board;
pub(crate) mod containers;
pub(crate) mod demo;
pub(crate) mod docker;
pub(crate) mod floating;
pub(crate) mod follow;
pub(crate) mod kills;
pub(crate) mod loopback;
pub(crate) mod machine;
pub(crate) mod network;
pub(crate) mod orders;
pub(crate) mod publisher;
#[path = "../../../tests/mesh/raw.rs"]
pub(crate) mod raw;
pub(crate) mod results;
pub(crate) mod rolling;
pub(crate) mod site;
pub(crate) mod writers;
