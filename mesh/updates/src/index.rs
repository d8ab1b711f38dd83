//! The list of the chunks of a content, which is the bytes of a release.
//!
//! Chunking is content-defined (FastCDC). So two versions share most chunks, even if the data has moved. Signers and
//! boards must find the same chunks, so the sizes below are a part of the format.

use std::io::{self, Read};

use fastcdc::v2020::StreamCDC;

use crate::Id;

/// The maximum number of chunks of one content: about 4 GiB.
pub(crate) const CHUNKS_MAX: usize = 1 << 16;
const CHUNK_BYTES_MIN: usize = 16 << 10;
const CHUNK_BYTES: usize = 64 << 10;
const CHUNK_BYTES_MAX: usize = 128 << 10;
/// The length (u32, little endian) and the hash.
const ENTRY_BYTES: usize = 36;

/// The chunks of a content, in their order.
#[derive(Clone, Default, Debug)]
pub struct Index {
    pub(crate) chunks: Vec<Chunk>,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Chunk {
    pub(crate) id: Id,
    pub(crate) offset: u64,
    pub(crate) len: u32,
}

impl Index {
    /// Splits a content into chunks.
    ///
    /// # Errors
    /// The content cannot be read, or is too large.
    pub fn of(content: impl Read) -> io::Result<Self> {
        let mut index = Self::default();
        for bytes in split_chunks(content) {
            let bytes = bytes?;
            index.push(Id::of(&bytes), bytes.len() as u32).ok_or_else(|| {
                io::Error::other(format!(
                    "a release has at most {CHUNKS_MAX} chunks, about 4 GiB: split it"
                ))
            })?;
        }
        Ok(index)
    }

    /// The id of the content: the hash of this index.
    pub fn id(&self) -> Id {
        Id::of(&self.encode())
    }

    /// The length of the content.
    pub fn len_bytes(&self) -> u64 {
        self.chunks.last().map_or(0, |last| last.offset + u64::from(last.len))
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        self.chunks.iter().flat_map(|it| it.len.to_le_bytes().into_iter().chain(it.id.0)).collect()
    }

    /// None: these bytes are not the index of that content.
    pub(crate) fn decode(content: Id, bytes: &[u8]) -> Option<Self> {
        if Id::of(bytes) != content {
            return None;
        }
        let mut index = Self::default();
        for entry in bytes.chunks(ENTRY_BYTES) {
            let (len, id) = entry.split_first_chunk()?;
            index.push(Id(id.try_into().ok()?), u32::from_le_bytes(*len))?;
        }
        Some(index)
    }

    fn push(&mut self, id: Id, len: u32) -> Option<()> {
        let fits =
            self.chunks.len() < CHUNKS_MAX && (1..=CHUNK_BYTES_MAX).contains(&(len as usize));
        fits.then(|| self.chunks.push(Chunk { id, offset: self.len_bytes(), len }))
    }
}

pub(crate) fn split_chunks(content: impl Read) -> impl Iterator<Item = io::Result<Vec<u8>>> {
    StreamCDC::new(content, CHUNK_BYTES_MIN, CHUNK_BYTES, CHUNK_BYTES_MAX)
        .map(|chunk| Ok(chunk?.data))
}
