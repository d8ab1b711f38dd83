//! What a node knows about the mesh. The parts share this data, and each piece has one writer.

pub mod change;
pub(crate) mod copy_progress;
pub mod directory;
pub(crate) mod followers;
pub mod holdings;
pub mod hosting;
pub mod jobs;
pub(crate) mod lineage;
pub mod links;
pub mod members;
pub(crate) mod open_trials;
pub(crate) mod order_id;
pub mod power;
#[doc(hidden)]
pub mod rewinds;
pub mod routes;
pub mod scales;
pub mod specs;
pub mod table;
pub mod voters;
