//! A compressed segment, as a target stores it: a first record that names the format, and then frames.
//!
//! A frame is a header and a zstd frame with a checksum. It has whole records, or a part of one long record. Positions
//! count the bytes of records, so they are the same on all boards. `docs/design/log-format.md` has the tables.

use std::fmt;
use std::io;
use std::ops::Range;

use zstd::bulk::{Compressor, Decompressor};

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
    /// The offset of its first record.
    offset: u32,
    /// All records before this offset were durable before the frame was written.
    synced: u32,
    record_bytes: u16,
    packed_bytes: u16,
}

impl Header {
    /// `stored_at` is its offset in the file.
    fn encode(self, id: CkptId, stored_at: u64) -> [u8; HEADER_BYTES] {
        let mut bytes = [TAG; HEADER_BYTES];
        bytes[1..5].copy_from_slice(&self.offset.to_le_bytes());
        bytes[5..9].copy_from_slice(&self.synced.to_le_bytes());
        bytes[9..11].copy_from_slice(&self.record_bytes.to_le_bytes());
        bytes[11..13].copy_from_slice(&self.packed_bytes.to_le_bytes());
        let checksum = record::checksum(Position { state: id, offset: stored_at }, &bytes[..13]);
        bytes[13..].copy_from_slice(&checksum);
        bytes
    }

    /// The header at the start of `bytes`, if it is intact and was written for that place.
    pub(super) fn decode(bytes: &[u8], id: CkptId, stored_at: u64) -> Option<Self> {
        let bytes = bytes.first_chunk::<HEADER_BYTES>().filter(|bytes| bytes[0] == TAG)?;
        let header = Self {
            offset: u32::from_le_bytes(*bytes[1..].first_chunk()?),
            synced: u32::from_le_bytes(*bytes[5..].first_chunk()?),
            record_bytes: u16::from_le_bytes(*bytes[9..].first_chunk()?),
            packed_bytes: u16::from_le_bytes(*bytes[11..].first_chunk()?),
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

/// Turns records into frames.
pub(super) struct Encoder(Compressor<'static>);

impl Encoder {
    pub(super) fn new() -> io::Result<Self> {
        let mut compressor = Compressor::new(LEVEL)?;
        compressor.include_checksum(true)?;
        Ok(Self(compressor))
    }

    /// The bytes to write at `place` for these complete records. `synced` is as in a [`Header`].
    pub(super) fn encode(
        &mut self,
        (id, mut place): (CkptId, Place),
        synced: u64,
        mut records: &[u8],
    ) -> io::Result<Vec<u8>> {
        let mut stored = if place.stored_at == 0 { prefix(id) } else { Vec::new() };
        while !records.is_empty() {
            let (group, rest) = records.split_at(group_bytes(records));
            for part in group.chunks(FRAME_BYTES) {
                let packed = self.0.compress(part)?;
                let header = Header {
                    offset: place.offset as u32,
                    synced: synced as u32,
                    record_bytes: part.len() as u16,
                    packed_bytes: packed.len() as u16,
                };
                stored.extend(header.encode(id, place.stored_at + stored.len() as u64));
                stored.extend(packed);
                place.offset = header.end();
            }
            records = rest;
        }
        Ok(stored)
    }
}

/// The length of the first records that fit into one frame, or else of the first record.
fn group_bytes(records: &[u8]) -> usize {
    let mut length = record::first(records).map_or(records.len(), <[u8]>::len);
    while let Some(next) = record::first(&records[length..])
        && length + next.len() <= FRAME_BYTES
    {
        length += next.len();
    }
    length
}

/// Where the frames of a segment are, as far as they were needed.
#[derive(Debug)]
pub(super) struct Index {
    id: CkptId,
    /// The first frame of each *block*: a run of frames that is read together. An entry for each frame could fill the
    /// memory.
    blocks: Vec<Place>,
    /// The place after the last frame that is known.
    end: Place,
}

impl Index {
    pub(super) fn new(id: CkptId) -> Self {
        let first = Place { offset: 0, stored_at: prefix(id).len() as u64 };
        Self { id, blocks: vec![first], end: first }
    }

    /// Reads headers until it knows the frame with the byte at `offset`, or until one is missing.
    fn extend(&mut self, file: &dyn VfsFile, file_bytes: u64, offset: u64) -> io::Result<()> {
        let (mut window, mut window_at) = (Vec::new(), self.end.stored_at);
        loop {
            let unread = window.get((self.end.stored_at - window_at) as usize..).unwrap_or(&[]);
            if unread.len() < HEADER_BYTES {
                let left = file_bytes.saturating_sub(self.end.stored_at);
                if offset < self.end.offset || left < HEADER_BYTES as u64 {
                    return Ok(());
                }
                window.resize(left.min(WINDOW_BYTES) as usize, 0);
                window_at = self.end.stored_at;
                file.read_at(window_at, &mut window)?;
                continue;
            }

            let Some((_, next)) = self.end.frame(unread, self.id) else { return Ok(()) };
            let block = self.blocks[self.blocks.len() - 1];
            let longer = (self.end.offset - block.offset).max(self.end.stored_at - block.stored_at);
            if longer >= BLOCK_BYTES_MIN {
                self.blocks.push(self.end);
            }
            self.end = next;
        }
    }

    /// The start and the end of the block with the byte at `offset`, or of the last one.
    fn block(&self, offset: u64) -> (Place, Place) {
        let next = self.blocks.partition_point(|block| block.offset <= offset);
        (self.blocks[next - 1], self.blocks.get(next).copied().unwrap_or(self.end))
    }
}

/// Reads the records of a compressed segment at any offset.
pub(super) struct Decoder {
    pub(super) index: Index,
    decompressor: Decompressor<'static>,
    /// The intact frames of the block that was read last, and the place after them.
    places: Vec<Place>,
    /// Their records.
    records: Vec<u8>,
}

impl Decoder {
    pub(super) fn new(index: Index) -> io::Result<Self> {
        let decompressor = Decompressor::new()?;
        Ok(Self { index, decompressor, places: Vec::new(), records: Vec::new() })
    }

    /// Some bytes of records from `offset` on. None at all, if no intact frame has them.
    pub(super) fn records_at(
        &mut self,
        file: &dyn VfsFile,
        file_bytes: u64,
        offset: u64,
    ) -> io::Result<&[u8]> {
        let loaded = self.places.first().zip(self.places.last());
        if !loaded.is_some_and(|(first, end)| (first.offset..end.offset).contains(&offset)) {
            self.load(file, file_bytes, offset)?;
        }
        Ok(self.records.get((offset - self.places[0].offset) as usize..).unwrap_or(&[]))
    }

    /// The frame with the byte at `offset`. Behind the intact frames of its block, it is the place after them.
    pub(super) fn place_of(
        &mut self,
        file: &dyn VfsFile,
        file_bytes: u64,
        offset: u64,
    ) -> io::Result<Place> {
        self.records_at(file, file_bytes, offset)?;
        Ok(self.places[self.places.partition_point(|place| place.offset <= offset) - 1])
    }

    fn load(&mut self, file: &dyn VfsFile, file_bytes: u64, offset: u64) -> io::Result<()> {
        self.places.clear();
        self.records.clear();
        self.index.extend(file, file_bytes, offset)?;
        let (mut place, end) = self.index.block(offset);
        let mut stored =
            vec![0; end.stored_at.min(file_bytes).saturating_sub(place.stored_at) as usize];
        file.read_at(place.stored_at, &mut stored)?;

        let mut rest = stored.as_slice();
        self.places.push(place);
        while let Some((header, next)) = place.frame(rest, self.index.id)
            && let Some(frame) = rest.split_off(..header.stored_bytes())
        {
            let (before, length) = (self.records.len(), usize::from(header.record_bytes));
            self.records.resize(before + length, 0);
            let into = &mut self.records[before..];
            if self.decompressor.decompress_to_buffer(&frame[HEADER_BYTES..], into).ok()
                != Some(length)
            {
                self.records.truncate(before);
                break;
            }
            self.places.push(next);
            place = next;
        }
        Ok(())
    }
}

impl fmt::Debug for Encoder {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Encoder").finish_non_exhaustive()
    }
}

impl fmt::Debug for Decoder {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Decoder").field("end", &self.index.end).finish_non_exhaustive()
    }
}

const FORMAT: u64 = 2;
/// The first byte of a header. It is not zero, because zeros are a sector that was never written.
const TAG: u8 = 0xf2;
pub(super) const HEADER_BYTES: usize = 21;
/// The records in one frame. A takeover reads single writes, and decompresses a frame for each.
const FRAME_BYTES: usize = 16 << 10;
const BLOCK_BYTES_MIN: u64 = 4 << 10;
/// The size of one read of headers.
const WINDOW_BYTES: u64 = 128 << 10;
/// An fsync waits for the compression.
const LEVEL: i32 = 1;
