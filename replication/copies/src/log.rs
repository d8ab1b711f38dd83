//! Replicates the write log from the file server of a service to the boards that could take the service over.
//!
//! ```text
//!                 active                                            target
//! file server ──▶ segments ──▶ push ══ records ══▶ receive ──▶ inbox (synced)
//!      ▲ answers                 │   ◀═ receipts ═
//!      └────────── ledger ◀──────┘
//! ```
//!
//! In a local network, short commits take a `direct` link from the file server to the inbox instead.
//!
//! No fsync passes through the node. The node only says which boards an fsync needs, and learns how far they are behind.
//! The [ledger](hedgerow_core::policy::ledger) decides when an fsync is answered. See `docs/design/fsync.md`.

mod appender;
mod deltas;
mod direct;
mod ends;
pub(crate) mod feed;
pub(crate) mod inbox;
mod messages;
mod push;
mod reader;
mod receive;
#[cfg(test)]
mod tests;

pub use self::ends::log_ends;
pub use self::feed::{Feeds, Repair};
pub use self::inbox::{Inboxes, Session};
pub use self::receive::receive;
