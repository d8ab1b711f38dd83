//! Alerts: notifies a webhook or a command once when `status --check` finds a problem, and again when the problem ends.
//!
//! ```text
//! hedgerow.toml ─▶ settings ─┐                 ┌─▶ message ─▶ deliver ─▶ webhook, command
//! status of this board ──────┼─▶ task, notifier┼─▶ the status: faults of other boards, failed deliveries
//! other boards ◀─▶ reports ──┘        ▲        └─▶ overview ─▶ `GET /v1/alerts` ─▶ commands
//!                                  ledger
//! ```
//!
//! The master is not involved, because it may be the board that has failed. Each board that has a target tracks all
//! problems, and the first of those boards that is up sends. Sent messages go into a [`ledger`] that these boards share
//! and store. A message is recorded after its delivery. So it is never lost, but may arrive twice if the sender fails
//! in between.

mod deliver;
mod ledger;
mod message;
mod notifier;
pub(crate) mod overview;
mod reports;
mod task;

pub(crate) use self::message::News;
pub(crate) use self::task::start;
