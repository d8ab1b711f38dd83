//! Receives a delta into a store, and resumes it after a disconnect or a crash.
//!
//! Frames are appended to a file, each with a length prefix. The file is also the record of progress: on resume, the
//! frames are checked again, and the delta continues after the last good frame. The final frame stays in memory. So a
//! delta of one frame, which is the usual case, writes and syncs only its pack.

use super::frame::{FRAME_BYTES_MAX, Frame};
use super::{ChunkStore, Decoder, DeltaError, Head};
use crate::hash::ChunkId;
use crate::manifest::SealedManifest;
use crate::store::{Disk, DiskFile, Draft, Durable, PART_SYNC_BYTES, Store, StoreError};

const LENGTH_BYTES: u64 = 4;

/// An incoming delta. To resume it, open it again with the same head.
///
/// An instance has one incoming delta: another head replaces it.
#[derive(Debug)]
pub struct DeltaReceiver {
    disk: Disk,
    instance: String,
    head: Head,
    head_path: String,
    part_path: String,
    part: Option<DiskFile>,
    /// The end of the good frames in the file.
    end: u64,
    last: Option<Vec<u8>>,
    done: u32,
}

impl DeltaReceiver {
    /// Begins or resumes a delta.
    ///
    /// Fails if the old state is missing, if a different state is stored under the same checkpoint id, or if the delta
    /// may exceed the quota. The caller must check that the sender may send this state.
    pub fn open(store: &mut Store, instance: &str, head: Head) -> Result<Self, DeltaError> {
        head.check()?;
        store.check_conflict(instance, head.ckpt, head.to)?;
        let disk = store.disk().clone();
        let pack_set = store.ensure_pack_set(instance)?;
        if let Some(from) = head.from.filter(|from| pack_set.state_of(*from).is_none()) {
            return Err(DeltaError::AncestorMissing { from });
        }
        let mut receiver = Self {
            disk,
            instance: instance.to_owned(),
            head,
            head_path: pack_set.head_path(head.id()),
            part_path: pack_set.part_path(head.id()),
            part: None,
            end: 0,
            last: None,
            done: 0,
        };
        if pack_set.incoming.contains_key(&head.id()) {
            receiver.find_progress()?;
        } else {
            store.drop_transfers(instance)?;
            store.check_quota(head.reserved_bytes())?;
            store.add_transfer(instance, head.id(), (&head).into());
        }
        Ok(receiver)
    }

    /// The number of chunks that have arrived. The sender continues there: [`Encoder::resume_at`](super::Encoder::resume_at).
    pub fn done(&self) -> u32 {
        self.done
    }

    /// Discards the progress, and expects the first frame again.
    pub fn rewind(&mut self) {
        (self.done, self.end, self.last) = (0, 0, None);
    }

    /// True if all frames have arrived.
    pub fn is_complete(&self) -> bool {
        self.done == self.head.chunks()
    }

    /// Stores the next frame. A refused frame changes nothing.
    pub fn accept(&mut self, frame: &[u8]) -> Result<(), DeltaError> {
        let done = self.done + Frame::open(&self.head, self.done, frame)?.chunks;
        let end = self.end + LENGTH_BYTES + frame.len() as u64;
        if end > self.head.frames_bytes_max() {
            return Err(DeltaError::Malformed {
                chunk: self.done,
                why: "is longer than its content",
            });
        }
        if done == self.head.chunks() {
            self.last = Some(frame.to_vec());
        } else {
            let part = match &mut self.part {
                Some(part) => part,
                None => self.part.insert(self.create_files()?),
            };
            part.write_at(self.end, &[&(frame.len() as u32).to_le_bytes(), frame].concat())?;
            if end / PART_SYNC_BYTES > self.end / PART_SYNC_BYTES {
                part.sync()?;
            }
            self.end = end;
        }
        self.done = done;
        Ok(())
    }

    /// Applies the delta, verifies the state, and makes it durable. Acknowledge the state only after this.
    ///
    /// After [`DeltaError::Unfinished`] and [`DeltaError::Damaged`] the delta can be resumed. Other errors remove it.
    pub fn finish(self, store: &mut Store) -> Result<Durable, DeltaError> {
        let applied = self.apply(store);
        if !matches!(applied, Err(DeltaError::Unfinished { .. } | DeltaError::Damaged { .. })) {
            // A leftover file is harmless.
            _ = store.drop_transfers(&self.instance);
        }
        applied
    }

    fn apply(&self, store: &mut Store) -> Result<Durable, DeltaError> {
        let Some(last) = &self.last else {
            return Err(DeltaError::Unfinished { done: self.done, chunks: self.head.chunks() });
        };
        let mut decoder = Decoder::new(self.head, self.old_state(store)?.as_ref())?;
        let mut pack = NewPack(Draft::new(store, &self.instance, self.head.pack_bytes_max())?);
        let mut at = 0;
        while at < self.end {
            let frame = self.stored_frame(at)?;
            decoder.frame(&frame, &mut pack)?;
            at += LENGTH_BYTES + frame.len() as u64;
        }
        decoder.frame(last, &mut pack)?;
        let state = decoder.finish(&mut pack)?;
        Ok(pack.0.commit(&state)?)
    }

    fn old_state(&self, store: &Store) -> Result<Option<SealedManifest>, StoreError> {
        let mut states = store.states(&self.instance).into_iter();
        let old = states.find(|state| Some(state.hash) == self.head.from);
        old.map(|old| store.manifest(&self.instance, old.ckpt)).transpose()
    }

    fn create_files(&self) -> Result<DiskFile, StoreError> {
        // A failed attempt may have left these files.
        self.disk.remove(&self.part_path)?;
        self.disk.remove(&self.head_path)?;
        let mut head = self.disk.create(&self.head_path)?;
        head.write_at(0, &self.head.to_bytes())?;
        head.sync()?;
        let part = self.disk.create(&self.part_path)?;
        self.disk.sync_folder(&self.instance)?;
        Ok(part)
    }

    fn find_progress(&mut self) -> Result<(), StoreError> {
        self.part = self.disk.open_if_there(&self.part_path)?;
        loop {
            let bytes = self.stored_frame(self.end)?;
            let Ok(frame) = Frame::open(&self.head, self.done, &bytes) else { return Ok(()) };
            self.done += frame.chunks;
            self.end += LENGTH_BYTES + bytes.len() as u64;
        }
    }

    /// The frame at an offset of the file. If its length is invalid, the result is empty, and fails the checksum test.
    fn stored_frame(&self, at: u64) -> Result<Vec<u8>, StoreError> {
        let Some(part) = &self.part else { return Ok(Vec::new()) };
        let Some(rest) = part.len_bytes()?.checked_sub(at + LENGTH_BYTES) else {
            return Ok(Vec::new());
        };
        let length = part.read_at(at, LENGTH_BYTES as usize)?;
        let len = length.try_into().map_or(0, u32::from_le_bytes);
        match u64::from(len) <= rest.min(FRAME_BYTES_MAX as u64) {
            true => part.read_at(at + LENGTH_BYTES, len as usize),
            false => Ok(Vec::new()),
        }
    }
}

struct NewPack<'s>(Draft<'s>);

impl ChunkStore for NewPack<'_> {
    fn load(&mut self, id: &ChunkId) -> Result<Vec<u8>, StoreError> {
        self.0.read_chunk(id)
    }

    fn save(&mut self, id: ChunkId, bytes: &[u8]) -> Result<(), StoreError> {
        self.0.put_verified(id, bytes)
    }
}
