//! A compressed segment, as a target stores it: a first record that names the format, and then frames.
//!
//! A frame has whole records, or a part of one long record. The frames of a *block* are one zstd stream, so a page that a
//! database writes again costs only its difference. Positions count the bytes of records, so they are the same on all
//! boards. `docs/design/log-format.md` has the tables.

mod decoder;
mod encoder;

use std::io;
use std::ops::Range;

pub(super) use self::decoder::{Decoder, Index};
pub(super) use self::encoder::Encoder;
use super::{Position, record};
use crate::manifest::CkptId;
use crate::vfs::VfsFile;

/// What a compressed segment begins with. An earlier release refuses it, and so does not take it for a torn record.
pub(super) fn prefix(id: CkptId) -> Vec<u8> {
    record::begin_of_format(FORMAT, Position::of(id))
}

/// The header of a frame.
#[derive(Clone, Copy, Debug)]
pub(super) struct Header {
    begins_block: bool,
    /// The offset of its first record.
    offset: u32,
    /// All records before this offset were durable before the frame was written.
    synced: u32,
    record_bytes: u16,
    packed_bytes: u16,
    /// See [`checksum_of`].
    packed_checksum: [u8; 4],
}

impl Header {
    /// `stored_at` is its offset in the file.
    fn encode(self, id: CkptId, stored_at: u64) -> [u8; HEADER_BYTES] {
        let mut bytes = [if self.begins_block { FIRST } else { FURTHER }; HEADER_BYTES];
        bytes[1..5].copy_from_slice(&self.offset.to_le_bytes());
        bytes[5..9].copy_from_slice(&self.synced.to_le_bytes());
        bytes[9..11].copy_from_slice(&self.record_bytes.to_le_bytes());
        bytes[11..13].copy_from_slice(&self.packed_bytes.to_le_bytes());
        bytes[13..17].copy_from_slice(&self.packed_checksum);
        let checksum = record::checksum(Position { state: id, offset: stored_at }, &bytes[..17]);
        bytes[17..].copy_from_slice(&checksum);
        bytes
    }

    /// The header at the start of `bytes`, if it is intact and was written for that place.
    pub(super) fn decode(bytes: &[u8], id: CkptId, stored_at: u64) -> Option<Self> {
        let bytes =
            bytes.first_chunk::<HEADER_BYTES>().filter(|it| matches!(it[0], FIRST | FURTHER))?;
        let header = Self {
            begins_block: bytes[0] == FIRST,
            offset: u32::from_le_bytes(*bytes[1..].first_chunk()?),
            synced: u32::from_le_bytes(*bytes[5..].first_chunk()?),
            record_bytes: u16::from_le_bytes(*bytes[9..].first_chunk()?),
            packed_bytes: u16::from_le_bytes(*bytes[11..].first_chunk()?),
            packed_checksum: *bytes[13..].first_chunk()?,
        };
        let is_plausible = (1..=FRAME_BYTES).contains(&header.record_bytes.into());
        (is_plausible && header.encode(id, stored_at) == *bytes).then_some(header)
    }

    /// The last intact header in a range of a file. It finds one behind damage, too.
    pub(super) fn last_in(
        file: &dyn VfsFile,
        id: CkptId,
        mut range: Range<u64>,
    ) -> io::Result<Option<Self>> {
        let mut bytes = Vec::new();
        while range.end >= range.start + HEADER_BYTES as u64 {
            let start = range.end.saturating_sub(WINDOW_BYTES).max(range.start);
            bytes.resize((range.end - start) as usize, 0);
            file.read_at(start, &mut bytes)?;

            let decode_at = |at: usize| Self::decode(&bytes[at..], id, start + at as u64);
            if let Some(header) = (0..bytes.len()).rev().find_map(decode_at) {
                return Ok(Some(header));
            }
            // The next window also has a header that lies across the border.
            range.end = start + HEADER_BYTES as u64 - 1;
        }
        Ok(None)
    }

    pub(super) fn synced(self) -> u64 {
        self.synced.into()
    }

    /// The offset after its records.
    pub(super) fn end(self) -> u64 {
        u64::from(self.offset) + u64::from(self.record_bytes)
    }

    /// The length of the whole frame in the file.
    pub(super) fn stored_bytes(self) -> usize {
        HEADER_BYTES + usize::from(self.packed_bytes)
    }
}

/// The start of a frame.
#[derive(Clone, Copy, Debug)]
pub(super) struct Place {
    /// The offset of its first record.
    pub(super) offset: u64,
    /// Its offset in the file.
    pub(super) stored_at: u64,
}

impl Place {
    /// The header here, and the place after its frame.
    fn frame(self, bytes: &[u8], id: CkptId) -> Option<(Header, Self)> {
        let header = Header::decode(bytes, id, self.stored_at)?;
        let stored_at = self.stored_at + header.stored_bytes() as u64;
        let next = Self { offset: header.end(), stored_at };
        (u64::from(header.offset) == self.offset).then_some((header, next))
    }
}

/// The checksum of the content of a frame. That of zstd would come only at the end of a block.
fn checksum_of(packed: &[u8]) -> [u8; 4] {
    let [a, b, c, d, ..] = *blake3::hash(packed).as_bytes();
    [a, b, c, d]
}

const FORMAT: u64 = 2;
/// The first byte of a header, for the first frame of a block and for the others. Zeros are a sector that was never written.
const FIRST: u8 = 0xf3;
const FURTHER: u8 = 0xf4;
pub(super) const HEADER_BYTES: usize = 25;
/// The most records in one frame.
const FRAME_BYTES: usize = 16 << 10;
/// The most records in one block. The encoder keeps them in memory, and so does a reader.
const BLOCK_BYTES_MAX: usize = 1 << BLOCK_LOG;
const BLOCK_LOG: u32 = 21;
/// The size of one read of a file.
const WINDOW_BYTES: u64 = 128 << 10;
