//! The file server: a FUSE mount over the state folder of one service.
//!
//! It passes each change to the ordinary folder under the mount, the *backing* folder, and appends it to the
//! [log](hedgerow_replication::log). An fsync syncs the backing file, and meanwhile waits for the answer of the agent,
//! which [follows](wire) the server. The server knows nothing of other boards.

mod mount;
pub mod wire;

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

pub use self::mount::{check, is_mounted, open_abort, unmount_dead};

/// What one server does.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Settings {
    /// The folder to mount over. The path is absolute and has no links.
    pub state: PathBuf,
    /// The folder of the log. The server creates it, and removes the segments of earlier servers.
    pub log: PathBuf,
    /// Where the server listens. Only root can connect.
    pub socket: PathBuf,
    /// Whether an fsync waits for the agent's answer. If not, it waits only for the own disk.
    pub waits: bool,
    /// How often the pages of mappings are written. The follower hears of a change within a quarter of it.
    pub every_ms: u32,
}

/// The main function of a file server's process.
pub fn serve(_settings: &Settings) -> std::process::ExitCode {
    let _ = (mount::Mounted::new, mount::check_place, |m: mount::Mounted| m.connection);
    println!("failed this build has no file server");
    std::process::ExitCode::FAILURE
}
