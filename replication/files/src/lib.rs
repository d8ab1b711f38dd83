//! The file server: a FUSE mount over the state folder of one service.
//!
//! The server applies each change to the ordinary folder under the mount, the *backing* folder, and appends the change
//! to the [log](hedgerow_replication::log). An fsync syncs the backing file, and also waits for the acknowledgement of
//! the agent. The agent subscribes to the server's progress over one connection, the [follower](wire). The agent may also hand it
//! a direct link to the standby, whose receipts then replace that acknowledgement.
//!
//! | thread | job |
//! |---|---|
//! | main | accepts connections, and ends the process |
//! | workers | take the kernel's requests (`fuse`), change the `tree`, and do the `syncs` |
//! | one for each connection | `control`; the follower's thread completes the acknowledged fsyncs |
//! | one for the service, and one for each `exec` | receives their `sync` and `syncfs` (`sync_calls`) |
//! | ticker | notifies the follower of changes that no fsync has flushed (`journal`) |
//! | pages | makes the kernel write back the dirty `pages` of memory mappings, and drop those of uploads |
//! | closes | learns of closed files when the kernel opens them alone (`kernel_opens`) |
//! | writeback | syncs what the service does not sync (`writeback`) |
//!
//! The lock of the tree orders all changes and their records. Reads of content, syncs and acknowledgements do not take
//! this lock.
//!
//! A service inside of the agent needs no mount. It uses the same server through `embedded`.

mod cache;
mod clean;
mod control;
mod detached;
#[doc(hidden)]
pub mod direct;
#[doc(hidden)]
pub mod embedded;
mod fuse;
mod journal;
mod kernel_opens;
mod listener;
mod mount;
mod nodes;
mod opened;
mod pages;
mod process;
mod server;
mod space;
mod sync_calls;
mod syncs;
mod tree;
mod trim;
mod truncation;
mod verify;
pub mod wire;
mod writeback;

use std::path::PathBuf;
use std::sync::{Mutex, MutexGuard};

use serde::{Deserialize, Serialize};

#[doc(hidden)]
pub use hedgerow_replication::log::memory::LINK as LOG_MEMORY_LINK;

pub use self::mount::{check, is_mounted, open_abort, unmount_dead};
pub use self::process::serve;

/// The settings of one server.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Settings {
    /// The folder to mount over. The path is absolute and has no links.
    pub state: PathBuf,
    /// The folder of the log. The server creates it, and removes the segments of earlier servers.
    ///
    /// It lies two levels below the folder of the store, where the server looks for the folder of its
    /// [guard](hedgerow_volume::guard).
    pub log: PathBuf,
    /// Where the server listens. Only root can connect. The server also locks a file of this name with `.lock` added.
    pub socket: PathBuf,
    /// Whether an fsync waits for the agent's acknowledgement. If not, it waits only for the local disk.
    pub waits: bool,
    /// Within this time, a change without an fsync is reported to the follower, also one through a memory mapping.
    /// Its local sync begins too, unless the file is still open.
    pub every_ms: u32,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("a panic ends the process")
}
