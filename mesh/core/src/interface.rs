//! Everything that goes into a node or comes out of it: inputs, effects, answers and the journal.

pub mod capacity;
pub mod commit;
pub mod config;
pub mod effects;
pub mod findings;
pub mod health;
pub mod io;
pub mod journal;
pub mod lineage;
mod log;
pub mod neighbours;
pub mod power;
pub mod reason;
pub mod recording;
mod reply;
pub mod report;
pub mod scaling;
pub mod topics;
mod transfer;
pub mod views;
