//! A pack: the chunks that one checkpoint added, and its manifest, in one file that never changes.
//!
//! ```text
//! "HEDGPAK1"
//! record*    id or manifest hash (32) | length u32 | bytes
//! footer     (id (32) | offset u64 | length u32)*, ascending by id; offsets point at the bytes
//! trailer    chunks u32 | state u8 | epoch u64 | seq u64 | manifest hash (32) | offset u64 |
//!            length u32 | footer offset u64 | BLAKE3 of footer and trailer so far (32) | "HEDGEND1"
//! ```
//! All numbers are little-endian. A pack is written under a temporary name, synced and renamed, and its
//! folder is synced. So a file with a pack's name is complete, unless the disk is faulty. Records contain their
//! own id, so that a pack with a damaged footer can still be read by hand. Bytes are stored uncompressed:
//! they are the ancestor of the next delta, and must be compared fast.
//!
//! The record of a long manifest holds only "HGM", 2 and the ids of its pieces, which are chunks of the store like
//! others: from one state to the next, most pieces are the same, and are not written again.
//!
//! A pack without a manifest (`state` 0) holds chunks that garbage collection rewrote, or that a peer sent to
//! replace damaged ones.

use std::borrow::Cow;
use std::collections::BTreeMap;

use super::StoreError;
use super::disk::{Disk, DiskFile};
use crate::chunk::CHUNK_BYTES_MAX;
use crate::hash::{ChunkId, ManifestHash};
use crate::manifest::{CkptId, MANIFEST_BYTES_MAX, SealedManifest};

const HEAD: &[u8; 8] = b"HEDGPAK1";
const TAIL: &[u8; 8] = b"HEDGEND1";
/// Bytes before each record's content.
pub(super) const RECORD_HEAD_BYTES: u64 = 32 + 4;
/// Where the content of the first record begins.
pub(super) const FIRST_OFFSET: u64 = HEAD.len() as u64 + RECORD_HEAD_BYTES;
/// The magic bytes of a manifest that is stored in pieces. An older release sees an unknown version, and asks for an
/// update.
const PIECES: &[u8; 4] = b"HGM\x02";
/// Manifests from this length on are kept in pieces.
const PIECES_FROM_BYTES: usize = 64 << 10;
const PIECE_BYTES: usize = 16 << 10;
const FOOTER_ENTRY_BYTES: usize = 32 + 8 + 4;
const TRAILER_BYTES: usize = 4 + 1 + 8 + 8 + 32 + 8 + 4 + 8 + 32 + 8;
/// The size of the write buffer: large enough for SD cards, small enough for boards with 1 GB.
const WRITE_BYTES: usize = 256 << 10;

/// A byte range in a pack.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Place {
    pub(super) offset: u64,
    pub(super) len: u32,
}

/// The state whose manifest is in a pack.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct PackState {
    pub(super) ckpt: CkptId,
    pub(super) hash: ManifestHash,
    pub(super) place: Place,
}

/// The footer and trailer of a pack.
#[derive(Debug)]
pub(super) struct Footer {
    pub(super) chunks: Vec<(ChunkId, Place)>,
    pub(super) state: Option<PackState>,
}

/// Writes a pack under a temporary name.
#[derive(Debug)]
pub(crate) struct PackWriter {
    disk: Disk,
    path: String,
    /// Created on the first write, because a capture may find that nothing has changed.
    file: Option<DiskFile>,
    buffer: Vec<u8>,
    written: u64,
    chunks: BTreeMap<ChunkId, Place>,
}

impl PackWriter {
    pub(crate) fn create(disk: &Disk, path: &str) -> Result<Self, StoreError> {
        disk.check()?;
        let (disk, path) = (disk.clone(), path.to_owned());
        Ok(Self {
            disk,
            path,
            file: None,
            buffer: HEAD.to_vec(),
            written: 0,
            chunks: BTreeMap::new(),
        })
    }

    pub(super) fn place(&self, id: &ChunkId) -> Option<Place> {
        self.chunks.get(id).copied()
    }

    /// Length so far, in bytes.
    pub(super) fn len_bytes(&self) -> u64 {
        self.written + self.buffer.len() as u64
    }

    /// Adds a chunk; does nothing if it is there.
    pub(crate) fn put(&mut self, id: ChunkId, bytes: &[u8]) -> Result<(), StoreError> {
        if !self.chunks.contains_key(&id) {
            let place = self.record(&id.0, bytes)?;
            self.chunks.insert(id, place);
        }
        Ok(())
    }

    /// Writes the remaining bytes and syncs them. The caller gives the file its final name.
    pub(super) fn finish(
        mut self,
        state: Option<&SealedManifest>,
    ) -> Result<(Footer, u64), StoreError> {
        let state = match state {
            Some(sealed) => Some(PackState {
                ckpt: sealed.ckpt,
                hash: sealed.hash(),
                place: self.record(&sealed.hash().0, &record_of(sealed))?,
            }),
            None => None,
        };
        let footer = Footer { chunks: self.chunks.iter().map(|(k, v)| (*k, *v)).collect(), state };
        let tail = footer.encode(self.len_bytes());
        self.buffer.extend_from_slice(&tail);
        self.flush()?;
        self.file()?.sync()?;
        Ok((footer, self.written))
    }

    /// The bytes of a chunk of this pack, which is not finished yet.
    pub(super) fn read(&mut self, place: Place) -> Result<Vec<u8>, StoreError> {
        self.flush()?;
        self.file()?.read_at(place.offset, place.len as usize)
    }

    fn record(&mut self, name: &[u8; 32], bytes: &[u8]) -> Result<Place, StoreError> {
        let offset = self.len_bytes() + RECORD_HEAD_BYTES;
        let len = u32::try_from(bytes.len()).unwrap_or(u32::MAX);
        self.buffer.extend_from_slice(name);
        self.buffer.extend_from_slice(&len.to_le_bytes());
        self.buffer.extend_from_slice(bytes);
        if self.buffer.len() >= WRITE_BYTES {
            self.flush()?;
        }
        Ok(Place { offset, len })
    }

    fn flush(&mut self) -> Result<(), StoreError> {
        if !self.buffer.is_empty() {
            let buffer = std::mem::take(&mut self.buffer);
            let written = self.written;
            self.file()?.write_at(written, &buffer)?;
            self.written += buffer.len() as u64;
            self.buffer = buffer;
            self.buffer.clear();
        }
        Ok(())
    }

    fn file(&mut self) -> Result<&mut DiskFile, StoreError> {
        if self.file.is_none() {
            self.file = Some(self.disk.create(&self.path)?);
        }
        self.file.as_mut().ok_or(StoreError::Stopped)
    }
}

/// The pieces of a long manifest; none for a short one.
pub(super) fn pieces(sealed: &SealedManifest) -> impl Iterator<Item = (ChunkId, &[u8])> {
    let bytes = sealed.bytes();
    let long = if bytes.len() >= PIECES_FROM_BYTES { bytes } else { &[] };
    long.chunks(PIECE_BYTES).map(|piece| (ChunkId::of(piece), piece))
}

/// The content of a manifest's record.
fn record_of(sealed: &SealedManifest) -> Cow<'_, [u8]> {
    let ids: Vec<u8> = pieces(sealed).flat_map(|(id, _)| id.0).collect();
    match ids.is_empty() {
        true => Cow::Borrowed(sealed.bytes()),
        false => Cow::Owned([PIECES.as_slice(), &ids].concat()),
    }
}

/// The ids of the pieces, if the manifest with this record has any.
pub(super) fn pieces_in(record: &[u8]) -> Option<Vec<ChunkId>> {
    let (ids, _) = record.strip_prefix(PIECES)?.as_chunks::<32>();
    Some(ids.iter().copied().map(ChunkId).collect())
}

impl Footer {
    fn encode(&self, footer_offset: u64) -> Vec<u8> {
        let mut out = Vec::with_capacity(self.chunks.len() * FOOTER_ENTRY_BYTES + TRAILER_BYTES);
        for (id, place) in &self.chunks {
            out.extend_from_slice(&id.0);
            out.extend_from_slice(&place.offset.to_le_bytes());
            out.extend_from_slice(&place.len.to_le_bytes());
        }
        let none = PackState {
            ckpt: CkptId::default(),
            hash: ManifestHash([0; 32]),
            place: Place { offset: 0, len: 0 },
        };
        let state = self.state.unwrap_or(none);
        let chunks = u32::try_from(self.chunks.len()).unwrap_or(u32::MAX);
        out.extend_from_slice(&chunks.to_le_bytes());
        out.push(u8::from(self.state.is_some()));
        out.extend_from_slice(&state.ckpt.epoch.to_le_bytes());
        out.extend_from_slice(&state.ckpt.seq.to_le_bytes());
        out.extend_from_slice(&state.hash.0);
        out.extend_from_slice(&state.place.offset.to_le_bytes());
        out.extend_from_slice(&state.place.len.to_le_bytes());
        out.extend_from_slice(&footer_offset.to_le_bytes());
        let sum = blake3::hash(&out);
        out.extend_from_slice(sum.as_bytes());
        out.extend_from_slice(TAIL);
        out
    }

    /// Reads the end of a pack; never panics, allocates no more than the file is long.
    pub(super) fn read(file: &DiskFile) -> Result<Self, StoreError> {
        let damaged = |why| StoreError::PackDamaged { place: file.path().to_owned(), why };
        let len = file.len_bytes()?;
        let Some(trailer_at) = len.checked_sub(TRAILER_BYTES as u64) else {
            return Err(damaged("is too short for a pack"));
        };
        let trailer = file.read_at(trailer_at, TRAILER_BYTES)?;
        let mut fields = Fields(&trailer);
        let chunks = u64::from(fields.u32());
        let has_state = fields.array::<1>() == [1];
        let ckpt = CkptId { epoch: fields.u64(), seq: fields.u64() };
        let hash = ManifestHash(fields.array());
        let place = Place { offset: fields.u64(), len: fields.u32() };
        let footer_at = fields.u64();
        let sum: [u8; 32] = fields.array();
        let footer_len = chunks * FOOTER_ENTRY_BYTES as u64;
        if fields.array() != *TAIL || footer_at.checked_add(footer_len) != Some(trailer_at) {
            return Err(damaged("has no trailer"));
        }
        let body =
            usize::try_from(footer_len).map_err(|_| damaged("is too large for this board"))?;
        let mut checked = file.read_at(footer_at, body)?;
        checked.extend_from_slice(&trailer[..TRAILER_BYTES - 32 - TAIL.len()]);
        if *blake3::hash(&checked).as_bytes() != sum {
            return Err(damaged("has a rotten footer"));
        }
        let fits = |place: Place, max: usize| {
            let end = place.offset.checked_add(u64::from(place.len));
            end.is_some_and(|end| end <= footer_at) && place.len as usize <= max
        };
        let mut all = Vec::with_capacity(body / FOOTER_ENTRY_BYTES);
        for entry in checked[..body].as_chunks::<FOOTER_ENTRY_BYTES>().0 {
            let mut fields = Fields(entry);
            let id = ChunkId(fields.array());
            let place = Place { offset: fields.u64(), len: fields.u32() };
            if !fits(place, CHUNK_BYTES_MAX as usize) {
                return Err(damaged("has a footer that points outside"));
            }
            all.push((id, place));
        }
        if has_state && !fits(place, MANIFEST_BYTES_MAX) {
            return Err(damaged("has a footer that points outside"));
        }
        let state = has_state.then_some(PackState { ckpt, hash, place });
        Ok(Self { chunks: all, state })
    }
}

/// Reads fixed-width fields from a slice that is known to be long enough; beyond its end it reads zeros.
struct Fields<'a>(&'a [u8]);

impl Fields<'_> {
    fn array<const N: usize>(&mut self) -> [u8; N] {
        let Some((head, rest)) = self.0.split_first_chunk::<N>() else { return [0; N] };
        self.0 = rest;
        *head
    }

    fn u32(&mut self) -> u32 {
        u32::from_le_bytes(self.array())
    }

    fn u64(&mut self) -> u64 {
        u64::from_le_bytes(self.array())
    }
}
