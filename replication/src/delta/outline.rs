//! The outline of a state: the bytes of its manifest without the chunk hashes.
//!
//! A hash is 32 bytes that do not compress, and the receiver can compute it. The hashes are cut out of the encoded
//! bytes, because a manifest that is encoded again may get another hash.
//!
//! ```text
//! outline = (length | this many bytes of the manifest | number of hashes that follow them)*
//! ```

use crate::chunk::CHUNK_BYTES;
use crate::codec::{Reader, put_varint};
use crate::hash::ChunkId;
use crate::manifest::{MANIFEST_BYTES_MAX, SealedManifest};

pub(super) const OUTLINE_CHUNK_BYTES: u32 = CHUNK_BYTES;
/// An outline is at most five bytes longer than its manifest.
pub(super) const OUTLINE_CHUNKS_MAX: u32 = MANIFEST_BYTES_MAX as u32 / OUTLINE_CHUNK_BYTES + 1;

pub(super) fn outline_of(state: &SealedManifest) -> Vec<u8> {
    let mut hashes = state.chunks().map(|(id, _)| id.0).peekable();
    let (mut rest, mut outline) = (state.bytes(), Vec::new());
    while !rest.is_empty() {
        let next = hashes.peek().and_then(|hash| rest.windows(32).position(|bytes| bytes == hash));
        let (text, after) = rest.split_at(next.unwrap_or(rest.len()));
        let mut count = 0;
        rest = after;
        while let Some(hash) = hashes.next_if(|hash| rest.starts_with(hash)) {
            rest = &rest[hash.len()..];
            count += 1;
        }
        put_varint(&mut outline, text.len() as u32);
        outline.extend_from_slice(text);
        put_varint(&mut outline, count);
    }
    outline
}

/// Rebuilds the bytes of the manifest. `None` if the outline is malformed, or expects another number of hashes.
pub(super) fn to_manifest(
    outline: &[u8],
    mut hashes: impl Iterator<Item = ChunkId>,
) -> Option<Vec<u8>> {
    let (mut reader, mut manifest) = (Reader(outline), Vec::new());
    while !reader.is_empty() {
        let len = reader.varint()?;
        manifest.extend_from_slice(reader.bytes(len as usize)?);
        for _ in 0..reader.varint()? {
            manifest.extend_from_slice(&hashes.next()?.0);
        }
    }
    hashes.next().is_none().then_some(manifest)
}
