//! Choices as pure functions: which board runs a service, and which board relays.

pub(crate) mod capacity;
pub mod paths;
pub mod placement;
pub(crate) mod rebalance;
