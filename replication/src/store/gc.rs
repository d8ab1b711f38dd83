//! Garbage collection: removes everything that no kept state references.
//!
//! Three kinds of states are kept: the newest complete ones, those that the caller pins, and the ancestors of
//! unfinished transfers. A pack that none of them needs is removed. A pack that is partly needed stays until
//! the dead bytes outweigh the live ones (an eighth of them if quota or disk are nearly used up). Then the packs
//! with most dead bytes are rewritten: their live chunks go into a new pack, which is durable *before* the
//! old ones are removed. Waiting saves the SD card, since most chunks die soon anyway. If there are more than
//! [`PACKS_MAX`] packs, the smaller half is rewritten, so that a growing log does not become a thousand
//! files.
//!
//! A removed state whose pack stays is listed again after a restart if all its chunks are still there. This
//! is harmless: the state is complete, and no board chooses an older state than the newest.

use std::collections::{BTreeMap, BTreeSet};

use super::{Disk, Draft, PackSet, State, Store, StoreError, unknown};
use crate::hash::ChunkId;
use crate::manifest::CkptId;

/// With more packs than this, small packs are merged. The packs of kept states do not count.
const PACKS_MAX: usize = 64;
/// This many of the newest kept states are not cached in `Referenced`, because they change with each collection.
const RECENT: usize = 8;
/// The cache is rebuilt if a collection would have to read more manifests than this.
const READ_MAX: usize = 16;

/// The chunks that some states reference. As a cache, this saves reading the manifests of states that are kept for
/// weeks.
#[derive(Debug, Default)]
pub(super) struct Referenced {
    /// The packs with the manifests of these states.
    serials: BTreeSet<u64>,
    chunks: BTreeSet<ChunkId>,
}

/// What [`Store::gc`] did.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct GcReport {
    /// Packs removed.
    pub packs_removed: u32,
    /// Bytes freed, less those rewritten.
    pub freed_bytes: u64,
    /// Bytes rewritten from packs that were mostly dead. These writes wear an SD card.
    pub rewritten_bytes: u64,
    /// Chunks that should have been rewritten, but are damaged. Their packs stay. Repair them.
    pub rotten: Vec<ChunkId>,
}

impl Store {
    /// Removes everything that no kept state needs. Kept are the `states_kept` newest complete states, those
    /// in `pinned` (the last acknowledged ones, whatever came after them), and the ancestors of unfinished
    /// transfers.
    ///
    /// Crash-safe at any point; idempotent. Does nothing for an unknown instance.
    pub fn gc(&mut self, instance: &str, pinned: &[CkptId]) -> Result<GcReport, StoreError> {
        let keep = self.kept(instance, pinned);
        self.collect(instance, &keep, None)
    }

    /// Removes one complete state permanently: one that became durable after the epoch had changed. Other states are untouched.
    /// If another state needs one of its chunks and that chunk is damaged, this fails with [`StoreError::ChunkRotten`] and keeps
    /// the state: repair the chunk first.
    pub fn discard(&mut self, instance: &str, ckpt: CkptId) -> Result<(), StoreError> {
        let Some(pack_set) = self.pack_sets.get(instance) else {
            return Err(unknown(instance, ckpt));
        };
        let mut keep = pack_set.states();
        let discarded = keep.keys().find(|state| state.ckpt == ckpt).copied();
        let serial = discarded.and_then(|state| keep.remove(&state));
        let serial = serial.ok_or_else(|| unknown(instance, ckpt))?;
        let report = self.collect(instance, &keep, Some(serial))?;
        match report.rotten.first() {
            None => Ok(()),
            Some(id) => {
                let place = format!("{instance}, pack {serial:x}");
                Err(StoreError::ChunkRotten { id: *id, place })
            }
        }
    }

    /// Removes all data of an instance, but not its folder.
    pub fn forget(&mut self, instance: &str) -> Result<(), StoreError> {
        let Some(pack_set) = self.pack_sets.get_mut(instance) else { return Ok(()) };
        let disk = &self.disk;
        for found in disk.list(instance)? {
            disk.remove(&format!("{instance}/{}", found.name))?;
        }
        disk.sync_folder(instance)?;
        *pack_set = PackSet::new(instance);
        Ok(())
    }

    fn kept(&self, instance: &str, pinned: &[CkptId]) -> BTreeMap<State, u64> {
        let Some(pack_set) = self.pack_sets.get(instance) else { return BTreeMap::new() };
        let mut states = pack_set.states();
        let newest = states.len().saturating_sub(self.config.states_kept.max(2) as usize);
        let old: Vec<State> = states.keys().copied().take(newest).collect();
        let ancestor =
            |state: &State| pack_set.incoming.values().any(|one| one.from == Some(state.hash));
        for state in old {
            if !pinned.contains(&state.ckpt) && !ancestor(&state) {
                states.remove(&state);
            }
        }
        states
    }

    /// Removes all packs but those of `keep` and those that `keep` needs. `discarded` is removed in any case.
    fn collect(
        &mut self,
        instance: &str,
        keep: &BTreeMap<State, u64>,
        discarded: Option<u64>,
    ) -> Result<GcReport, StoreError> {
        let mut report = GcReport::default();
        self.cache_older(instance, keep)?;
        let Some(plan) = self.plan(instance, keep, discarded)? else { return Ok(report) };
        // The empty packs go first: on a full disk, this frees space for the rest.
        self.remove_packs(instance, &plan.empty, &mut report)?;
        if !plan.compact.is_empty() {
            let mut old: BTreeSet<u64> = plan.compact.keys().copied().collect();
            self.compact(instance, plan.compact, &mut old, &mut report)?;
            self.remove_packs(instance, &old, &mut report)?;
        }
        let Some(pack_set) = self.pack_sets.get_mut(instance) else { return Ok(report) };
        for pack in pack_set.packs.values_mut() {
            let state = pack.state.map(|state| State { ckpt: state.ckpt, hash: state.hash });
            pack.complete &= state.is_some_and(|state| keep.contains_key(&state));
        }
        report.freed_bytes = report.freed_bytes.saturating_sub(report.rewritten_bytes);
        Ok(report)
    }

    /// Caches the chunks that the older states of `keep` reference, unless the cache is still valid.
    fn cache_older(
        &mut self,
        instance: &str,
        keep: &BTreeMap<State, u64>,
    ) -> Result<(), StoreError> {
        let Some(pack_set) = self.pack_sets.get_mut(instance) else { return Ok(()) };
        let known = &pack_set.older.serials;
        let kept: BTreeSet<u64> = keep.values().copied().collect();
        if !known.is_subset(&kept) || kept.len() - known.len() > READ_MAX {
            let older = keep.values().take(keep.len().saturating_sub(RECENT)).copied();
            pack_set.older = pack_set.referenced(&self.disk, older)?;
        }
        Ok(())
    }

    fn plan(
        &self,
        instance: &str,
        keep: &BTreeMap<State, u64>,
        discarded: Option<u64>,
    ) -> Result<Option<Plan>, StoreError> {
        let Some(pack_set) = self.pack_sets.get(instance) else { return Ok(None) };
        let older = &pack_set.older;
        let recent = keep.values().copied().filter(|serial| !older.serials.contains(serial));
        let recent = pack_set.referenced(&self.disk, recent)?;
        let is_live = |id: &ChunkId| older.chunks.contains(id) || recent.chunks.contains(id);
        let candidates =
            pack_set.packs.keys().filter(|serial| !keep.values().any(|k| k == *serial));
        let mut live_by_pack: BTreeMap<u64, Live> =
            candidates.map(|serial| (*serial, Live::default())).collect();
        let mut live_bytes = 0;
        for (id, at) in pack_set.index.iter().filter(|(id, _)| is_live(id)) {
            live_bytes += at.len_bytes();
            if let Some(pack) = live_by_pack.get_mut(&at.serial) {
                pack.chunks.push(*id);
                pack.len_bytes += at.len_bytes();
            }
        }
        let (quota, used) = (self.config.quota_bytes, self.used_bytes());
        let low_on_space = self.saves_space || used > quota / 4 * 3;
        Ok(Some(Plan::new(
            pack_set,
            live_by_pack,
            discarded,
            if low_on_space { live_bytes / 8 } else { live_bytes },
        )))
    }

    /// Copies live chunks into a new pack. Packs with damaged chunks are taken out of `old`.
    fn compact(
        &mut self,
        instance: &str,
        packs: BTreeMap<u64, Vec<ChunkId>>,
        old: &mut BTreeSet<u64>,
        report: &mut GcReport,
    ) -> Result<(), StoreError> {
        let mut draft = Draft::new(self, instance, 0)?;
        for (serial, chunks) in packs {
            for id in chunks {
                match draft.read_chunk(&id) {
                    Ok(bytes) => {
                        draft.put_again(id, &bytes)?;
                        report.rewritten_bytes += bytes.len() as u64;
                    }
                    Err(StoreError::ChunkRotten { .. }) => {
                        old.remove(&serial);
                        report.rotten.push(id);
                    }
                    Err(other) => return Err(other),
                }
            }
        }
        draft.commit_chunks()
    }

    pub(super) fn remove_packs(
        &mut self,
        instance: &str,
        serials: &BTreeSet<u64>,
        report: &mut GcReport,
    ) -> Result<(), StoreError> {
        let enough = self.states(instance).len() >= self.config.states_kept.max(2) as usize;
        let Some(pack_set) = self.pack_sets.get_mut(instance) else { return Ok(()) };
        let damaged = if enough { std::mem::take(&mut pack_set.damaged) } else { Vec::new() };
        if serials.is_empty() && damaged.is_empty() {
            return Ok(());
        }
        for serial in serials {
            self.disk.remove(&pack_set.pack_path(*serial))?;
            if let Some(pack) = pack_set.packs.remove(serial) {
                report.packs_removed += 1;
                report.freed_bytes += pack.len_bytes;
            }
        }
        for path in damaged {
            self.disk.remove(&path)?;
        }
        pack_set.index.retain(|_, at| !serials.contains(&at.serial));
        self.disk.sync_folder(instance)
    }
}

impl PackSet {
    /// The chunks that the manifests in these packs reference.
    fn referenced(
        &self,
        disk: &Disk,
        serials: impl Iterator<Item = u64>,
    ) -> Result<Referenced, StoreError> {
        let mut referenced = Referenced::default();
        for serial in serials {
            referenced.chunks.extend(self.read_manifest(disk, serial)?.chunks().map(|(id, _)| id));
            referenced.chunks.extend(self.manifest_pieces(disk, serial)?);
            referenced.serials.insert(serial);
        }
        Ok(referenced)
    }
}

#[derive(Default)]
struct Plan {
    /// Packs that no kept state needs.
    empty: BTreeSet<u64>,
    /// The packs to compact, with their live chunks.
    compact: BTreeMap<u64, Vec<ChunkId>>,
}

#[derive(Default)]
struct Live {
    len_bytes: u64,
    chunks: Vec<ChunkId>,
}

impl Plan {
    /// Decides about packs without a kept state. Limits their dead bytes and their number.
    fn new(
        pack_set: &PackSet,
        live_by_pack: BTreeMap<u64, Live>,
        discarded: Option<u64>,
        dead_bytes_max: u64,
    ) -> Self {
        let mut plan = Self::default();
        let mut rest = Vec::new();
        let mut dead_sum = 0;
        for (serial, live) in live_by_pack {
            let pack_bytes = pack_set.packs.get(&serial).map_or(0, |pack| pack.len_bytes);
            let dead_bytes = pack_bytes.saturating_sub(live.len_bytes);
            if live.chunks.is_empty() {
                plan.empty.insert(serial);
            } else if discarded == Some(serial) {
                plan.compact.insert(serial, live.chunks);
            } else {
                dead_sum += dead_bytes;
                let dead_permille = dead_bytes.saturating_mul(1000) / pack_bytes.max(1);
                rest.push((dead_permille, dead_bytes, serial, live));
            }
        }
        if dead_sum > dead_bytes_max {
            // Go down to half of the limit, so that the next collection need not compact again.
            rest.sort_by_key(|(dead_permille, _, serial, _)| (*dead_permille, *serial));
            while dead_sum > dead_bytes_max / 2
                && let Some((_, dead_bytes, serial, live)) = rest.pop()
            {
                dead_sum -= dead_bytes;
                plan.compact.insert(serial, live.chunks);
            }
        }
        if rest.len() > PACKS_MAX {
            rest.sort_by_key(|(_, _, serial, live)| (live.len_bytes, *serial));
            let smaller = rest.into_iter().take(PACKS_MAX / 2);
            plan.compact.extend(smaller.map(|(_, _, serial, live)| (serial, live.chunks)));
        }
        plan
    }
}
