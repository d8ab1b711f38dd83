//! The errors of deltas, on either side.

use std::io;

use thiserror::Error;

use crate::hash::ManifestHash;
use crate::manifest::ManifestError;
use crate::store::StoreError;
use crate::wire::WireError;

/// A delta was refused, or could not be made.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum DeltaError {
    /// The head is damaged, or has another format.
    #[error("the head of the delta {0}")]
    Head(#[from] WireError),
    /// The old state is not here.
    #[error(
        "the delta starts from snapshot {from:.12}, which is not here: ask for the whole snapshot"
    )]
    AncestorMissing {
        /// The old state.
        from: ManifestHash,
    },
    /// The checksum of a frame is wrong. No part of the frame was used.
    #[error(
        "the frame of the delta that begins with chunk {chunk} is damaged or cut short: fetch it again"
    )]
    Damaged {
        /// The number of chunks before the frame.
        chunk: u32,
    },
    /// The checksum of a frame is right, but its content is malformed.
    #[error("the delta {why} at chunk {chunk}: its sender is faulty")]
    Malformed {
        /// The number of the chunk in the new state.
        chunk: u32,
        /// The flaw.
        why: &'static str,
    },
    /// Frames are still to come.
    #[error("the delta ends after {done} of {chunks} chunks: fetch the rest")]
    Unfinished {
        /// The chunks that have arrived.
        done: u32,
        /// All chunks.
        chunks: u32,
    },
    /// The result does not match the hash in the head.
    #[error("the delta does not give snapshot {expected:.12}: ask for the whole snapshot")]
    WrongResult {
        /// The hash in the head.
        expected: ManifestHash,
    },
    /// The result is not a valid manifest.
    #[error(transparent)]
    Manifest(#[from] ManifestError),
    /// zstd failed.
    #[error("could not compress: {0}")]
    Compress(#[source] io::Error),
    /// A chunk could not be read or written.
    #[error(transparent)]
    Store(#[from] StoreError),
}

impl DeltaError {
    /// Whether the receiver must request a full copy after this error of
    /// [`DeltaReceiver::finish`](super::DeltaReceiver::finish). That does not help with a damaged frame, which is
    /// fetched again, or with a full disk.
    #[doc(hidden)]
    pub fn blames_old_state(&self) -> bool {
        match self {
            Self::Damaged { .. } => false,
            Self::Store(error) => error.is_loss() || matches!(error, StoreError::Incomplete { .. }),
            _ => true,
        }
    }
}
