//! The receiving side of a transfer: resumable and bounded. It confirms a state only when that is durable.
//!
//! Segments arrive in any order. Each segment is checked against its hash in the header *before* it is decoded. Then it
//! is written into one file, at an offset that follows from the header. So progress needs no record: after a crash all
//! segments are hashed again, and those that do not match count as missing. The file is synced only every
//! [`PART_SYNC_BYTES`], so a crash loses at most that much.
//!
//! [`Receiver::finish`] is the only way to a [`Durable`]. It verifies the whole manifest, and rebuilds and
//! verifies every new chunk by its BLAKE3. Then the pack is written, synced and renamed, and its folder is
//! synced. A chunk that the ancestor has too is not read again here (the scrub does that), but it must be in
//! the index.
//!
//! Memory: the header, one segment, and the manifests of both states. There is one transfer per instance: a
//! new header replaces an unfinished one.

use crate::codec;
use crate::hash::{ChunkId, SegmentId};
use crate::manifest::SealedManifest;
use crate::store::{Disk, DiskFile, Draft, Durable, Store, StoreError};
use crate::transfer::pieces::{Novel, PieceReader, novel};
use crate::transfer::{TransferError, TransferHeader, manifest_prefix};

/// How many bytes of segments the sender may have to send again after a crash.
pub const PART_SYNC_BYTES: u64 = crate::store::PART_SYNC_BYTES;

/// An incoming transfer. Dropping it loses nothing: open it again with the same header.
#[derive(Debug)]
pub struct Receiver {
    disk: Disk,
    instance: String,
    header: TransferHeader,
    part: Option<DiskFile>,
    /// For each segment: its offset in the file, and whether it was received.
    slots: Vec<(u64, bool)>,
    unsynced_bytes: u64,
    done: Option<Durable>,
}

/// What [`Receiver::accept`] did with a segment.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Accepted {
    /// Verified and stored.
    New,
    /// The segment was received before.
    Known,
}

impl Receiver {
    /// Begins, or resumes, the transfer with this header.
    ///
    /// It refuses headers that contradict themselves, deltas from a state that is not here
    /// ([`TransferError::AncestorMissing`]), another state under a stored checkpoint's number, and transfers
    /// that exceed the quota. If the state is complete already, no segment is missing, and
    /// [`Receiver::finish`] succeeds at once. The caller must check first whether the sender may send this at
    /// all (its epoch and role).
    pub fn open(
        store: &mut Store,
        instance: &str,
        header: impl Into<Vec<u8>>,
    ) -> Result<Self, TransferError> {
        let header = TransferHeader::open(header)?;
        store.ensure_pack_set(instance)?;
        store.check_conflict(instance, header.ckpt, header.to)?;
        let done = store.durable(instance, header.ckpt).filter(|done| done.hash() == header.to);
        let mut slots = Vec::with_capacity(header.segments.len());
        let mut offset = 0;
        for segment in &header.segments {
            slots.push((offset, done.is_some()));
            offset += u64::from(segment.packed_bytes);
        }
        let mut receiver = Self {
            disk: store.disk().clone(),
            instance: instance.to_owned(),
            header,
            part: None,
            slots,
            unsynced_bytes: 0,
            done,
        };
        if receiver.done.is_none() {
            receiver.open_files(store)?;
        }
        Ok(receiver)
    }

    /// The header of this transfer.
    pub fn header(&self) -> &TransferHeader {
        &self.header
    }

    /// The numbers of the segments that are still to come, ascending.
    pub fn missing(&self) -> impl Iterator<Item = u32> {
        (0u32..).zip(&self.slots).filter(|(_, (_, received))| !received).map(|(index, _)| index)
    }

    /// Stores one segment from a peer. A refused segment changes nothing, and stays in [`Receiver::missing`]. The error
    /// has its number.
    pub fn accept(&mut self, index: u32, bytes: &[u8]) -> Result<Accepted, TransferError> {
        let at = index as usize;
        let (Some(declared), Some(slot)) = (self.header.segments.get(at), self.slots.get_mut(at))
        else {
            let segments = u32::try_from(self.slots.len()).unwrap_or(u32::MAX);
            return Err(TransferError::NoSuchSegment { index, segments });
        };
        if bytes.len() as u64 != u64::from(declared.packed_bytes) {
            let (bytes, declared) = (bytes.len() as u64, declared.packed_bytes);
            return Err(TransferError::SegmentLength { index, bytes, declared });
        }
        let (expected, found) = (declared.id, SegmentId::of(bytes));
        if found != expected {
            return Err(TransferError::CorruptSegment { index, expected, found });
        }
        let Some(part) = self.part.as_mut().filter(|_| !slot.1) else {
            return Ok(Accepted::Known);
        };
        part.write_at(slot.0, bytes)?;
        slot.1 = true;
        self.unsynced_bytes += bytes.len() as u64;
        if self.unsynced_bytes >= PART_SYNC_BYTES {
            part.sync()?;
            self.unsynced_bytes = 0;
        }
        Ok(Accepted::New)
    }

    /// Applies the transfer and makes the state durable. The state may be acknowledged only after this has
    /// returned.
    ///
    /// Fails with [`TransferError::Unfinished`] while segments are missing. After
    /// [`TransferError::CorruptSegment`] (the disk changed a segment), that segment is missing again. After
    /// other errors the transfer is of no use: [`Receiver::abandon`] it.
    pub fn finish(&mut self, store: &mut Store) -> Result<Durable, TransferError> {
        if let Some(done) = &self.done {
            return Ok(done.clone());
        }
        let missing = u32::try_from(self.missing().count()).unwrap_or(u32::MAX);
        if missing > 0 {
            return Err(TransferError::Unfinished { missing });
        }
        let ancestor = self.ancestor(store)?;
        let manifest = self.read_manifest(ancestor.as_ref())?;
        let novel = novel(&manifest, ancestor.as_deref());
        let novel_bytes: u64 = novel.iter().map(|chunk| u64::from(chunk.len)).sum();
        if novel_bytes != self.header.novel_bytes {
            return Err(TransferError::Header { why: "it declares the wrong number of new bytes" });
        }
        let mut draft = Draft::new(store, &self.instance, self.header.reserved_bytes())?;
        self.apply(&novel, &mut draft)?;
        let durable = draft.commit(&manifest)?;
        self.done = Some(durable.clone());
        // The state is durable, whatever happens now. Opening the store removes leftovers.
        _ = self.remove_files(store);
        Ok(durable)
    }

    /// Removes the transfer and the segments that have arrived.
    pub fn abandon(mut self, store: &mut Store) -> Result<(), TransferError> {
        Ok(self.remove_files(store)?)
    }

    fn ancestor(&self, store: &Store) -> Result<Option<SealedManifest>, TransferError> {
        let Some(from) = self.header.from else { return Ok(None) };
        let pack_set = store.find_pack_set(&self.instance);
        let state = pack_set.and_then(|pack_set| pack_set.state_of(from));
        let state = state.ok_or(TransferError::AncestorMissing { from })?;
        match store.manifest(&self.instance, state.ckpt) {
            // An unreadable ancestor counts as missing. The next request then has no ancestor, and gets a full copy.
            Err(error) if error.is_loss() => Err(TransferError::AncestorMissing { from }),
            found => Ok(Some(found?)),
        }
    }

    fn read_manifest(
        &mut self,
        ancestor: Option<&SealedManifest>,
    ) -> Result<SealedManifest, TransferError> {
        let old = ancestor.map_or(&[][..], SealedManifest::bytes);
        let mut bytes = Vec::new();
        for index in 0..self.header.manifest_segments {
            let end = bytes.len() + self.plain_bytes(index);
            let piece = self.unpack(index, manifest_prefix(old, bytes.len(), end))?;
            bytes.extend_from_slice(&piece);
        }
        let manifest = SealedManifest::open(bytes)?;
        let (expected, found) = (self.header.to, manifest.hash());
        if found != expected {
            return Err(TransferError::WrongManifest { expected, found });
        }
        if manifest.ckpt != self.header.ckpt {
            return Err(TransferError::Header { why: "its manifest is of another checkpoint" });
        }
        Ok(manifest)
    }

    fn apply(&mut self, novel: &[Novel], draft: &mut Draft<'_>) -> Result<(), TransferError> {
        let mut rest = novel.iter();
        let segments = u32::try_from(self.slots.len()).unwrap_or(u32::MAX);
        for index in self.header.manifest_segments..segments {
            let content = |why| TransferError::SegmentContent { index, why };
            let plain = self.unpack(index, &[])?;
            let malformed = || content("is malformed");
            let mut pieces = PieceReader::new(&plain).ok_or_else(malformed)?;
            let done = novel.len() - rest.len();
            if usize::try_from(pieces.first) != Ok(done) {
                return Err(content("does not continue the one before"));
            }
            for _ in 0..pieces.count {
                let chunk = rest.next().ok_or_else(|| content("has more chunks than are new"))?;
                let base = chunk.base.map(|base| draft.read_chunk(&base)).transpose()?;
                let bytes =
                    pieces.next(chunk.len as usize, base.as_deref()).ok_or_else(malformed)?;
                if ChunkId::of(&bytes) != chunk.id {
                    return Err(TransferError::ChunkMismatch { index, id: chunk.id });
                }
                draft.put_verified(chunk.id, &bytes)?;
            }
            if !pieces.is_done() {
                return Err(content("has bytes left over"));
            }
        }
        if rest.len() > 0 {
            return Err(TransferError::Header { why: "its segments lack new chunks" });
        }
        Ok(())
    }

    fn plain_bytes(&self, index: u32) -> usize {
        self.header.segments.get(index as usize).map_or(0, |segment| segment.plain_bytes as usize)
    }

    /// Reads a segment back, verifies it again, and decompresses it.
    fn unpack(&mut self, index: u32, prefix: &[u8]) -> Result<Vec<u8>, TransferError> {
        let at = index as usize;
        let (Some(declared), Some(slot), Some(part)) =
            (self.header.segments.get(at), self.slots.get_mut(at), &self.part)
        else {
            return Err(TransferError::SegmentContent { index, why: "is not there" });
        };
        let packed = part.read_at(slot.0, declared.packed_bytes as usize)?;
        let (expected, found) = (declared.id, SegmentId::of(&packed));
        if found != expected {
            slot.1 = false;
            return Err(TransferError::CorruptSegment { index, expected, found });
        }
        codec::unpack(&packed, prefix, declared.plain_bytes as usize)
            .map_err(|_| TransferError::SegmentContent { index, why: "does not decompress" })
    }

    fn open_files(&mut self, store: &mut Store) -> Result<(), TransferError> {
        self.ancestor(store)?;
        let id = self.header.id();
        let pack_set = store.ensure_pack_set(&self.instance)?;
        let (head, part) = (pack_set.head_path(id), pack_set.part_path(id));
        if pack_set.incoming.contains_key(&id) {
            self.part = match self.disk.open_if_there(&part)? {
                Some(file) => Some(file),
                None => Some(self.disk.create(&part)?),
            };
            return Ok(self.find_progress()?);
        }
        store.drop_transfers(&self.instance)?;
        store.check_quota(self.header.reserved_bytes())?;
        // An earlier attempt that failed may have left a file.
        self.disk.remove(&part)?;
        self.disk.remove(&head)?;
        let mut file = self.disk.create(&head)?;
        file.write_at(0, self.header.bytes())?;
        file.sync()?;
        self.part = Some(self.disk.create(&part)?);
        self.disk.sync_folder(&self.instance)?;
        store.add_transfer(&self.instance, id, (&self.header).into());
        Ok(())
    }

    /// Hashes all segments in the file again. A segment that matches counts as received.
    fn find_progress(&mut self) -> Result<(), StoreError> {
        let Some(part) = &self.part else { return Ok(()) };
        let len = part.len_bytes()?;
        for (declared, slot) in self.header.segments.iter().zip(&mut self.slots) {
            if slot.0 + u64::from(declared.packed_bytes) > len {
                continue;
            }
            let bytes = part.read_at(slot.0, declared.packed_bytes as usize)?;
            slot.1 = SegmentId::of(&bytes) == declared.id;
        }
        Ok(())
    }

    fn remove_files(&mut self, store: &mut Store) -> Result<(), StoreError> {
        self.part = None;
        store.drop_transfers(&self.instance)
    }
}
