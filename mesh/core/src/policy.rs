//! Choices as pure functions: which board runs a service, which board relays, which instance gets clients, and how many
//! instances a service has.

pub(crate) mod capacity;
pub(crate) mod followers;
pub(crate) mod growth;
pub(crate) mod health;
pub(crate) mod lease_times;
#[doc(hidden)]
pub mod ledger;
pub mod paths;
pub mod placement;
pub(crate) mod power;
pub(crate) mod protection;
pub(crate) mod rebalance;
pub mod scaling;
pub(crate) mod sites;
pub mod weights;
