//! The head of a delta. It depends only on the two states, so every attempt to send them has the same head.

use serde::{Deserialize, Serialize};

use super::DeltaError;
use super::frame::SUM_BYTES;
use super::outline::{OUTLINE_CHUNK_BYTES, OUTLINE_CHUNKS_MAX};
use crate::chunk::CHUNK_BYTES_MAX;
use crate::hash::{ManifestHash, TransferId};
use crate::manifest::{CkptId, MANIFEST_BYTES_MAX};
use crate::wire::{self, Magic, WireError};

/// The longest head, in bytes.
pub const HEAD_BYTES_MAX: usize = 256;
const MAGIC: Magic = *b"HGD\x01";
/// The maximum number of chunk hashes that fit into a manifest.
const CONTENT_CHUNKS_MAX: u32 = (MANIFEST_BYTES_MAX / 32) as u32;

/// Identifies the two states of a delta, and limits the work of its receiver.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Head {
    /// The old state; `None` if the delta is a full copy.
    pub from: Option<ManifestHash>,
    /// The new state.
    pub to: ManifestHash,
    /// The checkpoint of the new state.
    pub ckpt: CkptId,
    /// The length of all chunks that the old state lacks, in bytes.
    pub new_bytes: u64,
    /// The maximum chunk size in both states.
    pub(super) chunk_bytes: u32,
    pub(super) content_chunks: u32,
    pub(super) outline_chunks: u32,
}

impl Head {
    /// Decodes and checks bytes from a peer or a file.
    pub fn open(bytes: &[u8]) -> Result<Self, DeltaError> {
        let body = &bytes[..bytes.len().saturating_sub(SUM_BYTES)];
        let head = match wire::decode::<HEAD_BYTES_MAX, Self>(MAGIC, body) {
            Ok(head) if head.to_bytes() == bytes => head,
            Err(other @ WireError::Format { .. }) => return Err(other.into()),
            _ => return Err(WireError::Malformed { why: "it is damaged".to_owned() }.into()),
        };
        head.check()?;
        Ok(head)
    }

    /// The bytes to send.
    pub fn to_bytes(&self) -> Vec<u8> {
        let body = wire::encode::<HEAD_BYTES_MAX, _>(MAGIC, self).expect("all fields are short");
        [&body, &blake3::hash(&body).as_bytes()[..SUM_BYTES]].concat()
    }

    /// The number of chunks that the frames describe. Progress is counted in chunks.
    pub fn chunks(&self) -> u32 {
        self.content_chunks.saturating_add(self.outline_chunks)
    }

    pub(super) fn check(&self) -> Result<(), WireError> {
        let fits = self.chunk_bytes.is_power_of_two()
            && (OUTLINE_CHUNK_BYTES..=CHUNK_BYTES_MAX).contains(&self.chunk_bytes)
            && self.content_chunks <= CONTENT_CHUNKS_MAX
            && (1..=OUTLINE_CHUNKS_MAX).contains(&self.outline_chunks)
            && self.new_bytes <= u64::from(self.chunks()) * u64::from(self.chunk_bytes);
        let refusal = || WireError::Malformed { why: "a size is beyond its limit".to_owned() };
        fits.then_some(()).ok_or_else(refusal)
    }

    pub(crate) fn id(&self) -> TransferId {
        TransferId::of(&self.to_bytes())
    }

    /// The limit for all frames together. Even content that does not compress stays below it.
    pub(super) fn frames_bytes_max(&self) -> u64 {
        self.new_bytes + self.new_bytes / 4 + u64::from(self.chunks()) * 64 + 1024
    }

    /// The limit for the pack of the new state: new chunks, their entries, and the manifest.
    pub(super) fn pack_bytes_max(&self) -> u64 {
        let outline = u64::from(self.outline_chunks) * u64::from(OUTLINE_CHUNK_BYTES);
        self.new_bytes + outline + u64::from(self.chunks()) * 128 + 1024
    }

    /// A receiver writes at most this many bytes.
    pub(crate) fn reserved_bytes(&self) -> u64 {
        self.frames_bytes_max() + self.pack_bytes_max()
    }
}
