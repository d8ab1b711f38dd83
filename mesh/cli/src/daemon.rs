//! The agent of a board, which `hedgerow up` runs, and its background tasks.

pub(crate) mod alerts;
mod gateway;
pub(crate) mod launcher;
mod log_output;
mod power;
mod pulls;
mod signals;
mod systemd;
pub(crate) mod unattended;
pub(crate) mod up;
