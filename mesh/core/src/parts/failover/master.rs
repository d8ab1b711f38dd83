//! The master: turns claims, orders and the proposals of policies into changes of the placement table.
//!
//! - `claim_decisions`, `standby_choice`: takeovers, and the choice of a standby.
//! - [`orders`]: takes an operator's signed order to the master, and the answer back.
//! - `order_decisions`, `run_decisions`, `forget`: what each kind of order changes.
//! - `search`: finds a reachable board for a new instance.
//! - `rolling`: updates the instances of a service one by one.
//! - `repair`: moves an instance to a chosen board, and repairs violated placement rules.
//! - `provision`: checks and applies what a scaling policy proposes.
//! - `power`: which board sleeps, is woken or is power-cycled.
//! - `revoked_jobs`: ends the right of a revoked operator's job to read.
//! - `undone_epochs`: returns an epoch to the table after the voters have forgotten it.
//! - `without_data`: starts a service without data elsewhere when both of its boards are dead.

mod claim_decisions;
mod forget;
pub(super) mod order_decisions;
pub mod orders;
pub(super) mod power;
pub(super) mod provision;
pub(super) mod repair;
mod revoked_jobs;
pub(super) mod rolling;
pub(super) mod run_decisions;
pub(super) mod search;
pub(super) mod spreading;
pub(super) mod standby_choice;
pub(super) mod undone_epochs;
pub(super) mod without_data;
