//! Choices as pure functions: which board runs a service, which board relays, and which instance gets clients.

pub(crate) mod capacity;
pub mod paths;
pub mod placement;
pub(crate) mod rebalance;
pub mod weights;
