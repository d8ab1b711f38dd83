//! Finds the content of a copied or replaced file: in the head, or earlier in the target.
//!
//! The first chunk of each run of [`RUN`] chunks is a *sample*, unless it is short. Its key is a prefix of the hash and
//! its slot. Two runs with equal samples probably have more equal chunks.

use std::collections::BTreeMap;

use hedgerow_replication::ChunkId;

use super::changes;
use crate::Result;
use crate::state::{CHUNK, Number, View};
use crate::tree::{Keys, Root};
use crate::volume::{Chunk, Slot, Volume};

/// What the stage has learned about its targets. Each use is verified, so it may be out of date.
#[derive(Default)]
pub(super) struct Hints {
    /// The first slot of each new sample.
    samples: BTreeMap<ChunkId, Slot>,
    /// The last file, and the entry that has its path in the head.
    replaced: Option<(Number, Option<Number>)>,
}

impl Hints {
    /// Call it for each new chunk, ascending.
    pub(super) fn note(&mut self, target: &Root, chunk: &Chunk) -> Result<()> {
        if chunk.slot.index.is_multiple_of(RUN)
            && chunk.len as u64 == CHUNK
            && self.samples.len() < NEW_SAMPLES_MAX
            && self.original(target, chunk, &chunk.id)?.is_none()
        {
            self.samples.insert(chunk.id, chunk.slot);
        }
        Ok(())
    }

    /// An earlier slot in which `target` has the same chunk.
    fn original(&self, target: &Root, chunk: &Chunk, sample: &ChunkId) -> Result<Option<Slot>> {
        let Some(first) = self.samples.get(sample) else { return Ok(None) };
        let slot = Slot::new(first.number, first.index + chunk.slot.index % RUN);
        Ok((slot < chunk.slot && has(target, slot, chunk)?).then_some(slot))
    }
}

impl Volume {
    /// Other slots that probably hold this chunk of `target`.
    pub(super) fn duplicates(&mut self, target: &Root, chunk: &Chunk) -> Result<[Option<Slot>; 3]> {
        let replaced = self.in_replaced_file(target, chunk)?;
        let Some(sample) = sample_of(target, chunk)? else { return Ok([replaced, None, None]) };
        let original = self.stage.hints.original(target, chunk, &sample)?;
        Ok([replaced, self.in_head(chunk, &sample)?, original])
    }

    /// Whether an equal chunk is still to be staged in an earlier slot.
    pub(super) fn awaits_original(&self, target: &Root, chunk: &Chunk) -> Result<bool> {
        let Some(sample) = sample_of(target, chunk)? else { return Ok(false) };
        let Some(slot) = self.stage.hints.original(target, chunk, &sample)? else {
            return Ok(false);
        };
        Ok(!has(self.head(), slot, chunk)? && !self.stage.is_in_place(&Chunk { slot, ..*chunk })?)
    }

    /// Programs save a file under a new number, and two histories may give one file two numbers.
    fn in_replaced_file(&mut self, target: &Root, chunk: &Chunk) -> Result<Option<Slot>> {
        let Slot { number, index } = chunk.slot;
        let old = match self.stage.hints.replaced {
            Some((last, old)) if last == number => old,
            _ if self.head().totals()?.chunks == 0 => None,
            _ => target.path(number)?.map_or(Ok(None), |path| self.head().resolve(&path))?,
        };
        self.stage.hints.replaced = Some((number, old));
        let Some(slot) = old.map(|old| Slot::new(old, index)) else { return Ok(None) };
        Ok(has(self.head(), slot, chunk)?.then_some(slot))
    }

    fn in_head(&self, chunk: &Chunk, sample: &ChunkId) -> Result<Option<Slot>> {
        for row in self.record.samples.range(Keys::prefix(&sample.0[..PREFIX_BYTES])).take(TRIES) {
            let mut slot = Slot::from_key(&row?.0)?;
            slot.index += chunk.slot.index % RUN;
            if has(self.head(), slot, chunk)? {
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

fn sample_of(state: &Root, chunk: &Chunk) -> Result<Option<ChunkId>> {
    match chunk.slot.index % RUN {
        0 => Ok(Some(chunk.id)),
        offset => state.chunk(chunk.slot.number, chunk.slot.index - offset),
    }
}

fn has(state: &Root, slot: Slot, chunk: &Chunk) -> Result<bool> {
    Ok(state.chunk(slot.number, slot.index)? == Some(chunk.id))
}

/// About 3 MB of memory, for up to 32 GiB of new data.
const NEW_SAMPLES_MAX: usize = 32 << 10;
const RUN: u64 = 64;
const PREFIX_BYTES: usize = 8;
/// Many files may begin alike.
const TRIES: usize = 4;
