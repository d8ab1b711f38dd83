//! Chunks: page-aligned pieces of content of a fixed size, identified by their BLAKE3 hash.
//!
//! Chunk *i* of a file starts at byte `i * chunk_bytes`. Between *successive* states, fixed boundaries cost 3 to 40
//! times fewer bytes than content-defined ones, because an unchanged page keeps both its offset and its hash. A chunk
//! of zeros is never stored: it is a hole. A memory image is a file whose offsets are the *addresses*. So an inserted
//! page moves nothing, and unmapped space is a hole that costs only a few bytes.
//!
//! A capture puts content into a [`ChunkSink`]. A delta, a receiver or a restore reads it from a
//! [`ChunkSource`]. The store implements both, and [`MemChunks`] does so in memory. Content-defined chunks
//! for the *first* sync are possible later. They would need no change here, only another `chunk_bytes` rule
//! in the manifest.

use std::collections::BTreeMap;

pub use crate::hash::ChunkId;
use crate::store::StoreError;

/// The chunk size on machines whose pages are not larger. Every manifest records its chunk size.
///
/// From 16 KiB on, BLAKE3 reaches 7–9 GB/s (2.7 GB/s on 4 KiB). A manifest then has 2 ‰ of the size of its state.
pub const CHUNK_BYTES: u32 = 16 << 10;
/// Smallest chunk a manifest may declare.
pub const CHUNK_BYTES_MIN: u32 = 4 << 10;
/// Largest chunk a manifest may declare, so that one always fits into a segment uncompressed.
pub const CHUNK_BYTES_MAX: u32 = 64 << 10;

/// The chunk size for a machine: [`CHUNK_BYTES`], or its page size where that is larger.
pub fn chunk_bytes_for(page_bytes: u32) -> u32 {
    CHUNK_BYTES.max(page_bytes)
}

/// The destination of content while a state is captured.
pub trait ChunkSink {
    /// True if the chunk is stored already. This must be cheap, because it is called for every chunk of a state.
    fn holds(&self, id: &ChunkId) -> bool;

    /// Keeps `bytes` under `id`. The caller guarantees that `id` is their BLAKE3.
    fn put(&mut self, id: ChunkId, bytes: &[u8]) -> Result<(), StoreError>;
}

/// A source of content. It may be on disk, so the acknowledged state need not be in memory.
pub trait ChunkSource {
    /// The bytes of a chunk, verified by their BLAKE3.
    ///
    /// Fails with [`StoreError::ChunkMissing`] or [`StoreError::ChunkRotten`].
    fn read_chunk(&self, id: &ChunkId) -> Result<Vec<u8>, StoreError>;
}

/// Chunks in memory: for workloads inside this process and for tests.
#[derive(Clone, Default, Debug)]
pub struct MemChunks(BTreeMap<ChunkId, Vec<u8>>);

impl ChunkSink for MemChunks {
    fn holds(&self, id: &ChunkId) -> bool {
        self.0.contains_key(id)
    }

    fn put(&mut self, id: ChunkId, bytes: &[u8]) -> Result<(), StoreError> {
        self.0.insert(id, bytes.to_vec());
        Ok(())
    }
}

impl ChunkSource for MemChunks {
    fn read_chunk(&self, id: &ChunkId) -> Result<Vec<u8>, StoreError> {
        match self.0.get(id) {
            Some(bytes) if ChunkId::of(bytes) == *id => Ok(bytes.clone()),
            Some(_) => Err(StoreError::ChunkRotten { id: *id, place: "memory".to_owned() }),
            None => Err(StoreError::ChunkMissing { id: *id }),
        }
    }
}

/// True if every byte is zero. Compares machine words, so that holes are found at the speed of memory.
pub(crate) fn is_zero(bytes: &[u8]) -> bool {
    let (words, rest) = bytes.as_chunks::<16>();
    words.iter().all(|word| u128::from_ne_bytes(*word) == 0) && rest.iter().all(|&byte| byte == 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn zeros_are_found_at_any_length() {
        for length in 0..70 {
            let mut bytes = vec![0; length];
            assert!(is_zero(&bytes));
            for index in 0..length {
                bytes[index] = 1;
                assert!(!is_zero(&bytes), "{length} bytes, byte {index} set");
                bytes[index] = 0;
            }
        }
    }

    #[test]
    fn memory_chunks_are_verified_too() {
        let mut chunks = MemChunks::default();
        let id = ChunkId::of(b"other bytes");
        chunks.put(id, b"bytes").unwrap();
        assert!(matches!(chunks.read_chunk(&id), Err(StoreError::ChunkRotten { .. })));
    }
}
