//! The commands for users: their arguments, and how they print results.

pub(crate) mod alert;
pub(crate) mod backup;
pub(crate) mod bundle;
pub(crate) mod cp;
pub(crate) mod dashboard;
pub(crate) mod delta;
pub(crate) mod doctor;
pub(crate) mod events;
pub(crate) mod exec;
pub(crate) mod federation;
pub(crate) mod init;
pub(crate) mod join;
pub(crate) mod leave;
pub(crate) mod mesh;
pub(crate) mod prune;
pub(crate) mod revisions;
pub(crate) mod scrub;
pub(crate) mod service;
pub(crate) mod starter;
pub(crate) mod states;
pub(crate) mod stats;
pub(crate) mod status;
pub(crate) mod ticket;
pub(crate) mod token;
pub(crate) mod update;
pub(crate) mod version;
