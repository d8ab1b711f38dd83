//! The states of instances on this board's disk, and their transfer between boards.
//!
//! The node says what to capture, serve, fetch and keep, and gets the results. This crate does the work between the node and
//! the disk. It does not decide which state a start uses, or which boards must hold it: see
//! [`hedgerow_core::parts::copies`].
//!
//! Each module uses only those below it or later in its row, and `.ci/layers` checks that.
//!
//! | modules | job |
//! |---|---|
//! | `driver` | the agent's handle, [`Copies`] |
//! | `log`; `fetch`, `serve`, `messages`, `compression` | the write log and the states on their way between boards |
//! | `downgrade`, `drill`, `offline`, `pinned`, `preflight`, `removed` | readers of states: downgrades, drills, exports, and checks |
//! | `queue` | one thread for each instance |
//! | `worker` | a start, an update and a removal: what they replace, and what they set aside |
//! | `storage` | the one interface to states: captures, scrubs, and what gives way on a full disk |
//! | `previous`, `uploads` | states that come from an operator |
//! | `in_place`, `manifests`, `scans` | the two kinds of states, and the scans that both use |
//! | `kept`, `damage` | the catalogue of kept data, and the record of damage |
//! | `legacy`, `trial`, `site`, `superseded`, `aside`, `folder` | the folders of one instance, and the notes beside them |
//! | `state`, `layout`, `disk`, `progress`, `board`, `error` | plain types |

// All items serve only the crate `hedgerow`, and may change in any release.
#![doc(hidden)]
#![allow(rustdoc::private_intra_doc_links, reason = "the docs are for those who change this crate")]

pub mod aside;
pub mod board;
pub mod compression;
pub mod damage;
pub mod disk;
mod disk_monitor;
pub mod downgrade;
pub mod drill;
mod driver;
pub mod error;
pub mod fetch;
pub mod folder;
pub mod further_disk;
mod in_place;
pub mod kept;
pub mod layout;
pub mod legacy;
pub mod log;
mod manifests;
pub mod messages;
pub mod offline;
pub mod pinned;
pub mod preflight;
pub mod previous;
pub mod progress;
pub mod queue;
mod relocation;
pub mod removed;
pub mod scans;
pub mod serve;
mod site;
pub mod state;
pub mod storage;
pub mod superseded;
#[cfg(test)]
mod tests;
pub mod trial;
pub mod uploads;
pub mod worker;

use std::sync::{Mutex, MutexGuard, PoisonError};

pub use self::driver::Copies;

/// Locks a mutex, also after a thread has panicked with it.
fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
