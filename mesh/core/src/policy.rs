//! Choices as pure functions: which board runs a service, and which board relays.

pub mod paths;
pub mod placement;
