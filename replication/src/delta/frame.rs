//! A frame on the wire: columns of similar bytes, each compressed by itself.
//!
//! ```text
//! frame  = number of chunks | column* | checksum
//! column = plain length | stored length | bytes       the bytes are a zstd frame if the lengths differ
//! ```
//!
//! Numbers are LEB128. The checksum is the first 8 bytes of a BLAKE3 over the hash of the head, the number of chunks
//! before the frame (u32, little-endian) and the frame. So a frame is valid at only one position of one delta.

use std::io;

use zstd::zstd_safe::{CCtx, CParameter};

use super::{DeltaError, Effort, Head};
use crate::codec::{self, Reader, put_varint, zstd_error};

/// The longest frame, in bytes. Most frames are shorter than 100 KiB.
pub const FRAME_BYTES_MAX: usize = PLAIN_BYTES_MAX + 1024;
/// The limit for all columns of a frame together, uncompressed.
pub(super) const PLAIN_BYTES_MAX: usize = 1 << 20;
/// The limit for the chunks that a frame names as its prefix.
pub(super) const PREFIX_BYTES_MAX: usize = 2 << 20;
pub(super) const SUM_BYTES: usize = 8;
pub(super) const COLUMNS: usize = Column::Literals as usize + 1;
/// Shorter columns are stored uncompressed, because zstd cannot shrink them.
const PACKED_FROM_BYTES: usize = 24;

/// The columns in their order. `steps.rs` describes their content.
#[derive(Clone, Copy)]
pub(super) enum Column {
    Prefix,
    Chunks,
    Steps,
    LengthsLow,
    LengthsHigh,
    Distances,
    Differences,
    ShortLiterals,
    /// Only this column is compressed with the prefix.
    Literals,
}

pub(super) type Columns = [Vec<u8>; COLUMNS];

/// A frame with the right checksum.
pub(super) struct Frame<'a> {
    /// The number of chunks that the frame describes, at least one.
    pub(super) chunks: u32,
    /// The plain length and the stored bytes of each column.
    columns: [(usize, &'a [u8]); COLUMNS],
}

impl<'a> Frame<'a> {
    /// Checks the frame that follows `done` chunks.
    pub(super) fn open(head: &Head, done: u32, bytes: &'a [u8]) -> Result<Self, DeltaError> {
        let (body, _) = bytes
            .split_last_chunk()
            .filter(|(body, sum)| **sum == checksum(head, done, body))
            .ok_or(DeltaError::Damaged { chunk: done })?;
        Self::parse(Reader(body))
            .filter(|frame| (1..=head.chunks() - done).contains(&frame.chunks))
            .ok_or(DeltaError::Malformed { chunk: done, why: "has a frame with wrong lengths" })
    }

    fn parse(mut body: Reader<'a>) -> Option<Self> {
        let mut frame = Self { chunks: body.varint()?, columns: [(0, &[]); COLUMNS] };
        let mut capacity = PLAIN_BYTES_MAX;
        for column in &mut frame.columns {
            let (plain, stored) = (body.varint()? as usize, body.varint()? as usize);
            capacity = capacity.checked_sub(plain.max(stored))?;
            *column = (plain, body.bytes(stored)?);
        }
        body.is_empty().then_some(frame)
    }

    /// Decompresses all columns except the literals, which stay zeros. The literals need the prefix, which another
    /// column lists.
    pub(super) fn unpack(&self) -> Option<Columns> {
        let mut columns = Columns::default();
        let [others @ .., literals] = &mut columns;
        for (into, column) in others.iter_mut().zip(self.columns) {
            *into = unpack(column, &[])?;
        }
        *literals = vec![0; self.columns[Column::Literals as usize].0];
        Some(columns)
    }

    pub(super) fn literals(&self, prefix: &[u8]) -> Option<Vec<u8>> {
        unpack(self.columns[Column::Literals as usize], prefix)
    }
}

/// Makes the frame for the chunks `done..done + chunks`.
pub(super) fn seal(
    head: &Head,
    (done, chunks): (u32, u32),
    columns: &Columns,
    prefix: &[u8],
    effort: Effort,
) -> io::Result<Vec<u8>> {
    let (mut frame, mut context) = (Vec::new(), CCtx::create());
    context.set_parameter(CParameter::CompressionLevel(effort.level())).map_err(zstd_error)?;
    put_varint(&mut frame, chunks);
    for (number, plain) in columns.iter().enumerate() {
        if number == Column::Literals as usize {
            context.ref_prefix(prefix).map_err(zstd_error)?;
        }
        let mut packed = Vec::with_capacity(zstd::zstd_safe::compress_bound(plain.len()));
        let shrinks = plain.len() >= PACKED_FROM_BYTES
            && context.compress2(&mut packed, plain).map_err(zstd_error)? < plain.len();
        let stored = if shrinks { &packed } else { plain };
        put_varint(&mut frame, plain.len() as u32);
        put_varint(&mut frame, stored.len() as u32);
        frame.extend_from_slice(stored);
    }
    frame.extend(checksum(head, done, &frame));
    Ok(frame)
}

fn unpack((len, stored): (usize, &[u8]), prefix: &[u8]) -> Option<Vec<u8>> {
    match stored.len() == len {
        true => Some(stored.to_vec()),
        false => codec::unpack(stored, prefix, len).ok(),
    }
}

fn checksum(head: &Head, done: u32, body: &[u8]) -> [u8; SUM_BYTES] {
    let (mut hasher, mut sum) = (blake3::Hasher::new(), [0; SUM_BYTES]);
    hasher.update(&head.id().0).update(&done.to_le_bytes()).update(body);
    hasher.finalize_xof().fill(&mut sum);
    sum
}
