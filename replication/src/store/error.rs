//! The errors of the store. Each message says what to do.

use std::io;

use thiserror::Error;

use crate::hash::{ChunkId, ManifestHash};
use crate::manifest::{CkptId, ManifestError};

/// Why an operation on the store failed.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum StoreError {
    /// A disk operation failed.
    #[error("could not {doing} {path}: {source}")]
    Io {
        /// The operation that failed, as a verb for the message.
        doing: &'static str,
        /// File or folder, relative to the store.
        path: String,
        /// The error of the disk.
        source: io::Error,
    },
    /// No space is left. Acknowledged states are not affected.
    #[error("disk full while writing {path}: free space or lower the quota, then send it again")]
    DiskFull {
        /// File, relative to the store.
        path: String,
    },
    /// An earlier sync failed, so the content of the disk is unknown.
    #[error(
        "the store stopped writing because a sync failed: check the disk, and restart the board if this lasts \
         (the store checks itself when opened)"
    )]
    Stopped,
    /// The quota would be exceeded. Nothing was written.
    #[error(
        "needs up to {needed_bytes} bytes, {used_bytes} of the quota of {quota_bytes} are used: \
         collect garbage, raise the quota, or place this copy elsewhere"
    )]
    Quota {
        /// What the operation may write.
        needed_bytes: u64,
        /// What the store holds.
        used_bytes: u64,
        /// The limit.
        quota_bytes: u64,
    },
    /// Not usable as a folder name.
    #[error(
        "instance name {name:?} must be 1 to 100 of a-z A-Z 0-9 . _ - @ and not begin with a dot"
    )]
    BadInstance {
        /// The name, cut to 100 characters.
        name: String,
    },
    /// No complete state of that name.
    #[error("no complete snapshot {ckpt} of {instance} here: fetch it, or choose another")]
    UnknownState {
        /// Instance.
        instance: String,
        /// Checkpoint.
        ckpt: CkptId,
    },
    /// Two different states claim one checkpoint number.
    #[error(
        "{instance} {ckpt} is stored as {stored:.12}, refused {offered:.12}: the sender reused a \
         checkpoint number; let it capture again under a new one"
    )]
    StateConflict {
        /// Instance.
        instance: String,
        /// Checkpoint.
        ckpt: CkptId,
        /// What is stored.
        stored: ManifestHash,
        /// What was offered.
        offered: ManifestHash,
    },
    /// The manifest lists chunks that the store lacks.
    #[error(
        "snapshot {ckpt} lacks {missing} chunks, the first is {first:.12}: send it without ancestor"
    )]
    Incomplete {
        /// Checkpoint.
        ckpt: CkptId,
        /// The first missing chunk.
        first: ChunkId,
        /// The number of missing chunks.
        missing: u64,
    },
    /// A chunk is not here.
    #[error("chunk {id:.12} is not here: fetch it from a peer that holds the snapshot")]
    ChunkMissing {
        /// The missing chunk.
        id: ChunkId,
    },
    /// A chunk's bytes do not match its hash.
    #[error("chunk {id:.12} in {place} is rotten: repair it from a peer, and suspect the disk")]
    ChunkRotten {
        /// The corrupt chunk.
        id: ChunkId,
        /// File, relative to the store.
        place: String,
    },
    /// A stored manifest does not match its hash.
    #[error("the manifest in {place} is rotten ({source}): fetch the snapshot from a peer")]
    ManifestRotten {
        /// File, relative to the store.
        place: String,
        /// What is wrong with the manifest.
        source: ManifestError,
    },
    /// A pack's own index is not readable.
    #[error(
        "{place} {why}: its chunks are lost here, fetch the snapshots that need them from a peer"
    )]
    PackDamaged {
        /// File, relative to the store.
        place: String,
        /// What is wrong with the pack.
        why: &'static str,
    },
}

impl StoreError {
    /// Whether stored data is missing or corrupt, so that a retry does not help.
    pub fn is_loss(&self) -> bool {
        match self {
            Self::ChunkMissing { .. }
            | Self::ChunkRotten { .. }
            | Self::ManifestRotten { .. }
            | Self::PackDamaged { .. }
            | Self::UnknownState { .. } => true,
            Self::Io { doing: "open", source, .. } => source.kind() == io::ErrorKind::NotFound,
            Self::Io { doing, .. } => *doing == "read",
            _ => false,
        }
    }
}
