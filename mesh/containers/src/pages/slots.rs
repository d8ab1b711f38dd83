//! The position (slot) of each block of memory in its file. A block keeps its slot, and a new block takes the first
//! free slot.
//!
//! The table on the disk has eight bytes for each slot, little-endian: the address of its block divided by [`BLOCK`], or [`FREE`].

use std::collections::{BTreeMap, BTreeSet};

use super::BLOCK;

const FREE: u64 = u64::MAX;

/// The slot of each block.
pub(super) struct Slots(BTreeMap<u64, u64>);

impl Slots {
    /// Assigns a slot to the block of each address. The resulting table and the same addresses give the same slots
    /// again.
    pub(super) fn assign(table: &[u8], addresses: impl Iterator<Item = u64>) -> Self {
        let blocks: BTreeSet<u64> = addresses.map(|address| address / BLOCK).collect();
        let former = table.as_chunks().0.iter().map(|bytes| u64::from_le_bytes(*bytes));
        // The file shrinks when a process gives most of its memory back.
        let former = former.zip(0..).take(2 * blocks.len());
        let mut slots: BTreeMap<u64, u64> =
            former.filter(|(block, _)| blocks.contains(block)).collect();
        let taken: BTreeSet<u64> = slots.values().copied().collect();
        let new: Vec<u64> = blocks.into_iter().filter(|block| !slots.contains_key(block)).collect();
        slots.extend(new.into_iter().zip((0..).filter(|slot| !taken.contains(slot))));
        Self(slots)
    }

    /// The offset in the file, for one of the assigned addresses.
    pub(super) fn offset(&self, address: u64) -> u64 {
        self.0[&(address / BLOCK)] * BLOCK + address % BLOCK
    }

    /// The length of the file.
    pub(super) fn bytes(&self) -> u64 {
        self.0.values().max().map_or(0, |last| (last + 1) * BLOCK)
    }

    pub(super) fn to_table(&self) -> Vec<u8> {
        let mut table = vec![FREE; (self.bytes() / BLOCK) as usize];
        for (block, slot) in &self.0 {
            table[*slot as usize] = *block;
        }
        table.into_iter().flat_map(u64::to_le_bytes).collect()
    }
}
