//! Turns records into frames.

use std::{fmt, io};

use zstd::stream::raw::{self, CParameter, InBuffer, Operation as _, OutBuffer};

use super::{BLOCK_BYTES_MAX, BLOCK_LOG, FRAME_BYTES, Header, Place, checksum_of, prefix};
use crate::log::record;
use crate::manifest::CkptId;

/// Continues one segment. Its first frame begins a block.
pub(in crate::log) struct Encoder {
    stream: raw::Encoder<'static>,
    /// The records in the present block.
    block_bytes: usize,
    /// Whether the log is so long that a takeover must not decompress a large block for each of its writes.
    pub(in crate::log) has_short_blocks: bool,
}

impl Encoder {
    pub(in crate::log) fn new() -> io::Result<Self> {
        let mut stream = raw::Encoder::new(LEVEL)?;
        stream.set_parameter(CParameter::WindowLog(BLOCK_LOG))?;
        stream.set_parameter(CParameter::HashLog(HASH_LOG))?;
        Ok(Self { stream, block_bytes: 0, has_short_blocks: false })
    }

    /// The bytes to write at `place` for these complete records. `synced` is as in a [`Header`].
    pub(in crate::log) fn encode(
        &mut self,
        (id, mut place): (CkptId, Place),
        synced: u64,
        mut records: &[u8],
    ) -> io::Result<Vec<u8>> {
        let mut stored = if place.stored_at == 0 { prefix(id) } else { Vec::new() };
        while !records.is_empty() {
            let (group, rest) = records.split_at(group_bytes(records));
            for part in group.chunks(FRAME_BYTES) {
                let (begins_block, packed) = self.compress(part)?;
                let header = Header {
                    begins_block,
                    offset: place.offset as u32,
                    synced: synced as u32,
                    record_bytes: part.len() as u16,
                    packed_bytes: packed.len() as u16,
                    packed_checksum: checksum_of(&packed),
                };
                stored.extend(header.encode(id, place.stored_at + stored.len() as u64));
                stored.extend(packed);
                place.offset = header.end();
            }
            records = rest;
        }
        Ok(stored)
    }

    /// Whether the frame with these records begins a block, and its content.
    fn compress(&mut self, records: &[u8]) -> io::Result<(bool, Vec<u8>)> {
        let bytes_max = if self.has_short_blocks { FRAME_BYTES } else { BLOCK_BYTES_MAX };
        if self.block_bytes + records.len() > bytes_max {
            self.stream.reinit()?;
            self.block_bytes = 0;
        }
        let begins_block = self.block_bytes == 0;
        self.block_bytes += records.len();

        let mut packed = Vec::with_capacity(records.len() + OVERHEAD_BYTES_MAX);
        let (mut input, mut output) = (InBuffer::around(records), OutBuffer::around(&mut packed));
        self.stream.run(&mut input, &mut output)?;
        let unflushed_bytes = self.stream.flush(&mut output)?;
        if unflushed_bytes > 0 || input.pos() < records.len() {
            return Err(io::Error::other("a compressed frame is longer than its limit"));
        }
        Ok((begins_block, packed))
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

impl fmt::Debug for Encoder {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Encoder").finish_non_exhaustive()
    }
}

/// An fsync waits for the compression.
const LEVEL: i32 = 1;
/// The default table of that level forgets the start of a block.
const HASH_LOG: u32 = 16;
/// More than zstd adds to bytes that it cannot compress.
const OVERHEAD_BYTES_MAX: usize = 512;
