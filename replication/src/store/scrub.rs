//! The scrub: reads everything again, slowly, and reports damaged chunks.
//!
//! The scrub runs in steps of limited size, so that the caller can spread it over a day. A damaged chunk leaves the
//! index at once. States that need the chunk are no longer listed as complete, so no board takes over with them.
//! [`Store::repair`] restores these states with bytes from a peer.

use std::collections::{BTreeMap, BTreeSet};

use super::check::{Slice, SliceStart, unless_lost};
use super::{Draft, GcReport, State, Store, StoreError};
use crate::chunk::ChunkSource;
use crate::hash::ChunkId;
use crate::manifest::CkptId;

/// Where the next step of a scrub begins.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ScrubCursor {
    instance: String,
    at: SliceStart,
}

/// A chunk that does not match its hash.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Rotten {
    /// The instance that has the chunk.
    pub instance: String,
    /// The expected hash.
    pub chunk: ChunkId,
    /// In which file, relative to the store.
    pub place: String,
}

/// What a step of a scrub found.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ScrubReport {
    /// Chunks read.
    pub chunks: u64,
    /// Bytes read.
    pub read_bytes: u64,
    /// The corrupt chunks.
    pub rotten: Vec<Rotten>,
    /// States that are not complete any more, because a chunk or the manifest is damaged.
    pub lost: Vec<(String, State)>,
    /// Where to continue; `None` when everything has been read.
    pub next: Option<ScrubCursor>,
}

impl Store {
    /// Reads and verifies chunks from `cursor` on (the default one is the beginning), at least one
    /// and then up to `read_bytes_max`. Chunks that cannot be read at all count as corrupt.
    pub fn scrub(
        &mut self,
        cursor: ScrubCursor,
        read_bytes_max: u64,
    ) -> Result<ScrubReport, StoreError> {
        let mut report = ScrubReport::default();
        let mut from = cursor;
        while let Some((name, pack_set)) = self.pack_sets.range(from.instance.clone()..).next() {
            if report.read_bytes >= read_bytes_max && report.chunks > 0 {
                report.next = Some(from);
                break;
            }
            let instance = name.clone();
            let at = if instance == from.instance { from.at } else { SliceStart::default() };
            let slice =
                self.check_slice(&instance, at, read_bytes_max.saturating_sub(report.read_bytes))?;
            report.chunks += slice.chunks;
            report.read_bytes += slice.read_bytes;
            for &chunk in &slice.damaged {
                let place = pack_set.pack_path(slice.serial);
                report.rotten.push(Rotten { instance: instance.clone(), chunk, place });
            }
            let before = self.states(&instance);
            self.remove_damage(&instance, &slice)?;
            let after = self.states(&instance);
            let lost = before.into_iter().filter(|state| !after.contains(state));
            report.lost.extend(lost.map(|state| (instance.clone(), state)));
            from = match slice.next {
                Some(at) => ScrubCursor { instance, at },
                // The first name that sorts after this one; NUL is in no name.
                None => ScrubCursor { instance: instance + "\0", at: SliceStart::default() },
            };
        }
        Ok(report)
    }

    /// Removes the chunks of a slice that are still damaged from the index. Damaged states are then no longer listed.
    #[doc(hidden)]
    pub fn remove_damage(&mut self, instance: &str, slice: &Slice) -> Result<(), StoreError> {
        if slice.damaged.is_empty() && !slice.has_bad_manifest {
            return Ok(());
        }
        self.remove_unreadable(instance, slice.damaged.iter().copied())
    }

    /// Replaces the pack of a slice with a copy that has a new footer. The index in memory still knows its chunks.
    #[doc(hidden)]
    pub fn rewrite_pack(&mut self, instance: &str, slice: &Slice) -> Result<(), StoreError> {
        let Some(pack_set) = self.pack_sets.get(instance) else { return Ok(()) };
        let Some(pack) = pack_set.packs.get(&slice.serial) else { return Ok(()) };
        let state = pack.complete.then(|| pack_set.read_manifest(&self.disk, slice.serial));
        let state = state.transpose()?;
        let (ids, _) = pack_set.search(slice.serial, &(0..u64::MAX));
        let mut draft = Draft::new(self, instance, 0)?;
        for id in ids {
            let bytes = draft.read_chunk(&id)?;
            draft.put_again(id, &bytes)?;
        }
        draft.write(state.as_ref())?;
        drop(draft);
        self.remove_packs(instance, &BTreeSet::from([slice.serial]), &mut GcReport::default())
    }

    /// Checks a state again after a read error, and removes its damaged chunks from the index. So the next capture
    /// writes these chunks again. The newer copy then takes priority, also after the store is reopened.
    ///
    /// Returns the lost states, including `ckpt` if it is not complete. The result is empty if the state is readable.
    pub fn condemn(&mut self, instance: &str, ckpt: CkptId) -> Result<Vec<CkptId>, StoreError> {
        let before = self.states(instance);
        let mut ids: BTreeSet<ChunkId> = match self.manifest(instance, ckpt) {
            Ok(state) => state.chunks().map(|(id, _)| id).collect(),
            Err(error) if error.is_loss() => BTreeSet::new(),
            Err(other) => return Err(other),
        };
        if let Some(pack_set) = self.pack_sets.get(instance)
            && let Some((_, serial)) =
                pack_set.states().iter().find(|(state, _)| state.ckpt == ckpt)
        {
            match pack_set.manifest_pieces(&self.disk, *serial) {
                Ok(pieces) => ids.extend(pieces),
                Err(error) if error.is_loss() => {}
                Err(other) => return Err(other),
            }
        }
        self.remove_unreadable(instance, ids)?;
        let after = self.states(instance);
        let lost = before.iter().filter(|state| !after.contains(state)).map(|state| state.ckpt);
        let was_listed = before.iter().any(|state| state.ckpt == ckpt);
        Ok(lost.chain((!was_listed).then_some(ckpt)).collect())
    }

    /// Reads and verifies every chunk of one state: before a planned move, or to check that a standby could
    /// start from its copy. Fails at the first damaged or missing chunk.
    pub fn verify(&self, instance: &str, ckpt: CkptId) -> Result<(), StoreError> {
        let state = self.manifest(instance, ckpt)?;
        let chunks = self.chunks(instance);
        let ids: BTreeSet<ChunkId> = state.chunks().map(|(id, _)| id).collect();
        ids.iter().try_for_each(|id| chunks.read_chunk(id).map(drop))
    }

    /// Durably stores a peer's copies of damaged or missing chunks. If any bytes do not match their hash, this fails
    /// with [`StoreError::ChunkRotten`], and writes nothing.
    pub fn repair(
        &mut self,
        instance: &str,
        chunks: &[(ChunkId, Vec<u8>)],
    ) -> Result<(), StoreError> {
        if let Some((id, _)) = chunks.iter().find(|(id, bytes)| ChunkId::of(bytes) != *id) {
            return Err(StoreError::ChunkRotten { id: *id, place: "the peer's answer".to_owned() });
        }
        let mut draft = Draft::new(self, instance, 0)?;
        for (id, bytes) in chunks {
            draft.put_again(*id, bytes)?;
        }
        draft.commit_chunks()?;
        match self.pack_sets.get_mut(instance) {
            Some(pack_set) => pack_set.find_complete(&self.disk),
            None => Ok(()),
        }
    }

    fn remove_unreadable(
        &mut self,
        instance: &str,
        ids: impl IntoIterator<Item = ChunkId>,
    ) -> Result<(), StoreError> {
        let Some(pack_set) = self.pack_sets.get_mut(instance) else { return Ok(()) };
        let mut open = BTreeMap::new();
        for id in ids {
            if unless_lost(pack_set.read_chunk(&self.disk, &mut open, &id))?.is_none() {
                pack_set.index.remove(&id);
            }
        }
        pack_set.find_complete(&self.disk)
    }
}
