//! Reads the records of a compressed segment at any offset.

use std::{fmt, io};

use zstd::stream::raw::{self, DParameter, Operation as _};

use super::{
    BLOCK_BYTES_MAX, BLOCK_LOG, HEADER_BYTES, Header, Place, WINDOW_BYTES, checksum_of, prefix,
};
use crate::manifest::CkptId;
use crate::vfs::VfsFile;

/// Where the blocks of a segment are, as far as they were needed.
#[derive(Debug)]
pub(in crate::log) struct Index {
    id: CkptId,
    /// The first frame of each block.
    blocks: Vec<Place>,
    /// The place after the last frame that is known.
    end: Place,
}

impl Index {
    pub(in crate::log) fn new(id: CkptId) -> Self {
        let first = Place { offset: 0, stored_at: prefix(id).len() as u64 };
        Self { id, blocks: vec![first], end: first }
    }

    /// The start of the block with the byte at `offset`, or of the last one. Reads headers as far as necessary.
    fn block(&mut self, window: &mut Window<'_>, offset: u64) -> io::Result<Place> {
        while self.end.offset <= offset
            && let Some((header, next)) =
                self.end.frame(window.bytes(self.end.stored_at, HEADER_BYTES)?, self.id)
        {
            if header.begins_block && self.end.offset > 0 {
                self.blocks.push(self.end);
            }
            self.end = next;
        }
        Ok(self.blocks[self.blocks.partition_point(|block| block.offset <= offset) - 1])
    }
}

/// Reads a file in large pieces.
struct Window<'a> {
    file: &'a dyn VfsFile,
    file_bytes: u64,
    /// An offset in the file, and the bytes from there.
    buffer: &'a mut (u64, Vec<u8>),
}

impl Window<'_> {
    /// The bytes from `at` on. They are at least `length`, unless the file ends before.
    fn bytes(&mut self, at: u64, length: usize) -> io::Result<&[u8]> {
        let (start, bytes) = &mut *self.buffer;
        let left = self.file_bytes.saturating_sub(at);
        if at < *start || at + left.min(length as u64) > *start + bytes.len() as u64 {
            *start = at;
            bytes.resize(left.min(WINDOW_BYTES) as usize, 0);
            if left > 0 {
                self.file.read_at(at, bytes).inspect_err(|_| bytes.clear())?;
            }
        }
        Ok(&bytes[(at - *start) as usize..])
    }
}

/// Has the beginning of one block in memory. So reads in ascending order decompress each frame once.
pub(in crate::log) struct Decoder {
    pub(in crate::log) index: Index,
    buffer: (u64, Vec<u8>),
    block: Block,
}

/// The frames of a block that were decompressed so far.
struct Block {
    stream: raw::Decoder<'static>,
    /// Those frames, and the place after them.
    places: Vec<Place>,
    records: Vec<u8>,
    /// Whether the stream has refused a frame.
    has_failed: bool,
}

impl Decoder {
    pub(in crate::log) fn new(index: Index) -> io::Result<Self> {
        let mut stream = raw::Decoder::new()?;
        stream.set_parameter(DParameter::WindowLogMax(BLOCK_LOG))?;
        let places = vec![index.blocks[0]];
        let block = Block { stream, places, records: Vec::new(), has_failed: false };
        Ok(Self { index, buffer: (0, Vec::new()), block })
    }

    /// Some bytes of records from `offset` on. None at all, if no intact frame has them.
    pub(in crate::log) fn records_at(
        &mut self,
        file: &dyn VfsFile,
        file_bytes: u64,
        offset: u64,
    ) -> io::Result<&[u8]> {
        let (id, block) = (self.index.id, &mut self.block);
        let mut window = Window { file, file_bytes, buffer: &mut self.buffer };
        let start = self.index.block(&mut window, offset)?;
        if start.offset != block.places[0].offset {
            block.restart(start)?;
        }

        while block.end().offset <= offset && block.extend(&mut window, id)? {}
        Ok(block.records.get((offset - start.offset) as usize..).unwrap_or(&[]))
    }

    /// The frame with the byte at `offset`. Behind the intact frames of its block, it is the place after them.
    pub(in crate::log) fn place_of(
        &mut self,
        file: &dyn VfsFile,
        file_bytes: u64,
        offset: u64,
    ) -> io::Result<Place> {
        self.records_at(file, file_bytes, offset)?;
        let places = &self.block.places;
        Ok(places[places.partition_point(|place| place.offset <= offset) - 1])
    }
}

impl Block {
    fn restart(&mut self, start: Place) -> io::Result<()> {
        self.stream.reinit()?;
        self.records.clear();
        (self.places, self.has_failed) = (vec![start], false);
        Ok(())
    }

    fn end(&self) -> Place {
        self.places[self.places.len() - 1]
    }

    /// Adds the next frame. Returns false if that is missing or damaged.
    fn extend(&mut self, window: &mut Window<'_>, id: CkptId) -> io::Result<bool> {
        let place = self.end();
        let found = place.frame(window.bytes(place.stored_at, HEADER_BYTES)?, id);
        let Some((header, next)) = found.filter(|_| !self.has_failed) else { return Ok(false) };

        let frame = window.bytes(place.stored_at, header.stored_bytes())?;
        let packed = frame.get(HEADER_BYTES..header.stored_bytes());
        let Some(packed) = packed.filter(|it| checksum_of(it) == header.packed_checksum) else {
            return Ok(false);
        };

        self.has_failed = !self.decompress(header, packed);
        self.places.extend((!self.has_failed).then_some(next));
        Ok(!self.has_failed)
    }

    fn decompress(&mut self, header: Header, packed: &[u8]) -> bool {
        let (before, length) = (self.records.len(), usize::from(header.record_bytes));
        if before + length > BLOCK_BYTES_MAX {
            return false;
        }

        self.records.resize(before + length, 0);
        let status = self.stream.run_on_buffers(packed, &mut self.records[before..]);
        let is_whole =
            status.is_ok_and(|it| (it.bytes_read, it.bytes_written) == (packed.len(), length));
        if !is_whole {
            self.records.truncate(before);
        }
        is_whole
    }
}

impl fmt::Debug for Decoder {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Decoder").field("end", &self.index.end).finish_non_exhaustive()
    }
}
