//! Applies a received write log to a state, without a change of the folder.
//!
//! One read of the log edits names, sizes and metadata, and notes which parts of the log belong to each chunk. A chunk
//! is put together only on demand, so it is hashed and written once, however often the service has changed it.
//!
//! The result is what [`log::replay()`] makes of a folder that holds the state.

mod attributes;
mod changes;
mod patches;
mod segments;
mod tainted;
#[cfg(test)]
mod tests;

use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use hedgerow_replication::log::{self, Position, Replayed};
use hedgerow_replication::vfs::{OsVfs, Vfs};
use hedgerow_replication::{ChunkId, CkptId};

use self::changes::Draft;
use self::patches::{Patch, Source};
#[doc(hidden)]
pub use self::tainted::{Tainted, Taints};
use crate::packs::Packs;
use crate::state::{CHUNK, Number, View, chunk_id};
use crate::tree::{Root, Trees};
use crate::volume::{Chunk, Reader, Slot, Volume, file};
use crate::{Error, Result};

/// A state and the log after it. Its memory does not grow with either.
#[derive(Debug)]
pub struct Tail {
    base: Root,
    draft: Draft,
    replayed: Replayed,
    /// The writes to these slots were prefetched.
    prefetched: Range<Slot>,
    /// How many chunks were put together without success for another file than the most likely one.
    wrong_guesses: u32,
}

/// Reads a chunk of the base.
type ReadBase<'a> = dyn FnMut(&Root, Slot) -> Result<Vec<u8>> + 'a;
/// The same through a reader of the volume.
type ReadWith<'a> = dyn FnMut(&mut Reader<'_>, &Root, Slot) -> Result<Vec<u8>> + 'a;

impl Tail {
    /// Reads the log in `inbox` after the state `from`, whose root is `base`. It ends at the state `until`, or at the
    /// first record that is torn or corrupt.
    pub fn read(
        trees: &Trees,
        base: &Root,
        inbox: &Path,
        from: CkptId,
        until: Option<CkptId>,
    ) -> Result<Self> {
        Self::read_on(trees, base, Arc::new(OsVfs::at(inbox)), from, until)
    }

    /// As [`Tail::read`], with the segments at the root of `inbox`.
    pub fn read_on(
        trees: &Trees,
        base: &Root,
        inbox: Arc<dyn Vfs>,
        from: CkptId,
        until: Option<CkptId>,
    ) -> Result<Self> {
        Self::read_before(trees, base, inbox, from, until.map(Position::of))
    }

    /// As [`Tail::read_on`], up to any position.
    #[doc(hidden)]
    pub fn read_before(
        trees: &Trees,
        base: &Root,
        inbox: Arc<dyn Vfs>,
        from: CkptId,
        end: Option<Position>,
    ) -> Result<Self> {
        let mut draft = Draft::new(trees, base, inbox.clone())?;
        let replayed = log::for_each_change_before(&*inbox, from, end, |at, change| {
            draft.apply(at, change).map_err(|error| match error {
                Error::Invalid(why) => {
                    Error::invalid(format!("could not replay the change at {at}: {why}"))
                }
                other => other,
            })
        })?;

        draft.close_files()?;
        Ok(Self {
            base: base.clone(),
            draft,
            replayed,
            prefetched: Range::default(),
            wrong_guesses: 0,
        })
    }

    /// How much of the log was read.
    pub fn replayed(&self) -> Replayed {
        self.replayed
    }

    /// Stages those of the `chunks` of `target` that the tail has, and returns the others.
    ///
    /// Each chunk is verified by its hash. So `target` may have other file numbers and later changes, and the log or
    /// the base may be gone by now.
    pub fn stage_for(
        &mut self,
        volume: &mut Volume,
        target: &Root,
        chunks: Vec<Chunk>,
    ) -> Result<Vec<Chunk>> {
        // The first candidate is mostly the right one.
        let mut slots = Vec::new();
        for of_file in chunks.chunk_by(|a, b| a.slot.number == b.slot.number) {
            let number = self.candidates(target, of_file[0].slot.number)?[0];
            slots.extend(of_file.iter().map(|chunk| Slot::new(number, chunk.slot.index)));
        }

        let (mut lacking, mut done) = (Vec::new(), 0);
        while done < chunks.len() {
            let count = self.prefetch(&slots[done..])?;
            lacking.extend(self.stage_found(volume, target, &chunks[done..done + count])?);
            done += count;
        }
        Ok(lacking)
    }

    /// As [`Tail::stage_for`], after a prefetch.
    fn stage_found(
        &mut self,
        volume: &mut Volume,
        target: &Root,
        chunks: &[Chunk],
    ) -> Result<Vec<Chunk>> {
        let mut lacking = Vec::new();
        let files = chunks.chunk_by(|a, b| a.slot.number == b.slot.number);
        for batch in files.flat_map(|of_file| of_file.chunks(BATCH_CHUNKS)) {
            let numbers = self.candidates(target, batch[0].slot.number)?;

            // The reader borrows the volume, so a whole batch is read before it is staged.
            let mut reader = volume.reader();
            let mut found = Vec::new();
            for chunk in batch {
                match self.find(&mut reader, &numbers, chunk) {
                    Some(bytes) => found.push((chunk.slot, bytes)),
                    None => lacking.push(*chunk),
                }
            }
            drop(reader);

            found.iter().try_for_each(|(slot, bytes)| volume.put(*slot, bytes).map(drop))?;
        }
        Ok(lacking)
    }

    /// The state at the end of the log. Its new chunks are staged, so a fold can follow. The base must be the head or
    /// be kept.
    pub fn into_state(mut self, volume: &mut Volume) -> Result<Root> {
        self.stage(volume, &mut |reader, base, slot| reader.read(base, slot))?;
        self.draft.state.finish()
    }

    /// As [`Tail::into_state`], for a takeover: no other board can repair the base now. If the log changes a part of a
    /// damaged chunk, the rest of it stays as the disk has it.
    #[doc(hidden)]
    pub fn into_state_despite_damage(mut self, volume: &mut Volume) -> Result<(Root, Taints)> {
        let (mut taints, mut damaged) = (Taints::default(), Vec::new());
        self.stage(volume, &mut |reader, base, slot| match reader.read(base, slot) {
            Err(error @ Error::Damaged(_)) => {
                let bytes = reader.read_unverified(base, slot).or(Err(error))?;

                taints.files.insert(slot.number);
                taints.has_more = damaged.len() == tainted::CHUNKS_MAX;
                if !taints.has_more {
                    damaged.push((slot, bytes.clone()));
                }
                Ok(bytes)
            }
            read => read,
        })?;

        for (slot, bytes) in damaged {
            taints.chunks.extend(self.tainted(slot, &bytes)?);
        }
        Ok((self.draft.state.finish()?, taints))
    }

    /// Describes a chunk that was put together from the log and the `damaged` bytes of the base.
    fn tainted(&mut self, slot: Slot, damaged: &[u8]) -> Result<Option<Tainted>> {
        let id = self.base.chunk(slot.number, slot.index)?;
        let Some((id, node)) = id.zip(self.draft.state.node(slot.number)?) else { return Ok(None) };
        let mut on_base = |bytes: &[u8]| {
            self.content(&mut |_, _| Ok(bytes.to_vec()), slot, node.chunk_len(slot.index))
        };

        // The bytes of the log are the same on any base.
        let inverted: Vec<u8> = damaged.iter().map(|byte| !byte).collect();
        let (taken, other) = (on_base(damaged)?, on_base(&inverted)?);
        let from_base = taken.iter().zip(other).map(|(one, other)| one ^ other).collect();
        Ok(Some(Tainted { base: Chunk { slot, id, len: damaged.len() }, taken, from_base }))
    }

    /// Puts each changed chunk together, stages it, and enters its hash into the draft.
    fn stage(&mut self, volume: &mut Volume, read: &mut ReadWith<'_>) -> Result<()> {
        self.allow_appends(volume)?;

        let mut from = Slot::default();
        loop {
            let mut reader = volume.reader();
            let batch = self.next_batch(&mut |base, at| read(&mut reader, base, at), &mut from)?;
            drop(reader);
            if batch.is_empty() {
                return Ok(());
            }

            for (slot, bytes) in batch {
                // A chunk of zeros has no hash, and becomes a hole. One that the head has already needs no write.
                let id = chunk_id(&bytes);
                if id.is_some() && id != volume.head().chunk(slot.number, slot.index)? {
                    volume.put(slot, &bytes)?;
                }
                self.draft.state.set_chunk(slot.number, slot.index, id)?;
            }
        }
    }

    /// As [`Tail::into_state`], without a volume: the changed chunks go into `packs`.
    pub(crate) fn into_packs(mut self, read: &mut ReadBase<'_>, packs: &mut Packs) -> Result<Root> {
        let mut from = Slot::default();
        while let batch @ [_, ..] = &*self.next_batch(read, &mut from)? {
            for (slot, bytes) in batch {
                let id = chunk_id(bytes);
                id.iter().try_for_each(|id| packs.put(id, bytes))?;
                self.draft.state.set_chunk(slot.number, slot.index, id)?;
            }
        }
        self.draft.state.finish()
    }

    /// Keeps the state at the end of the log as `id`. The folder does not change, so a service may run in it. Its file
    /// server saves old content in `guard`.
    #[doc(hidden)]
    pub fn keep_as(mut self, id: CkptId, volume: &mut Volume, guard: Option<&Path>) -> Result<()> {
        let mut from = Slot::default();
        loop {
            let mut read = |base: &Root, slot| match (volume.read(base, slot), guard) {
                (Err(Error::Damaged(_)), Some(guard)) => {
                    volume.ingest(guard)?;
                    volume.read(base, slot)
                }
                (read, _) => read,
            };
            let batch = self.next_batch(&mut read, &mut from)?;
            if batch.is_empty() {
                return volume.keep_as(id, &self.draft.state.finish()?);
            }

            for (slot, bytes) in batch {
                let id = chunk_id(&bytes);
                if id.is_some() && id != volume.head().chunk(slot.number, slot.index)? {
                    volume.pack(&bytes)?;
                }
                self.draft.state.set_chunk(slot.number, slot.index, id)?;
            }
        }
    }

    /// The files of the tail that may be the file `number` of `target`. The log ends in the middle of a large upload,
    /// which often gets its final name later.
    fn candidates(&self, target: &Root, number: Number) -> Result<Vec<Number>> {
        let named = target.path(number)?.map(|path| self.draft.state.resolve(&path)).transpose()?;
        let all = [named.flatten(), Some(number), self.draft.last_written];
        let mut all: Vec<_> = all.into_iter().flatten().collect();
        all.dedup();
        Ok(all)
    }

    /// The bytes of `chunk`, if one of these files has them at the same offset. After an error, the peer sends them.
    fn find(
        &mut self,
        reader: &mut Reader<'_>,
        numbers: &[Number],
        chunk: &Chunk,
    ) -> Option<Vec<u8>> {
        let tries = if self.wrong_guesses < WRONG_GUESSES_MAX { numbers.len() } else { 1 };
        numbers[..tries].iter().find_map(|&number| {
            let slot = Slot::new(number, chunk.slot.index);
            let is_patched = self.draft.patches.of(slot).next().is_some();
            if !is_patched && self.draft.state.chunk(number, slot.index).ok()? != Some(chunk.id) {
                return None;
            }

            let bytes = self.content(&mut |base, at| reader.read(base, at), slot, chunk.len).ok();
            let bytes = bytes.filter(|bytes| ChunkId::of(bytes) == chunk.id);
            self.wrong_guesses += u32::from(bytes.is_none() && number != numbers[0]);
            bytes
        })
    }

    /// Lets long appends go straight into their files. For short ones, the commit would cost more than it saves.
    fn allow_appends(&self, volume: &mut Volume) -> Result<()> {
        let (mut growing, mut from) = (Vec::new(), Slot::default());
        while growing.len() < GROWING_MAX
            && let Some(Slot { number, .. }) = self.draft.patches.next_slot(from)?
        {
            let nodes = file(volume.head(), number)?.zip(self.draft.state.node(number)?);
            if nodes.is_some_and(|(old, new)| new.size >= old.size + LONG_APPEND_BYTES) {
                growing.push(Ok(number));
            }
            from = Slot::new(number + 1, 0);
        }

        if growing.is_empty() { Ok(()) } else { volume.allow_appends(growing) }
    }

    /// The next changed chunks. Moves `from` behind them.
    fn next_batch(
        &mut self,
        read: &mut ReadBase<'_>,
        from: &mut Slot,
    ) -> Result<Vec<(Slot, Vec<u8>)>> {
        let mut batch = Vec::new();
        while batch.len() < BATCH_CHUNKS
            && let Some(slot) = self.draft.patches.next_slot(*from)?
        {
            let Some(node) = self.draft.state.node(slot.number)? else {
                // The log has removed this file later.
                *from = Slot::new(slot.number + 1, 0);
                continue;
            };
            self.prefetch(&[slot])?;
            batch.push((slot, self.content(read, slot, node.chunk_len(slot.index))?));
            *from = Slot::new(slot.number, slot.index + 1);
        }
        Ok(batch)
    }

    /// Prefetches the writes to the first of these slots, and returns how many slots that covers: at least one. If memory
    /// is left, the changed chunks after the last slot follow, because the next call mostly needs those.
    fn prefetch(&mut self, wanted: &[Slot]) -> Result<usize> {
        let covered = wanted.iter().take_while(|slot| self.prefetched.contains(slot)).count();
        let Some(&last) = wanted.last().filter(|_| covered == 0) else { return Ok(covered) };

        let Draft { patches, segments, .. } = &mut self.draft;
        let after = |slot: &Slot| Slot::new(slot.number, slot.index + 1);
        let from_last = std::iter::successors(Some(Ok(last)), |slot: &Result<Slot>| {
            patches.next_slot(after(slot.as_ref().ok()?)).transpose()
        });
        let slots = wanted.iter().copied().map(Ok).chain(from_last.skip(1));
        let taken = segments.prefetch(patches, slots)?;

        let end = taken[wanted.len().min(taken.len())..].last().map_or(last, after);
        self.prefetched = last..end;
        Ok(wanted.len().min(taken.len()))
    }

    /// The first `len` bytes of a chunk. The base is read only if some of its bytes are left.
    fn content(&mut self, read: &mut ReadBase<'_>, slot: Slot, len: usize) -> Result<Vec<u8>> {
        let Draft { state, patches, segments, .. } = &mut self.draft;

        // Later patches overwrite earlier ones. `unpatched` is a mask of the bytes that no patch has covered.
        let mut bytes = vec![0; CHUNK as usize];
        let mut unpatched = vec![u8::MAX; CHUNK as usize];
        let mut has_base = state.chunk(slot.number, slot.index)?.is_some();
        for list in patches.of(slot) {
            for Patch { range, source } in list? {
                unpatched[range.clone()].fill(0);
                match source {
                    Source::Base => has_base = true,
                    Source::Zeros => bytes[range].fill(0),
                    Source::Log(address) => segments.read(address, &mut bytes[range])?,
                }
            }
        }
        bytes.truncate(len);

        // The unpatched bytes are still zeros, so an OR fills them from the base.
        if has_base && unpatched[..bytes.len()].contains(&u8::MAX) {
            let old = read(&self.base, slot)?;
            for ((byte, old), mask) in bytes.iter_mut().zip(old).zip(unpatched) {
                *byte |= old & mask;
            }
        }
        Ok(bytes)
    }
}

/// The most chunks in memory at once.
const BATCH_CHUNKS: usize = if cfg!(test) { 3 } else { 64 };
const LONG_APPEND_BYTES: u64 = if cfg!(test) { CHUNK } else { 1 << 20 };
/// Appends to further files are written twice.
const GROWING_MAX: usize = 4096;
/// The writes to other files are not prefetched, so each guess may decompress the whole log.
const WRONG_GUESSES_MAX: u32 = 64;
