//! The block index: finds the chunk and the offset of 32 given bytes.
//!
//! A hash table holds one block of every `stride` bytes. An entry refers to its chunk by a *slot*, so the entry stays
//! valid if the chunk moves in later states. When a chunk leaves the state, its slot gets a new generation. This frees
//! all entries of the chunk at once. The index gives only hints: the matcher compares the bytes.

use std::collections::HashSet;
use std::fmt;

use crate::hash::ChunkId;

/// The memory limit of an index. A larger state gets a coarser index.
pub const INDEX_BYTES_MAX: usize = 32_000_000;
pub(super) const BLOCK_BYTES: usize = 32;
const ENTRIES_MIN: usize = 1 << 10;
const ENTRIES_MAX: usize = 2_400_000;
const SLOTS_MAX: usize = 1 << 20;
const _: () =
    assert!(ENTRIES_MAX * size_of::<Entry>() + SLOTS_MAX * size_of::<Slot>() <= INDEX_BYTES_MAX);

/// The first bytes of a chunk's hash.
pub(super) type Key = [u8; 8];

pub(super) fn key(id: &ChunkId) -> Key {
    std::array::from_fn(|at| id.0[at])
}

/// Finds moved content. Keep one index for each series of states: then each round indexes only the changed chunks.
///
/// Any index gives a correct delta, also an empty one or the index of other states.
#[derive(Default)]
pub struct Index {
    table: Vec<Entry>,
    slots: Vec<Slot>,
    /// No slot before this one is free.
    free_from: usize,
    stride: usize,
}

/// From the high bits to the low ones: tag 24, generation 8, slot 20, offset in blocks 12. An unused entry is 0.
type Entry = u64;

#[derive(Clone, Copy)]
struct Slot {
    key: Key,
    generation: u8,
    role: Role,
}

/// The status of a slot's chunk in the current round.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Role {
    Free,
    /// Only the old state has the chunk. New chunks may replace its entries.
    Leaves,
    /// The new state has the chunk.
    Stays,
}

impl Index {
    /// The memory that the index holds, in bytes. At most [`INDEX_BYTES_MAX`].
    pub fn len_bytes(&self) -> usize {
        self.table.capacity() * size_of::<Entry>() + self.slots.capacity() * size_of::<Slot>()
    }

    /// Begins a round. Returns the chunks that are still in the index.
    pub(super) fn begin(&mut self, state_bytes: u64, role: impl Fn(&Key) -> Role) -> HashSet<Key> {
        let blocks = usize::try_from(state_bytes / BLOCK_BYTES as u64).unwrap_or(usize::MAX);
        let entries = blocks.saturating_mul(2).clamp(ENTRIES_MIN, ENTRIES_MAX);
        if !(entries / 2..=entries * 4).contains(&self.table.len()) {
            *self = Self::default();
            self.table = vec![0; entries];
        }
        self.stride = BLOCK_BYTES * blocks.div_ceil(self.table.len()).max(1);
        self.free_from = 0;
        for slot in self.slots.iter_mut().filter(|slot| slot.role != Role::Free) {
            // A chunk with the role `Leaves` has lost entries. Free its slot, so that a second delta from the same
            // state indexes the chunk again.
            slot.role = if slot.role == Role::Leaves { Role::Free } else { role(&slot.key) };
            slot.generation = slot.generation.wrapping_add((slot.role == Role::Free).into());
        }
        self.slots.iter().filter(|slot| slot.role != Role::Free).map(|slot| slot.key).collect()
    }

    pub(super) fn insert(&mut self, key: Key, role: Role, bytes: &[u8]) {
        let Some(slot) = self.take_slot(key, role) else { return };
        let owner = u64::from(self.slots[slot].generation) << 32 | (slot as u64) << 12;
        let blocks = bytes.as_chunks::<BLOCK_BYTES>().0.iter().zip(0u64..);
        let mut entries = Vec::with_capacity(bytes.len() / self.stride + 1);
        for (block, offset) in blocks.step_by(self.stride / BLOCK_BYTES) {
            // Skip a short repeating pattern: zstd encodes it in fewer bytes than a copy takes.
            if block[..BLOCK_BYTES - 8] != block[8..] {
                let (bucket, tag) = self.hash(block);
                entries.push((bucket, tag << 40 | owner | offset));
            }
        }
        // This loop has no branch, so the processor waits for many cache misses at once.
        let found: Vec<Entry> = entries.iter().map(|(bucket, _)| self.table[*bucket]).collect();
        for ((bucket, new), old) in entries.into_iter().zip(found) {
            // Content that changes in each round must not evict content that never changes.
            let replace = self
                .owner(old)
                .is_none_or(|slot| slot.role == Role::Leaves && old >> 40 == new >> 40);
            self.table[bucket] = if replace { new } else { old };
        }
    }

    /// A chunk that probably holds this block, and the offset of the block.
    #[inline]
    pub(super) fn find(&self, block: &[u8; BLOCK_BYTES]) -> Option<(Key, usize)> {
        let (bucket, tag) = self.hash(block);
        let entry = *self.table.get(bucket).filter(|entry| *entry >> 40 == tag)?;
        Some((self.owner(entry)?.key, (entry & 0xfff) as usize * BLOCK_BYTES))
    }

    fn owner(&self, entry: Entry) -> Option<&Slot> {
        let slot = self.slots.get((entry >> 12) as usize % SLOTS_MAX)?;
        (entry != 0 && slot.generation == (entry >> 32) as u8).then_some(slot)
    }

    fn take_slot(&mut self, key: Key, role: Role) -> Option<usize> {
        let used = self.slots[self.free_from..].iter().take_while(|slot| slot.role != Role::Free);
        self.free_from += used.count();
        if self.table.is_empty() || self.free_from == SLOTS_MAX {
            return None;
        }
        match self.slots.get_mut(self.free_from) {
            Some(slot) => (slot.key, slot.role) = (key, role),
            None => self.slots.push(Slot { key, generation: 0, role }),
        }
        Some(self.free_from)
    }

    /// The bucket of a block in the table, and its tag. A wrong hint costs a read from the disk, so the tag is long.
    #[inline]
    fn hash(&self, block: &[u8; BLOCK_BYTES]) -> (usize, u64) {
        let word = |at: usize| u64::from_le_bytes(block.as_chunks().0[at]);
        let mix = |one: u64, other: u64| {
            let product = u128::from(one) * u128::from(other);
            (product >> 64) as u64 ^ product as u64
        };
        // The constants are digits of pi.
        let hash = mix(word(0) ^ 0x243f_6a88_85a3_08d3, word(1) ^ 0x1319_8a2e_0370_7344)
            ^ mix(word(2) ^ 0xa409_3822_299f_31d0, word(3) ^ 0x082e_fa98_ec4e_6c89);
        ((((hash >> 32) * self.table.len() as u64) >> 32) as usize, hash & 0xff_ffff)
    }
}

impl fmt::Debug for Index {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Index({} bytes, one block in {} bytes)", self.len_bytes(), self.stride)
    }
}
