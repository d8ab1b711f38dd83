//! The five protocols of a node. No part calls another; [`crate::node`] passes their notices on.

pub mod authority;
pub(crate) mod call_context;
pub mod copies;
pub mod failover;
pub mod membership;
pub(crate) mod ops;
pub mod topics;
