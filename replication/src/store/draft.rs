//! Writes a new state: first its chunks, then its manifest. The commit makes both durable atomically.

use std::collections::BTreeMap;

use super::disk::DiskFile;
use super::pack::{self, PackWriter};
use super::{Durable, State, Store, StoreError};
use crate::chunk::{CHUNK_BYTES_MAX, ChunkSink};
use crate::hash::ChunkId;
use crate::manifest::SealedManifest;

/// A state that is being written. Dropping it without [`Draft::commit`] removes it.
///
/// It is a [`ChunkSink`], so a capture writes directly into it. Chunks that the instance already has are not
/// written again.
#[derive(Debug)]
pub struct Draft<'s> {
    store: &'s mut Store,
    instance: String,
    serial: u64,
    writer: Option<PackWriter>,
    /// What the quota already counts for this state.
    reserved_bytes: u64,
    open: BTreeMap<u64, DiskFile>,
}

impl<'s> Draft<'s> {
    pub(crate) fn new(
        store: &'s mut Store,
        instance: &str,
        reserved_bytes: u64,
    ) -> Result<Self, StoreError> {
        let pack_set = store.ensure_pack_set(instance)?;
        let serial = pack_set.take_serial();
        let path = pack_set.tmp_path(serial);
        let writer = Some(PackWriter::create(&store.disk, &path)?);
        let instance = instance.to_owned();
        Ok(Self { store, instance, serial, writer, reserved_bytes, open: BTreeMap::new() })
    }

    /// Makes the state durable. It checks that every chunk is here, writes, syncs and renames the pack, syncs
    /// the folder, and only then returns.
    ///
    /// Committing a state that is already complete under the same checkpoint does nothing and
    /// succeeds. Fails with [`StoreError::StateConflict`] if that checkpoint is another state.
    pub fn commit(mut self, state: &SealedManifest) -> Result<Durable, StoreError> {
        let instance = self.instance.clone();
        let offered = State { ckpt: state.ckpt, hash: state.hash() };
        let Some(pack_set) = self.store.pack_sets.get(&instance) else {
            return Err(super::unknown(&instance, state.ckpt));
        };
        self.store.check_conflict(&instance, offered.ckpt, offered.hash)?;
        if pack_set.states().contains_key(&offered) {
            return Ok(Durable { instance, state: offered });
        }
        let pending = |id: &ChunkId| self.writer.as_ref()?.place(id);
        if let Some((first, missing)) = pack_set.missing(state, pending) {
            return Err(StoreError::Incomplete { ckpt: state.ckpt, first, missing });
        }
        // A stored piece of the manifest may be corrupt. Write it again, or no later state with this piece could be
        // read.
        let new =
            pack::pieces(state).filter(|(id, _)| self.read_chunk(id).is_err()).collect::<Vec<_>>();
        self.reserve(state.bytes().len() as u64)?;
        for (id, piece) in new {
            self.put_again(id, piece)?;
        }
        self.write(Some(state))?;
        Ok(Durable { instance, state: offered })
    }

    /// Makes the chunks durable without a state, for garbage collection and repair.
    pub(super) fn commit_chunks(mut self) -> Result<(), StoreError> {
        self.write(None)
    }

    /// Stores a verified chunk. If the store has the chunk already, it is written again only if that copy is damaged.
    pub(crate) fn put_verified(&mut self, id: ChunkId, bytes: &[u8]) -> Result<(), StoreError> {
        if !self.holds(&id) {
            return self.put(id, bytes);
        }
        match self.read_chunk(&id) {
            Ok(_) => Ok(()),
            Err(StoreError::ChunkRotten { .. } | StoreError::Io { .. }) => {
                self.put_again(id, bytes)
            }
            Err(other) => Err(other),
        }
    }

    /// Like [`ChunkSink::put`], although the chunk may be in the store already: a repair.
    pub(crate) fn put_again(&mut self, id: ChunkId, bytes: &[u8]) -> Result<(), StoreError> {
        match &mut self.writer {
            Some(writer) => writer.put(id, bytes),
            None => Err(StoreError::Stopped),
        }
    }

    /// A chunk of the instance, or of this draft.
    pub(crate) fn read_chunk(&mut self, id: &ChunkId) -> Result<Vec<u8>, StoreError> {
        let pending = self.writer.as_mut().and_then(|writer| Some((writer.place(id)?, writer)));
        if let Some((place, writer)) = pending {
            return writer.read(place);
        }
        let pack_set = self.store.pack_sets.get(&self.instance);
        let pack_set = pack_set.ok_or(StoreError::ChunkMissing { id: *id })?;
        pack_set.read_chunk(&self.store.disk, &mut self.open, id)
    }

    pub(super) fn write(&mut self, state: Option<&SealedManifest>) -> Result<(), StoreError> {
        let Some(writer) = self.writer.take() else { return Err(StoreError::Stopped) };
        let Some(pack_set) = self.store.pack_sets.get_mut(&self.instance) else {
            return Err(StoreError::Stopped);
        };
        let disk = &self.store.disk;
        let tmp = pack_set.tmp_path(self.serial);
        let written = writer.finish(state).and_then(|written| {
            disk.rename(&tmp, &pack_set.pack_path(self.serial))?;
            disk.sync_folder(pack_set.folder())?;
            Ok(written)
        });
        match written {
            Ok((footer, len_bytes)) => pack_set.add(self.serial, len_bytes, footer),
            Err(error) => {
                // Best effort: `Store::open` also removes temporary files.
                _ = disk.remove(&tmp);
                return Err(error);
            }
        }
        Ok(())
    }

    fn reserve(&self, more_bytes: u64) -> Result<(), StoreError> {
        let written = self.writer.as_ref().map_or(0, PackWriter::len_bytes);
        self.store.check_quota((written + more_bytes).saturating_sub(self.reserved_bytes))
    }
}

impl ChunkSink for Draft<'_> {
    fn holds(&self, id: &ChunkId) -> bool {
        let pack_set = self.store.pack_sets.get(&self.instance);
        pack_set.is_some_and(|pack_set| pack_set.index.contains_key(id))
            || self.writer.as_ref().is_some_and(|writer| writer.place(id).is_some())
    }

    fn put(&mut self, id: ChunkId, bytes: &[u8]) -> Result<(), StoreError> {
        debug_assert!(
            bytes.len() <= CHUNK_BYTES_MAX as usize,
            "chunks are bounded by the manifest"
        );
        if self.holds(&id) {
            return Ok(());
        }
        self.reserve(bytes.len() as u64)?;
        self.put_again(id, bytes)
    }
}

impl Drop for Draft<'_> {
    fn drop(&mut self) {
        if self.writer.take().is_some()
            && let Some(pack_set) = self.store.pack_sets.get(&self.instance)
        {
            // Best effort: `Store::open` also removes temporary files.
            _ = self.store.disk.remove(&pack_set.tmp_path(self.serial));
        }
    }
}
