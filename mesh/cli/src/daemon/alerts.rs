//! Alerts: a webhook or a command is told once what `status --check` calls wrong, and again when it is well.
//!
//! ```text
//! hedgerow.toml ─▶ settings ─┐                 ┌─▶ message ─▶ deliver ─▶ webhook, command
//! status of this board ──────┼─▶ task, outlet ─┼─▶ the status: faults of other boards, failed deliveries
//! other boards ◀─▶ reports ──┘        ▲        └─▶ overview ─▶ `GET /v1/alerts` ─▶ commands
//!                                  ledger
//! ```
//!
//! No master takes part, since the master may be the board that has died. Each board that has a target follows all
//! problems, and the first of those boards that is up sends. What it has told goes into a [`ledger`] that these boards share
//! and store. A message is entered after its delivery, so it may come twice if the sender dies in between, and is never lost.

mod deliver;
mod ledger;
mod message;
mod notifier;
pub(crate) mod overview;
mod reports;
mod task;

pub(crate) use self::task::start;
