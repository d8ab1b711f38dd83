//! The scrub: reads everything again, slowly, and reports damaged chunks.
//!
//! The scrub runs in steps of limited size, so that the caller can spread it over a day. A damaged chunk leaves the
//! index at once. States that need the chunk are no longer listed as complete, so no board takes over with them.
//! [`Store::repair`] restores these states with bytes from a peer.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use super::{Draft, State, Store, StoreError};
use crate::chunk::ChunkSource;
use crate::hash::ChunkId;
use crate::manifest::CkptId;

/// Where the next step of a scrub begins.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ScrubCursor {
    instance: String,
    after: Option<ChunkId>,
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
        let mut before: BTreeMap<String, BTreeMap<State, u64>> = BTreeMap::new();
        let mut from = Some(cursor);
        while let Some(at) = from {
            let pack_sets = self.pack_sets.range(at.instance.clone()..).take(1);
            before.extend(pack_sets.map(|(name, pack_set)| (name.clone(), pack_set.states())));
            if report.read_bytes >= read_bytes_max && report.chunks > 0 {
                report.next = Some(at);
                break;
            }
            from = self.scrub_instance(at, read_bytes_max, &mut report);
        }
        for (instance, states) in before {
            let Some(pack_set) = self.pack_sets.get_mut(&instance) else { continue };
            pack_set.find_complete(&self.disk)?;
            let after = pack_set.states();
            let lost = states.into_keys().filter(|state| !after.contains_key(state));
            report.lost.extend(lost.map(|state| (instance.clone(), state)));
        }
        Ok(report)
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
        if let Some(pack_set) = self.pack_sets.get_mut(instance) {
            let mut open = BTreeMap::new();
            for id in ids {
                match pack_set.read_chunk(&self.disk, &mut open, &id) {
                    Ok(_) => {}
                    Err(error) if error.is_loss() => drop(pack_set.index.remove(&id)),
                    Err(other) => return Err(other),
                }
            }
            pack_set.find_complete(&self.disk)?;
        }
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

    /// Scrubs one instance from `at` on. Returns where to continue; `None` at the very end.
    fn scrub_instance(
        &mut self,
        at: ScrubCursor,
        read_bytes_max: u64,
        report: &mut ScrubReport,
    ) -> Option<ScrubCursor> {
        let (name, _) = self.pack_sets.range(at.instance.clone()..).next()?;
        let name = name.clone();
        let pack_set = self.pack_sets.get_mut(&name)?;
        let after = at.after.filter(|_| name == at.instance);
        let ids: Vec<ChunkId> = match after {
            Some(after) => {
                let rest = (Bound::Excluded(after), Bound::Unbounded);
                pack_set.index.range(rest).map(|(id, _)| *id).collect()
            }
            None => pack_set.index.keys().copied().collect(),
        };
        let mut open = BTreeMap::new();
        for id in ids {
            report.chunks += 1;
            match pack_set.read_chunk(&self.disk, &mut open, &id) {
                Ok(bytes) => report.read_bytes += bytes.len() as u64,
                Err(_) => {
                    let serial = pack_set.index.remove(&id).map_or(0, |place| place.serial);
                    let place = pack_set.pack_path(serial);
                    report.rotten.push(Rotten { instance: name.clone(), chunk: id, place });
                }
            }
            if report.read_bytes >= read_bytes_max {
                return Some(ScrubCursor { instance: name, after: Some(id) });
            }
        }
        // The first name that sorts after this one; NUL is in no name.
        Some(ScrubCursor { instance: name + "\0", after: None })
    }
}
