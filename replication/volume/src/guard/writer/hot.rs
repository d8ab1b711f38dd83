//! Knows which chunks may change without a further record, and chooses what a change saves beyond its own chunks.
//!
//! Each record costs a sync. So a scattered write saves only its chunk, and a further change nearby saves the whole extent.

use std::collections::BTreeMap;
use std::ops::Range;

use super::EXTENTS_MAX;
use crate::guard::{EXTENT, Extent};
use crate::state::CHUNK;

/// The hot extents. All ranges here are indexes of chunks.
#[derive(Debug, Default)]
pub(super) struct Hot {
    extents: BTreeMap<Extent, Entry>,
    cuts: u64,
}

#[derive(Clone, Copy, Debug)]
struct Entry {
    /// The count of cuts at its last change.
    changed_at: u64,
    saved: Chunks,
}

/// Some chunks of an extent, one bit for each.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) struct Chunks(u16);

const PER_EXTENT: u64 = EXTENT / CHUNK;
const _: () = assert!(PER_EXTENT <= u16::BITS as u64);

impl Chunks {
    /// Their bytes in the file, ascending.
    pub(super) fn bytes(self, extent: Extent) -> impl Iterator<Item = Range<u64>> {
        let indexes = (0..PER_EXTENT).filter(move |index| self.0 & (1 << index) != 0);
        indexes.map(move |index| extent.bytes().start + index * CHUNK).map(|at| at..at + CHUNK)
    }
}

impl Hot {
    pub(super) fn len(&self) -> usize {
        self.extents.len()
    }

    pub(super) fn extents(&self) -> impl Iterator<Item = &Extent> {
        self.extents.keys()
    }

    pub(super) fn clear(&mut self) {
        self.extents.clear();
    }

    pub(super) fn on_cut(&mut self) {
        self.cuts += 1;
    }

    /// The extents of which some of these chunks are not saved yet.
    pub(super) fn cold(
        &self,
        inode: u64,
        chunks: &Range<u64>,
    ) -> impl Iterator<Item = (Extent, Chunks)> {
        let chunks = chunks.clone();
        extents_of(&chunks).filter_map(move |index| {
            let extent = Extent { inode, index };
            let [from, to] = [chunks.start, chunks.end]
                .map(|it| it.saturating_sub(index * PER_EXTENT).min(PER_EXTENT));
            let wanted = ((1_u32 << to) - (1 << from)) as u16;
            let cold = wanted & !self.saved(extent).0;
            (cold != 0).then_some((extent, Chunks(cold)))
        })
    }

    /// Keeps the extents of these chunks hot for longer.
    pub(super) fn on_change(&mut self, inode: u64, chunks: &Range<u64>) {
        let [start, end] =
            [extents_of(chunks).start, extents_of(chunks).end].map(|index| Extent { inode, index });
        self.extents.range_mut(start..end).for_each(|(_, entry)| entry.changed_at = self.cuts);
    }

    pub(super) fn on_saved(&mut self, extent: Extent, chunks: Chunks) {
        if self.extents.len() >= EXTENTS_MAX && !self.extents.contains_key(&extent) {
            // A forgotten chunk is saved again at its next change.
            self.extents.clear();
        }
        let saved = Chunks(self.saved(extent).0 | chunks.0);
        self.extents.insert(extent, Entry { changed_at: self.cuts, saved });
    }

    /// The chunks to save for a change of a file of `size` bytes.
    pub(super) fn widen(&self, inode: u64, size: u64, changed: Range<u64>) -> Range<u64> {
        let cold: u32 = self
            .cold(inode, &changed)
            .map(|(_, it)| it.0.count_ones())
            .fold(0, u32::saturating_add);
        if cold == 0 {
            return changed;
        }

        let extents = extents_of(&changed);
        let saved = self.saved(Extent { inode, index: extents.start }).0.count_ones();
        let is_sequential = changed.start.is_multiple_of(PER_EXTENT)
            && self.follows_changes(inode, extents.start, 1);
        let is_scattered = size > SMALL_FILE_BYTES
            && cold.saturating_add(saved) <= SCATTERED_MAX
            && !is_sequential;
        if is_scattered { changed } else { extents.start * PER_EXTENT..extents.end * PER_EXTENT }
    }

    /// Further chunks that share the sync of these. A database overwrites its recycled log from front to back.
    pub(super) fn ahead(&self, inode: u64, chunks: &Range<u64>) -> u64 {
        let last = chunks.end - 1;
        let needs_sync = self.cold(inode, &(last..chunks.end)).next().is_some();
        let is_sequential = chunks.end.is_multiple_of(PER_EXTENT)
            && self.follows_changes(inode, last / PER_EXTENT, AHEAD);
        if needs_sync && is_sequential { AHEAD * PER_EXTENT } else { 0 }
    }

    /// Keeps the newest `count_max` of the extents that have changed within `cuts_max` cuts. Returns whether any has left.
    pub(super) fn cool_down(&mut self, cuts_max: u64, count_max: usize) -> bool {
        let mut recent: Vec<_> = std::mem::take(&mut self.extents).into_iter().collect();
        let count = recent.len();
        recent.retain(|(_, entry)| self.cuts - entry.changed_at <= cuts_max);
        recent.sort_by_key(|(_, entry)| entry.changed_at);
        self.extents.extend(recent.into_iter().rev().take(count_max));
        self.extents.len() < count
    }

    /// Whether the `count` extents before this one have changed since the last cut.
    fn follows_changes(&self, inode: u64, index: u64, count: u64) -> bool {
        let has_changed = |index| {
            self.extents.get(&Extent { inode, index }).is_some_and(|it| it.changed_at == self.cuts)
        };
        index.checked_sub(count).is_some_and(|first| (first..index).all(has_changed))
    }

    fn saved(&self, extent: Extent) -> Chunks {
        self.extents.get(&extent).map_or_else(Chunks::default, |entry| entry.saved)
    }
}

/// The indexes of the extents that hold these chunks.
pub(super) fn extents_of(chunks: &Range<u64>) -> Range<u64> {
    chunks.start / PER_EXTENT..chunks.end.div_ceil(PER_EXTENT)
}

/// So many chunks of an extent are saved one by one. The extent takes about as long as three of these syncs on an SD card.
const SCATTERED_MAX: u32 = if cfg!(test) { 1 } else { 2 };
/// All extents of such a file are soon hot in any case.
const SMALL_FILE_BYTES: u64 = if cfg!(test) { EXTENT } else { 8 << 20 };
/// After a change of so many extents in a row, as many are saved in advance.
const AHEAD: u64 = 3;
