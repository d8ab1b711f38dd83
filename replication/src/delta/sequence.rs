//! The sequence: all chunks of the old state, then all chunks of the new state, with a cache of their content.
//!
//! Byte `b` of chunk `n` has the *position* `n * chunk_bytes + b`. Positions after the end of a short chunk are unused.

use std::collections::BTreeMap;

use super::outline::{OUTLINE_CHUNK_BYTES, outline_of};
use crate::hash::ChunkId;
use crate::manifest::SealedManifest;
use crate::store::StoreError;

const CACHE_BYTES: usize = 8 << 20;

/// Reads a chunk that is not in the cache.
pub(super) type Read<'a> = dyn FnMut(&ChunkId) -> Result<Vec<u8>, StoreError> + 'a;

pub(super) struct Sequence {
    /// The hash and the length of each chunk.
    pub(super) chunks: Vec<(ChunkId, u32)>,
    /// The chunks of outlines. No store has them.
    pub(super) outlines: BTreeMap<ChunkId, Vec<u8>>,
    chunk_bits: u32,
    /// A direct-mapped cache, indexed by the low bits of a chunk's number.
    cache: Vec<(usize, Vec<u8>)>,
}

impl Sequence {
    pub(super) fn new(chunk_bytes: u32) -> Self {
        Self {
            chunks: Vec::new(),
            outlines: BTreeMap::new(),
            chunk_bits: chunk_bytes.ilog2(),
            cache: vec![(usize::MAX, Vec::new()); CACHE_BYTES / chunk_bytes as usize],
        }
    }

    /// Appends the content and the outline of a state. Returns the number of the outline's first chunk.
    pub(super) fn push_state(&mut self, state: &SealedManifest) -> usize {
        self.chunks.extend(state.chunks());
        let first = self.chunks.len();
        for bytes in outline_of(state).chunks(OUTLINE_CHUNK_BYTES as usize) {
            let id = ChunkId::of(bytes);
            self.chunks.push((id, bytes.len() as u32));
            self.outlines.insert(id, bytes.to_vec());
        }
        first
    }

    /// The position of the first byte of a chunk.
    pub(super) fn start(&self, number: usize) -> i64 {
        (number as i64) << self.chunk_bits
    }

    /// The number of the chunk at a position, and the offset in this chunk. A negative position gives an invalid
    /// number.
    pub(super) fn locate(&self, position: i64) -> (usize, usize) {
        let number = usize::try_from(position >> self.chunk_bits).unwrap_or(usize::MAX);
        (number, (position & (self.start(1) - 1)) as usize)
    }

    /// The content of a chunk of the sequence.
    #[inline]
    pub(super) fn content(
        &mut self,
        number: usize,
        read: &mut Read<'_>,
    ) -> Result<&[u8], StoreError> {
        let entry = number & (self.cache.len() - 1);
        if self.cache[entry].0 != number {
            self.cache[entry] = (number, self.uncached(number, read)?);
        }
        Ok(&self.cache[entry].1)
    }

    /// Like [`Sequence::content`], for a chunk that is needed once.
    pub(super) fn uncached(
        &self,
        number: usize,
        read: &mut Read<'_>,
    ) -> Result<Vec<u8>, StoreError> {
        let (id, _) = &self.chunks[number];
        self.outlines.get(id).map_or_else(|| read(id), |bytes| Ok(bytes.clone()))
    }
}
