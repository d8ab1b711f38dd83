//! A transfer: one state as a header and independent segments. Older boards read only this format; a
//! [`delta`](crate::delta) is smaller.
//!
//! The **header** identifies the state and its ancestor, and lists every segment by hash and length. It is small (about
//! 40 bytes per segment) and is sent first. A **segment** is one zstd frame of at most [`SEGMENT_PACKED_BYTES_MAX`]. It
//! is verified by its BLAKE3 before it is decoded, and can be decoded without the others. The first segments contain
//! the manifest, so that a large manifest can be resumed too. They are compressed with the same range of the ancestor's
//! manifest as prefix, so little more than the changed chunk hashes is sent. The other segments contain the chunks that
//! the ancestor lacks (`pieces.rs`).
//!
//! The same states, level and zstd version give the same bytes. So a sender that restarts offers the same [`TransferId`], and the
//! receiver continues where it stopped.
//!
//! The caller sends the bytes, and chooses the ancestor (the last acknowledged state) and the level. The best level
//! depends on bandwidth and spare CPU: 1 on a LAN, 9 at 5–25 Mbit/s.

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
/// The maximum uncompressed size of a segment. A receiver allocates at most this much for one segment.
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
