//! Replicates the write log from the file server of a service to the boards that could take the service over.
//!
//! ```text
//!                 active                                            target
//! file server ──▶ segments ──▶ push ══ records ══▶ receive ──▶ inbox (synced)
//!      ▲ answers                 │   ◀═ receipts ═
//!      └────────── ledger ◀──────┘
//! ```
//!
//! No fsync passes through the node. The node only says which boards an fsync needs, and learns how far they are behind.
//! The [ledger](hedgerow_core::policy::ledger) decides when an fsync is answered. See `docs/design/fsync.md`.

mod confirmed;
mod ends;
mod feed;
mod inbox;
mod messages;
mod push;
mod reader;
mod receive;

use std::io;
use std::path::{Path, PathBuf};

use hedgerow_files::wire::Control;
use hedgerow_replication::CkptId;
use hedgerow_shim::file_server::{SEGMENTS, SOCKET};

pub use self::feed::{Feeds, Repair};
pub use self::inbox::{Inboxes, Session, replay, report_replay};
pub use self::receive::receive;

/// The name in the folder of the store. The store skips names that begin with a dot.
const NAME: &str = ".log";

/// Where an instance has its log on this board.
#[derive(Clone, Debug)]
pub struct LogFolder(PathBuf);

impl LogFolder {
    pub fn in_store(store: &Path) -> Self {
        Self(store.join(NAME))
    }

    pub fn path(&self) -> &Path {
        &self.0
    }

    /// The folder with the log segments that the file server of this board writes.
    pub fn segments(&self) -> PathBuf {
        self.0.join(SEGMENTS)
    }

    /// The folder with the log segments that other boards have sent.
    pub fn inbox(&self) -> PathBuf {
        self.0.join("inbox")
    }

    /// The folder in which the file server saves old content.
    pub fn guard(&self) -> PathBuf {
        self.0.with_file_name(hedgerow_volume::guard::FOLDER)
    }

    /// Where the file server listens.
    fn socket(&self) -> PathBuf {
        self.0.join(SOCKET)
    }

    /// Connects to the file server, for a capture. None if there is no server.
    pub(crate) fn control(&self) -> io::Result<Option<Control>> {
        match Control::connect(self.socket()) {
            Err(error) if is_absent(&error) => Ok(None),
            connected => connected.map(Some),
        }
    }
}

/// Whether this error of a connection means that no file server runs.
fn is_absent(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::ConnectionRefused)
}

/// The name of a segment that follows no state. It tells a capture what has changed while it read the whole folder.
pub(crate) fn scratch_segment(capture: CkptId) -> CkptId {
    CkptId { epoch: 0, seq: capture.seq }
}
