//! Who belongs to the mesh and who may give orders: tickets, node records, admission and secrets.

pub mod admission;
pub mod clones;
pub mod effective_time;
pub(crate) mod failed_drills;
pub(crate) mod health;
pub(crate) mod judge;
pub mod memory_limits;
pub mod myself;
pub mod power;
pub mod record;
pub mod remote;
pub mod secrets;
mod survivor;
pub mod ticket;
