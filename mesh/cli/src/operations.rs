//! The work that commands, the daemon and the routes of the API share.

pub(crate) mod backup;
pub(crate) mod board_lookup;
pub(crate) mod clusters;
pub(crate) mod copy;
pub(crate) mod events;
pub(crate) mod join;
pub(crate) mod maintenance;
pub(crate) mod power;
pub(crate) mod prune;
pub(crate) mod recover;
pub(crate) mod remote;
pub(crate) mod revisions;
pub(crate) mod rollout;
pub(crate) mod scheduled;
pub(crate) mod service;
pub(crate) mod states;
pub(crate) mod target;
pub(crate) mod ticket;
pub(crate) mod volumes;
