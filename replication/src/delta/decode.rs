//! Applies a delta, one frame at a time. Frames come from peers, so every number is checked.

use super::frame::{Column, Frame, PREFIX_BYTES_MAX};
use super::outline::{self, OUTLINE_CHUNK_BYTES};
use super::sequence::Sequence;
use super::steps::{Chunks, Step, StepReader};
use super::{DeltaError, Head};
use crate::chunk::{ChunkSink, ChunkSource};
use crate::hash::{ChunkId, ManifestHash};
use crate::manifest::SealedManifest;
use crate::store::StoreError;

/// Provides the chunks of the old state, and stores the chunks of the new state.
pub trait ChunkStore {
    /// A verified chunk of the old state, or a chunk that was saved.
    fn load(&mut self, id: &ChunkId) -> Result<Vec<u8>, StoreError>;

    /// Stores `bytes`, whose hash is `id`.
    fn save(&mut self, id: ChunkId, bytes: &[u8]) -> Result<(), StoreError>;
}

impl<T: ChunkSource + ChunkSink> ChunkStore for T {
    fn load(&mut self, id: &ChunkId) -> Result<Vec<u8>, StoreError> {
        self.read_chunk(id)
    }

    fn save(&mut self, id: ChunkId, bytes: &[u8]) -> Result<(), StoreError> {
        self.put(id, bytes)
    }
}

/// Builds the new state from the frames of a delta. It builds at most [`Head::new_bytes`] of new chunks.
pub struct Decoder {
    head: Head,
    sequence: Sequence,
    /// The number of the new state's first chunk.
    first: usize,
    new_bytes: u64,
}

impl Decoder {
    /// Fails with [`DeltaError::AncestorMissing`] if the delta does not start from `old`.
    pub fn new(head: Head, old: Option<&SealedManifest>) -> Result<Self, DeltaError> {
        head.check()?;
        let mut sequence = Sequence::new(head.chunk_bytes);
        if let Some(from) = head.from {
            let old = old.filter(|old| old.hash() == from && old.chunk_bytes <= head.chunk_bytes);
            sequence.push_state(old.ok_or(DeltaError::AncestorMissing { from })?);
        }
        Ok(Self { head, first: sequence.chunks.len(), sequence, new_bytes: 0 })
    }

    /// Applies the next frame. After [`DeltaError::Damaged`], the frame can be retried. Other errors are final.
    pub fn frame(&mut self, bytes: &[u8], chunks: &mut dyn ChunkStore) -> Result<(), DeltaError> {
        let frame = Frame::open(&self.head, self.done(), bytes)?;
        let mut columns = frame.unpack().ok_or_else(|| self.defect("does not decompress"))?;
        let prefix = self.prefix(StepReader::new(&columns), chunks)?;
        columns[Column::Literals as usize] =
            frame.literals(&prefix).ok_or_else(|| self.defect("does not decompress"))?;
        let (mut steps, end) = (StepReader::new(&columns), self.done() + frame.chunks);
        while self.done() < end {
            match steps.chunks(end - self.done(), self.head.chunk_bytes) {
                Some(Chunks::Kept { count, shift }) => self.keep(count, shift, chunks)?,
                Some(Chunks::New { len }) => self.build(len, &mut steps, chunks)?,
                None => return Err(self.defect("has a wrong list of chunks")),
            }
        }
        if steps.is_done() { Ok(()) } else { Err(self.defect("has bytes left over")) }
    }

    /// Returns the new state if it matches the hash in the head.
    pub fn finish(self, chunks: &mut dyn ChunkStore) -> Result<SealedManifest, DeltaError> {
        if self.done() < self.head.chunks() {
            return Err(DeltaError::Unfinished { done: self.done(), chunks: self.head.chunks() });
        }
        let wrong = || DeltaError::WrongResult { expected: self.head.to };
        let content = &self.sequence.chunks[self.first..][..self.head.content_chunks as usize];
        let mut outline = Vec::new();
        for number in self.first + content.len()..self.sequence.chunks.len() {
            outline.extend(self.sequence.uncached(number, &mut |id| chunks.load(id))?);
        }
        let bytes = outline::to_manifest(&outline, content.iter().map(|(id, _)| *id))
            .filter(|bytes| ManifestHash::of(bytes) == self.head.to)
            .ok_or_else(wrong)?;
        let state = SealedManifest::open(bytes)?;
        // A forged outline could contain chunk hashes for which no content has arrived.
        let is_complete = state.chunks().eq(content.iter().copied());
        if is_complete && state.ckpt == self.head.ckpt { Ok(state) } else { Err(wrong()) }
    }

    fn prefix(
        &mut self,
        mut steps: StepReader<'_>,
        chunks: &mut dyn ChunkStore,
    ) -> Result<Vec<u8>, DeltaError> {
        let numbers = steps
            .prefix(PREFIX_BYTES_MAX / self.head.chunk_bytes as usize)
            .filter(|numbers| numbers.iter().all(|number| *number < self.sequence.chunks.len()))
            .ok_or_else(|| self.defect("names a wrong prefix"))?;
        let mut prefix = Vec::new();
        for number in numbers {
            prefix.extend_from_slice(self.sequence.content(number, &mut |id| chunks.load(id))?);
        }
        Ok(prefix)
    }

    fn keep(
        &mut self,
        count: u32,
        shift: i64,
        chunks: &mut dyn ChunkStore,
    ) -> Result<(), DeltaError> {
        for _ in 0..count {
            let (number, offset) =
                self.sequence.locate(self.sequence.start(self.sequence.chunks.len()) + shift);
            let Some(&(id, len)) = self.sequence.chunks.get(number).filter(|_| offset == 0) else {
                return Err(self.defect("keeps a chunk that is not there"));
            };
            // A chunk of a file may equal a chunk of the old outline. No store has that chunk, so save it.
            if self.is_content()
                && let Some(bytes) = self.sequence.outlines.remove(&id)
            {
                chunks.save(id, &bytes)?;
            }
            self.push(id, len)?;
        }
        Ok(())
    }

    fn build(
        &mut self,
        len: usize,
        steps: &mut StepReader<'_>,
        chunks: &mut dyn ChunkStore,
    ) -> Result<(), DeltaError> {
        self.new_bytes += len as u64;
        if self.new_bytes > self.head.new_bytes {
            return Err(self.defect("has more new bytes than it declares"));
        }
        let mut chunk = Vec::with_capacity(len);
        while chunk.len() < len {
            let at = chunk.len();
            match steps.step(len - at).ok_or_else(|| self.defect("has a wrong step"))? {
                Step::Literal(bytes) => chunk.extend_from_slice(bytes),
                Step::Copy { shift, len } => self.copy(&mut chunk, at + len, shift, chunks)?,
                Step::Difference { shift, bytes } => {
                    self.copy(&mut chunk, at + bytes.len(), shift, chunks)?;
                    let pairs = chunk[at..].iter_mut().zip(bytes);
                    pairs.for_each(|(byte, difference)| *byte = byte.wrapping_add(*difference));
                }
            }
        }
        let id = ChunkId::of(&chunk);
        match self.is_content() {
            true => chunks.save(id, &chunk)?,
            false => drop(self.sequence.outlines.insert(id, chunk)),
        }
        self.push(id, len as u32)
    }

    /// Appends bytes of the sequence to `chunk` until it has the length `end`.
    fn copy(
        &mut self,
        chunk: &mut Vec<u8>,
        end: usize,
        shift: i64,
        chunks: &mut dyn ChunkStore,
    ) -> Result<(), DeltaError> {
        let known = self.sequence.chunks.len();
        while chunk.len() < end {
            let (number, offset) =
                self.sequence.locate(self.sequence.start(known) + chunk.len() as i64 + shift);
            let source = match number < known {
                true => self.sequence.content(number, &mut |id| chunks.load(id))?,
                false => &[],
            };
            if offset >= source.len() {
                return Err(self.defect("copies bytes that are not there"));
            }
            chunk.extend_from_slice(&source[offset..source.len().min(offset + end - chunk.len())]);
        }
        Ok(())
    }

    fn push(&mut self, id: ChunkId, len: u32) -> Result<(), DeltaError> {
        if !self.is_content() && len > OUTLINE_CHUNK_BYTES {
            return Err(self.defect("has a list of files that is too long"));
        }
        self.sequence.chunks.push((id, len));
        Ok(())
    }

    fn done(&self) -> u32 {
        (self.sequence.chunks.len() - self.first) as u32
    }

    /// Whether the next chunk belongs to a file, and not to the outline.
    fn is_content(&self) -> bool {
        self.done() < self.head.content_chunks
    }

    fn defect(&self, why: &'static str) -> DeltaError {
        DeltaError::Malformed { chunk: self.done(), why }
    }
}
