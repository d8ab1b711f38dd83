//! What an operator orders: the specification of a service, and the signed order that contains it.

pub mod address;
pub mod containers;
pub mod drill;
pub mod exit;
pub(crate) mod fsync;
pub mod health;
pub mod job;
pub mod networks;
pub mod order;
pub mod placement;
pub mod routing;
pub mod scaling;
pub mod spec;
#[doc(hidden)]
pub mod system_paths;
