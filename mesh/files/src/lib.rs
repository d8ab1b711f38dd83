//! The file server: a FUSE mount over the state folder of one service.
//!
//! It passes each change to the ordinary folder under the mount, the *backing* folder, and appends it to the
//! [log](hedgerow_replication::log). An fsync syncs the backing file, and meanwhile waits for the answer of the agent,
//! which [follows](wire) the server. The server knows nothing of other boards.
//!
//! | thread | job |
//! |---|---|
//! | main | accepts connections, and ends the process |
//! | workers | take the kernel's requests (`fuse`), change the `tree`, and do the `syncs` |
//! | one for each connection | `control`; that of the follower lets fsyncs return |
//! | ticker | tells the follower of changes that no fsync has flushed (`journal`) |
//! | pages | has the kernel write the dirty `pages` of mappings |
//!
//! One lock, that of the tree, orders each change and its record. Reads of content, syncs and answers do not take it.

mod control;
mod fuse;
mod journal;
mod mount;
mod nodes;
mod opened;
mod pages;
mod process;
mod server;
mod syncs;
mod tree;
mod trim;
pub mod wire;

use std::path::PathBuf;
use std::sync::{Mutex, MutexGuard};

use serde::{Deserialize, Serialize};

pub use self::mount::{check, is_mounted, open_abort, unmount_dead};
pub use self::process::serve;

/// What one server does.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Settings {
    /// The folder to mount over. The path is absolute and has no links.
    pub state: PathBuf,
    /// The folder of the log. The server creates it, and removes the segments of earlier servers.
    pub log: PathBuf,
    /// Where the server listens. Only root can connect. The server also locks a file of this name with `.lock` added.
    pub socket: PathBuf,
    /// Whether an fsync waits for the agent's answer. If not, it waits only for the own disk.
    pub waits: bool,
    /// How often the pages of mappings are written. The follower is notified of a change within a quarter of it.
    pub every_ms: u32,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("a panic ends the process")
}
