//! Decodes the [deltas](hedgerow_volume::delta) of a transfer. A delta that fails costs only traffic.

use std::ops::RangeInclusive;

use hedgerow_replication::ChunkId;
use hedgerow_volume::tree::Edit;
use hedgerow_volume::volume::{Chunk, Slot, Volume};
use hedgerow_volume::{Result, delta, state};

/// The deltas of the first frame, each with the slots that it covers.
///
/// They are decoded twice, because nothing is staged before the whole index is checked: first for the hashes, and later for
/// the content. In between, only the short deltas take memory.
#[derive(Default)]
pub(super) struct Pushed(Vec<(RangeInclusive<Slot>, Vec<u8>)>);

impl Pushed {
    /// Returns the rows that this delta replaces. If it fails, there are none, and they come with the pages of the index.
    pub(super) fn add(&mut self, volume: &Volume, delta: Vec<u8>) -> Vec<Edit> {
        let chunks = delta::decode(&mut volume.reader(), &delta).unwrap_or_default();
        if let Some(((first, _), (last, _))) = chunks.first().zip(chunks.last()) {
            self.0.push((*first..=*last, delta));
        }
        state::chunk_rows(chunks.iter().map(|(slot, bytes)| (*slot, ChunkId::of(bytes))))
    }

    /// As [`take_chunks`]. After a failure, all chunks are still `wanted`.
    pub(super) fn take_chunks(
        &self,
        volume: &Volume,
        wanted: &mut Vec<Chunk>,
    ) -> Vec<(Chunk, Vec<u8>)> {
        let is_needed =
            |slots: &RangeInclusive<Slot>| wanted.iter().any(|it| slots.contains(&it.slot));
        let needed = self.0.iter().filter(|(slots, _)| is_needed(slots));
        let deltas = Vec::from_iter(needed.map(|(_, delta)| delta));
        take_chunks(volume, &deltas, wanted).unwrap_or_default()
    }
}

/// Removes the chunks that the deltas have from `wanted`, and returns them with their bytes. Nobody has compared those with
/// the hashes in `wanted` yet.
pub(super) fn take_chunks(
    volume: &Volume,
    deltas: &[impl AsRef<[u8]>],
    wanted: &mut Vec<Chunk>,
) -> Result<Vec<(Chunk, Vec<u8>)>> {
    let (mut left, mut found) = (wanted.clone(), Vec::new());
    for delta in deltas {
        for (slot, bytes) in delta::decode(&mut volume.reader(), delta.as_ref())? {
            if let Some(position) = left.iter().position(|chunk| chunk.slot == slot) {
                found.push((left.remove(position), bytes));
            }
        }
    }

    *wanted = left;
    Ok(found)
}
