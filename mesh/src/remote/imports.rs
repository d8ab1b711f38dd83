//! The task that makes the first state of a service from large imports.
//!
//! It is `PutState` with the details [`Import`]. The target confirms that it has the space. The command then sends a tar
//! stream for each volume, in compressed pieces. An empty message says that the stream is complete and consistent. At the
//! end, the target sends the name of the upload.

use hedgerow_core::service::containers::Seed;
use serde::{Deserialize, Serialize};

use super::blobs::PIECE_BYTES;

/// The longest compressed piece.
pub(crate) const PACKED_BYTES_MAX: usize = 2 * PIECE_BYTES;

/// The volumes of an upload, and their sizes together.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Import {
    pub(crate) volumes: Vec<String>,
    pub(crate) entries: u64,
    pub(crate) bytes: u64,
    /// The setting `disk` of the service.
    #[serde(default)]
    pub(crate) disk: Option<String>,
}

/// Whether the files of this volume came in a stream. No board has an archive of them, so the volume keeps its data,
/// and an instance that lacks them does not start.
pub(crate) fn is_streamed(seed: &Seed) -> bool {
    seed.bytes == 0
}
