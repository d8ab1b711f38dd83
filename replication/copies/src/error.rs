//! Why a store, a state folder or a capture fails.

use std::error::Error;
use std::io;
use std::path::{Path, PathBuf};

use hedgerow_core::base::id::Epoch;
use hedgerow_core::interface::io::Exit;
use hedgerow_core::service::order::Instance;
use hedgerow_replication::capture::CaptureError;
use hedgerow_replication::log::LogError;
use hedgerow_replication::manifest::ManifestError;
use hedgerow_replication::restore::RestoreError;
use hedgerow_replication::store::StoreError;
use hedgerow_shim::client::ClientError;
use hedgerow_shim::handle::START_WAIT;
use hedgerow_shim::wire::{Refusal, Reply};

/// A store cannot be used.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StorageError {
    /// A folder could not be created, read or moved.
    #[error("{path}: {source}; check the disk")]
    Io {
        /// The path.
        path: PathBuf,
        /// The error of the operating system.
        source: io::Error,
    },
    /// The store reports an error.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The volume reports an error.
    #[error(transparent)]
    Volume(#[from] hedgerow_volume::Error),
    /// The store's thread has too many jobs, or is gone.
    #[error("the store of {0} does not keep up: is its disk failing?")]
    Stuck(Instance),
    /// The disk of the store is missing, or the store moves to another one. The text is for users.
    #[error("{0}")]
    Closed(String),
}

impl StorageError {
    /// Whether a state cannot be read any more.
    pub fn is_loss(&self) -> bool {
        match self {
            Self::Store(error) => error.is_loss(),
            Self::Volume(error) => matches!(error, hedgerow_volume::Error::Damaged(_)),
            Self::Io { .. } | Self::Stuck(_) | Self::Closed(_) => false,
        }
    }
}

/// Why a state folder could not be prepared.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum FolderError {
    /// A file operation failed.
    #[error("{path}: {source}")]
    Io {
        /// The file.
        path: PathBuf,
        /// The error of the operating system.
        source: io::Error,
    },
    /// The folder is not the one in which the service ran.
    #[error("{0}")]
    Missing(String),
    /// The data of the old version could not be kept.
    #[error(transparent)]
    NotUndoable(#[from] NotUndoable),
    /// A link in the path to the folder is not followed.
    #[error(transparent)]
    Link(#[from] LinkError),
    /// The folder is not there for a start that is still to come.
    #[error("its data cannot be restored to its folder: {0}")]
    Unreachable(String),
    /// The folder is a link to this path, whose parent is missing.
    #[error("its state folder is a link to {}, and its disk is missing", .0.display())]
    BrokenLink(PathBuf),
    /// The folder has files that must be kept, and they could not be set aside.
    #[error("the files in {} cannot be set aside: {source}", path.display())]
    SetAside {
        /// The state folder.
        path: PathBuf,
        /// The error of the operating system.
        source: io::Error,
    },
    /// The state is not in the store, or cannot be read.
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// The state could not be put in place.
    #[error(transparent)]
    Restore(#[from] RestoreError),
    /// The logged changes after the state could not be applied.
    #[error(
        "its write log cannot be replayed: {0}; `hedgerow restore` starts it from a snapshot without the newest writes"
    )]
    Replay(#[source] LogError),
}

impl FolderError {
    /// Whether the state cannot be read any more.
    pub fn is_loss(&self) -> bool {
        match self {
            Self::Storage(error) => error.is_loss(),
            Self::Restore(RestoreError::Content { source, .. }) => source.is_loss(),
            _ => false,
        }
    }
}

/// A link that is not followed.
#[derive(Debug, thiserror::Error)]
pub enum LinkError {
    #[error(
        "the link {} is not followed, because the service may have made it: remove it, or make it again while the \
         service is stopped. It leads to {}",
        link.display(), target.display()
    )]
    Foreign { link: PathBuf, target: PathBuf },
    #[error(
        "the link {} is not followed, because it leads to files of Hedgerow or of another service: remove it, or let \
         it lead to another place than {}",
        link.display(), target.display()
    )]
    Reserved { link: PathBuf, target: PathBuf },
}

/// Why a new version may not start. The advice comes first, because a long text is cut off.
#[derive(Debug, thiserror::Error)]
#[error("{what} (`keep_states.update_days = 0` skips that): {0}", what = Exit::NOT_UNDOABLE)]
pub struct NotUndoable(pub(crate) String);

/// Why a service keeps running although a capture needs it frozen.
#[derive(Debug, thiserror::Error)]
pub enum FreezeError {
    /// This is not a fault: the next capture follows soon.
    #[error("it is being started")]
    BeingStarted,
    #[error("it is busy with other orders")]
    Busy,
    #[error("it is not a process")]
    NoProcess,
    #[error("its shim did not answer within {START_WAIT:?}")]
    Timeout,
    #[error(transparent)]
    Shim(ClientError),
    #[error("{0}")]
    Refused(Refusal),
    #[error("its shim answered {0:?}")]
    Unexpected(Box<Reply>),
    #[error("its checkpoint failed: {0}")]
    Checkpoint(#[source] Box<dyn Error + Send + Sync>),
    #[error("its checkpoint panicked")]
    CheckpointPanicked,
    #[error(transparent)]
    Containers(Box<dyn Error + Send + Sync>),
}

/// Why there is no new state. The node knows the texts of the failures that last, as `LASTING_FAILURES`.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum CaptureFailure {
    /// The folder belongs to another epoch.
    #[error("its state folder was not begun under this right ({0:?})")]
    OtherEpoch(Option<Epoch>),
    /// The board lost power since the service ran in this folder.
    #[error(
        "its board lost power, and its state folder has not been recovered since: see the log of that board"
    )]
    LostPower,
    /// The service could not be frozen.
    #[error("it could not be frozen: {0}")]
    NotFrozen(#[source] FreezeError),
    /// The service ran while its files were read.
    #[error("{0}")]
    Changed(String),
    /// The file server of the write log has not answered.
    #[error("its file server cannot be asked: {0}")]
    FileServer(#[source] std::io::Error),
    /// The queue of the store is full.
    #[error("the disk does not keep up")]
    Behind,
    /// The capture has panicked.
    #[error("the capture failed unexpectedly: see the log")]
    Panicked,
    /// The epoch marker file could not be read.
    #[error(transparent)]
    Folder(#[from] FolderError),
    /// The store could not be used.
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// The files could not be read.
    #[error(transparent)]
    Capture(#[from] CaptureError),
    /// The folder cannot be represented as a state.
    #[error("the folder does not fit a snapshot: {0}")]
    Manifest(#[from] ManifestError),
    /// The folder cannot be represented as a state in place.
    #[error("the folder does not fit a snapshot: {0}")]
    BeyondLimit(String),
    /// The volume has no space for its index.
    #[error("disk full while writing the index of its snapshots: free some space")]
    DiskFull,
    /// The state could not be made durable.
    #[error(transparent)]
    Store(#[from] StoreError),
}

/// Adds the path to an error of a file operation.
pub(crate) fn failed(path: &Path) -> impl FnOnce(io::Error) -> FolderError {
    move |source| FolderError::Io { path: path.to_owned(), source }
}
