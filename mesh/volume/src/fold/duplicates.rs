//! Finds the content of a copied file in the head.
//!
//! The first chunk of each run of [`RUN`] chunks is a *sample*, unless it is short. Its key is a prefix of the hash and
//! its slot. Two runs with equal samples probably have more equal chunks.

use hedgerow_replication::ChunkId;

use super::changes;
use crate::Result;
use crate::state::{CHUNK, View};
use crate::tree::{Keys, Root};
use crate::volume::{Chunk, Slot, Volume};

impl Volume {
    /// A slot in which the head has this chunk of `target`.
    pub(super) fn duplicate(&self, target: &Root, chunk: &Chunk) -> Result<Option<Slot>> {
        let Slot { number, index } = chunk.slot;
        let Some(sample) = target.chunk(number, index - index % RUN)? else { return Ok(None) };
        for row in self.record.samples.range(Keys::prefix(&sample.0[..PREFIX_BYTES])).take(TRIES) {
            let mut slot = Slot::from_key(&row?.0)?;
            slot.index += index % RUN;
            if self.head().chunk(slot.number, slot.index)? == Some(chunk.id) {
                return Ok(Some(slot));
            }
        }
        Ok(None)
    }

    /// The samples after the head has changed from `old` to `new`.
    pub(crate) fn resample(&self, old: &Root, new: &Root) -> Result<Root> {
        let mut samples = self.trees.edit(&self.record.samples);
        for change in changes(old, new, 0) {
            let change = change?;
            let [old_end, new_end] =
                [&change.old, &change.new].map(|it| it.as_ref().map_or(0, |it| it.size / CHUNK));
            if old_end.max(new_end) == 0 {
                continue;
            }
            for chunk in change.chunks(0) {
                let (index, old, new) = chunk?;
                let key = |id: Option<ChunkId>, end| {
                    let id = id.filter(|_| index % RUN == 0 && index < end)?;
                    Some([&id.0[..PREFIX_BYTES], &Slot::new(change.number, index).key()].concat())
                };
                key(old, old_end).map_or(Ok(()), |key| samples.remove(&key))?;
                key(new, new_end).map_or(Ok(()), |key| samples.put(&key, &[]))?;
            }
        }
        samples.root()
    }
}

const RUN: u64 = 64;
const PREFIX_BYTES: usize = 8;
/// Many files may begin alike.
const TRIES: usize = 4;
