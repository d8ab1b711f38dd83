//! Remote commands: `exec`, `logs` and `status` of another board, over the stream `/hedgerow/remote/1`.
//!
//! ```text
//! command line ── api.sock ── its agent ── mesh ── target
//!                                          ◀── Challenge
//!   Request, signed ──▶
//!   Input … InputEnd ──▶                   ◀── Output, Errors …
//!                                          ◀── Exit, or Failed
//! ```
//!
//! The operator's agent only passes the bytes on: it signs nothing. The target's core
//! [authorizes](hedgerow_core::trust::remote) the request.
//!
//! This module has the end that asks, and what both ends share. The target is in `agent::remote`.

#[cfg(feature = "net")]
mod ask;
#[cfg(feature = "containers")]
#[cfg_attr(not(feature = "orders"), allow(unreachable_pub, reason = "only `orders` exports it"))]
pub(crate) mod blobs;
mod channel;
#[cfg(feature = "net")]
pub(crate) mod confirm;
#[cfg(feature = "containers")]
#[cfg_attr(not(feature = "orders"), allow(dead_code, reason = "only `orders` makes edits"))]
pub(crate) mod edits;
#[cfg(feature = "net")]
pub(crate) mod history;
#[cfg(feature = "containers")]
pub(crate) mod imports;
#[cfg(feature = "net")]
pub(crate) mod pipe;
#[cfg(any(feature = "containers", feature = "orders"))]
pub(crate) mod reset;
#[cfg(feature = "control")]
mod splice;
#[cfg(feature = "net")]
pub(crate) mod states;
#[cfg(feature = "net")]
pub(crate) mod undo;
#[cfg(feature = "net")]
pub(crate) mod usage;

#[cfg(feature = "net")]
pub use self::ask::{Asker, service_task};
pub use self::channel::{CHUNK_BYTES_MAX, Channel, Closed, Frame, Stream};
