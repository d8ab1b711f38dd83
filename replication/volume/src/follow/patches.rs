//! For each changed chunk, its changes in the order of the log.
//!
//! The patches of a usual tail fit into memory, so they cost no write. Those of a longer one move into a temporary tree.

use std::collections::BTreeMap;
use std::ops::Range;

use super::segments::Address;
use crate::Result;
use crate::state::CHUNK;
use crate::tree::{Editor, Keys, Root, Trees};
use crate::volume::Slot;

/// New content for a part of a chunk.
pub(super) struct Patch {
    pub(super) range: Range<usize>,
    pub(super) source: Source,
}

#[derive(Clone, Copy)]
pub(super) enum Source {
    Log(Address),
    Zeros,
    /// With an empty range: the chunk of the base lies below all patches, although a resize has removed its hash.
    Base,
}

#[derive(Debug)]
pub(super) struct Patches {
    recent: BTreeMap<Slot, Vec<Encoded>>,
    recent_bytes: usize,
    /// The key is a slot and a serial number. The value is a list of patches.
    older: Editor,
    serial: u64,
}

type Encoded = [u8; 16];

impl Patches {
    pub(super) fn new(trees: &Trees) -> Self {
        let older = trees.edit(&Root::default());
        Self { recent: BTreeMap::new(), recent_bytes: 0, older, serial: 0 }
    }

    pub(super) fn push(&mut self, slot: Slot, patch: &Patch) -> Result<()> {
        let list = self.recent.entry(slot).or_default();
        self.recent_bytes -= memory(list.capacity());
        if patch.range.len() as u64 == CHUNK {
            // A patch of the whole chunk hides all earlier ones.
            list.clear();
        }
        list.push(patch.encode());
        self.recent_bytes += memory(list.capacity());

        if self.recent_bytes > RECENT_BYTES_MAX { self.spill() } else { Ok(()) }
    }

    pub(super) fn remove(&mut self, slots: Range<Slot>) -> Result<()> {
        while let Some((&slot, list)) = self.recent.range(slots.clone()).next() {
            self.recent_bytes -= memory(list.capacity());
            self.recent.remove(&slot);
        }
        self.older.remove_range(Keys::between(&slots.start.key(), &slots.end.key()))
    }

    /// The first slot from this one on that has a patch.
    pub(super) fn next_slot(&self, from: Slot) -> Result<Option<Slot>> {
        let key = from.key();
        let older = self.older.first(Keys::all().starting_at(&key))?;
        let older = older.map(|(found, _)| Slot::from_key(&found[..key.len()])).transpose()?;
        let recent = self.recent.range(from..).next().map(|(slot, _)| *slot);
        Ok(recent.into_iter().chain(older).min())
    }

    /// The patches of a chunk from old to new, in short lists.
    pub(super) fn of(&self, slot: Slot) -> impl Iterator<Item = Result<Vec<Patch>>> {
        let decode = |list: &[Encoded]| Ok(list.iter().map(Patch::decode).collect());
        let older = self.older.range(Keys::prefix(&slot.key()));
        let recent = self.recent.get(&slot).into_iter().flat_map(|all| all.chunks(LIST_MAX));
        older.map(move |row| decode(row?.1.as_chunks().0)).chain(recent.map(decode))
    }

    fn spill(&mut self) -> Result<()> {
        self.recent_bytes = 0;
        for (slot, all) in std::mem::take(&mut self.recent) {
            for list in all.chunks(LIST_MAX) {
                self.serial += 1;
                let key = [&slot.key()[..], &self.serial.to_be_bytes()].concat();
                self.older.put(&key, list.as_flattened())?;
            }
        }
        Ok(())
    }
}

impl Patch {
    fn encode(&self) -> Encoded {
        let [a, b, c] = match self.source {
            Source::Log(Address { segment, offset, checksum }) => [segment, offset, checksum],
            Source::Zeros => [ZEROS, 0, 0],
            Source::Base => [BASE, 0, 0],
        };
        let words = [(self.range.start << 16 | self.range.end) as u32, a, b, c];
        words.into_iter().fold(0, |all, word| all << 32 | u128::from(word)).to_le_bytes()
    }

    fn decode(bytes: &Encoded) -> Self {
        let [range, segment, offset, checksum] =
            [96, 64, 32, 0].map(|shift| (u128::from_le_bytes(*bytes) >> shift) as u32);
        let source = match segment {
            ZEROS => Source::Zeros,
            BASE => Source::Base,
            _ => Source::Log(Address { segment, offset, checksum }),
        };
        Self { range: (range >> 16) as usize..(range & 0xffff) as usize, source }
    }
}

/// What a list in `recent` takes.
fn memory(capacity: usize) -> usize {
    if capacity == 0 { 0 } else { LIST_OVERHEAD_BYTES + capacity * size_of::<Encoded>() }
}

/// These stand in the place of a segment's number.
const ZEROS: u32 = u32::MAX;
const BASE: u32 = u32::MAX - 1;
/// Enough for about half a million small writes. Unit tests use less, so that the tree occurs in them.
const RECENT_BYTES_MAX: usize = if cfg!(test) { 2 << 10 } else { 16 << 20 };
/// The memory of a list in the map and in the allocator.
const LIST_OVERHEAD_BYTES: usize = 96;
/// The most patches in one row.
const LIST_MAX: usize = if cfg!(test) { 3 } else { 128 };
