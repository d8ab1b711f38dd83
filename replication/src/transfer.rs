//! A transfer: one state as a header and independent segments. Older boards read only this format; a
//! [`delta`](crate::delta) is smaller.
//!
//! The **header** names the state and its ancestor, and lists every segment by hash and length. It is small (about 40 bytes a
//! segment) and is sent first. A **segment** is one zstd frame of at most [`SEGMENT_PACKED_BYTES_MAX`]. It is verified by its
//! BLAKE3 before it is decoded, and can be decoded without the others. The first segments carry the manifest, so that a large
//! manifest can be resumed too. They are compressed with the same range of the ancestor's manifest as prefix, so little more than
//! the changed chunk names is sent. The others carry pieces of the novel chunks (`pieces.rs`).
//!
//! The same states, level and zstd version give the same bytes. So a sender that restarts offers the same [`TransferId`], and the
//! receiver continues where it stopped.
//!
//! Not here: sending the bytes, the choice of the level (measure bandwidth and spare CPU: 1 on a LAN, 9 at
//! 5–25 Mbit/s), and the choice of the ancestor, which is the last acknowledged state.

mod encode;
mod error;
mod header;
pub(crate) mod pieces;

pub use self::encode::{Ancestor, Transfer, encode};
pub use self::error::TransferError;
pub use self::header::{Header, SegmentRef, TransferHeader};
pub use crate::hash::{SegmentId, TransferId};

/// Longest compressed segment, in bytes: a frame of 256 KiB less space for its envelope.
pub const SEGMENT_PACKED_BYTES_MAX: u32 = 255 << 10;
/// Longest plain text of a segment, in bytes: what a receiver allocates for one.
pub const SEGMENT_PLAIN_BYTES_MAX: u32 = 1 << 20;
/// The maximum number of segments of a transfer: 16 GB of compressed state.
pub const SEGMENTS_MAX: usize = 1 << 16;
/// Longest header, in bytes.
pub const HEADER_BYTES_MAX: usize = 4 << 20;

/// Bytes of manifest in a segment. They fit even if they do not compress.
const MANIFEST_PIECE_BYTES: usize = 192 << 10;
/// How far the prefix of a piece of manifest reaches into the ancestor's manifest, before and after the
/// piece.
const MANIFEST_PREFIX_MARGIN_BYTES: usize = 128 << 10;

/// The range of the ancestor's manifest that helps to compress bytes `start..end` of the new one.
pub(crate) fn manifest_prefix(old: &[u8], start: usize, end: usize) -> &[u8] {
    let from = start.saturating_sub(MANIFEST_PREFIX_MARGIN_BYTES).min(old.len());
    let to = end.saturating_add(MANIFEST_PREFIX_MARGIN_BYTES).min(old.len());
    &old[from..to]
}
