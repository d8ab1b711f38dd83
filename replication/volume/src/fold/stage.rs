//! Collects new chunks, and changes no byte of the head or of a kept state.
//!
//! The stage is a table from slot to hash, length (`u16`) and a flag: the chunk is *in place*, or in the packs. It does
//! not depend on a target, so the target may change, or come last.
//!
//! A chunk is written in place if its slot lies behind all bytes that a state needs, and has no row yet. So a power cut
//! cannot make a row untrue. Slots without a row may hold anything: the fold makes holes of them.

use std::io::{self, ErrorKind};

use hedgerow_replication::ChunkId;

use super::demand::disk_bytes;
use super::duplicates::Hints;
use super::{Attempt, Change, changes, misfit, was_cut};
use crate::fs::{File, New, Type};
use crate::state::{CHUNK, Number};
use crate::tree::{Editor, Keys, Root};
use crate::volume::{Chunk, Phase, Record, Slot, Volume, file, file_spot};
use crate::{Error, Result};

pub(crate) struct Stage {
    rows: Editor,
    last: Option<Destination>,
    unsaved_bytes: u64,
    pub(super) hints: Hints,
}

/// The file that was staged to last. It is valid until the next commit.
struct Destination {
    number: Number,
    /// The first offset that may be written.
    free_from: u64,
    /// Of a file in limbo, the part that belongs to kept states.
    kept_bytes: u64,
    file: Option<Box<dyn File>>,
}

impl Stage {
    pub(crate) fn new(rows: Editor) -> Self {
        Self { rows, last: None, unsaved_bytes: 0, hints: Hints::default() }
    }

    /// The rows to commit.
    pub(crate) fn flush(&mut self) -> Result<Root> {
        (self.last, self.unsaved_bytes) = (None, 0);
        self.rows.root()
    }

    pub(crate) fn ids(&self) -> impl Iterator<Item = Result<ChunkId>> {
        let rows = self.rows.range(Keys::all());
        let id_of = |value: Vec<u8>| value.first_chunk().copied().map(ChunkId);
        rows.filter_map(move |row| row.map(|(_, value)| id_of(value)).transpose())
    }

    /// The files that have a row, ascending.
    pub(super) fn files(&self) -> impl Iterator<Item = Result<Number>> {
        let numbers = self.rows.range(Keys::all()).map(|row| Ok(Slot::from_key(&row?.0)?.number));

        let mut last = None;
        let mut is_repeated = move |number: &Number| last.replace(*number) == Some(*number);
        numbers.filter(move |number| !number.as_ref().is_ok_and(&mut is_repeated))
    }

    /// The first file from this number on that has a row.
    pub(crate) fn next_file(&self, from: Number) -> Result<Option<Number>> {
        let row = self.rows.first(Keys::all().starting_at(&Slot::new(from, 0).key()))?;
        row.map(|(key, _)| Ok(Slot::from_key(&key)?.number)).transpose()
    }

    pub(super) fn is_in_place(&self, chunk: &Chunk) -> Result<bool> {
        Ok(self.rows.get(&chunk.slot.key())? == Some(row(chunk, true)))
    }

    fn note(&mut self, chunk: &Chunk, in_place: bool) -> Result<()> {
        self.unsaved_bytes += disk_bytes(chunk.len);
        self.rows.put(&chunk.slot.key(), &row(chunk, in_place))
    }
}

fn row(chunk: &Chunk, in_place: bool) -> Vec<u8> {
    [&chunk.id.0[..], &(chunk.len as u16).to_be_bytes(), &[in_place.into()]].concat()
}

fn chunk_of(slot: Slot, bytes: &[u8]) -> Result<Chunk> {
    let has_valid_length = (1..=CHUNK).contains(&(bytes.len() as u64));
    if !has_valid_length || slot.index >= i64::MAX as u64 / CHUNK {
        return Err(misfit(slot));
    }
    Ok(Chunk { slot, id: ChunkId::of(bytes), len: bytes.len() })
}

impl Volume {
    /// The state of the last [`Volume::aim`], until a fold or an abort. Derive a newer target from it: the stage knows
    /// files by their numbers.
    pub fn target(&self) -> Option<&Root> {
        Some(&self.record.target).filter(|target| !target.is_empty())
    }

    /// Stores the target, and allows appends to the files that grow in it.
    pub fn aim(&mut self, target: &Root) -> Result<()> {
        let head = self.head().clone();
        let if_growing = |change: Change<'_>| {
            let (old, new) = change.old_file().zip(change.new_file())?;
            (new.size > old.size.next_multiple_of(CHUNK)).then_some(change.number)
        };
        let growing =
            changes(&head, target, 0).filter_map(|change| change.map(if_growing).transpose());
        self.note_growing(growing, target.clone())
    }

    /// Notes durably that these files of the head may grow. Appends to other files are written twice.
    pub fn allow_appends(&mut self, files: impl IntoIterator<Item = Result<Number>>) -> Result<()> {
        self.note_growing(files.into_iter(), self.record.target.clone())
    }

    fn note_growing(
        &mut self,
        files: impl Iterator<Item = Result<Number>>,
        target: Root,
    ) -> Result<()> {
        self.check_head()?;

        let rows = files.map(|number| {
            let number = number?;
            if self.is_cut(number)? {
                // An append would hide that.
                return Err(was_cut(&file_spot(self.head(), number)?));
            }
            Ok((Slot::new(number, 0).key().to_vec(), Some(Vec::new())))
        });
        let growing = self.trees.apply(&self.record.growing, rows)?;

        self.commit(Record { growing, target, ..self.record.clone() })
    }

    /// Whether a file of the head is missing or too short.
    fn is_cut(&self, number: Number) -> Result<bool> {
        let Some(node) = file(self.head(), number)? else { return Ok(false) };
        let status = self.fs.status(&file_spot(self.head(), number)?)?;
        Ok(status.is_none_or(|found| found.kind != Type::File || found.size < node.size))
    }

    /// Examines up to `max` new chunks of `target`, and stages those that the volume has somewhere. Returns the others,
    /// and the slot at which to continue. It may leave out the copy of a chunk that it has returned: the fold stages that.
    pub fn lacking(
        &mut self,
        target: &Root,
        from: Slot,
        max: usize,
    ) -> Result<(Vec<Chunk>, Option<Slot>)> {
        self.check_head()?;

        let head = self.head().clone();
        let mut lacking = Vec::new();
        let mut left = max.max(1);
        for change in changes(&head, target, from.number) {
            let change = change?;
            let Some(node) = change.new_file() else { continue };
            let first_index = if change.number == from.number { from.index } else { 0 };
            for chunk in change.chunks(first_index) {
                let (index, _, Some(id)) = chunk? else { continue };
                let chunk = Chunk::new(change.number, node, index, id);
                if left == 0 {
                    return Ok((lacking, Some(chunk.slot)));
                }
                left -= 1;

                self.stage.hints.note(target, &chunk)?;
                if !self.stage_locally(target, &chunk)? && !self.awaits_original(target, &chunk)? {
                    lacking.push(chunk);
                }
            }
        }
        Ok((lacking, None))
    }

    /// Stages one chunk, and returns its hash. It is durable after [`Volume::save`].
    pub fn put(&mut self, slot: Slot, bytes: &[u8]) -> Result<ChunkId> {
        self.check_head()?;
        let chunk = chunk_of(slot, bytes)?;
        if !self.stage.is_in_place(&chunk)? {
            let in_place = self.write_in_place(slot, bytes)?;
            if !in_place {
                // The chunk waits in the packs as redo, and the fold writes it.
                self.check_space(STAGE_RESERVE_BYTES)?;
                self.packs.put(&chunk.id, bytes)?;
            }
            self.stage.note(&chunk, in_place)?;
        }
        Ok(chunk.id)
    }

    /// Stages a chunk that [`Volume::lacking`] has returned, and refuses other bytes.
    pub fn put_checked(&mut self, chunk: &Chunk, bytes: &[u8]) -> Result<()> {
        if bytes.len() != chunk.len || self.put(chunk.slot, bytes)? != chunk.id {
            return Err(misfit(chunk.slot));
        }
        Ok(())
    }

    /// As [`Volume::put_checked`] for each chunk. Neighbours share one write, for which the kernel takes larger pages.
    #[doc(hidden)]
    pub fn put_all(&mut self, chunks: &[(Chunk, Vec<u8>)]) -> Result<()> {
        self.check_head()?;
        let are_neighbours = |(one, _): &(Chunk, _), (next, _): &(Chunk, _)| {
            one.len as u64 == CHUNK
                && next.slot.number == one.slot.number
                && next.slot.index.checked_sub(1) == Some(one.slot.index)
        };

        for run in chunks.chunk_by(are_neighbours) {
            if !self.are_free(run.iter().map(|(chunk, _)| chunk.slot))? {
                run.iter().try_for_each(|(chunk, bytes)| self.put_checked(chunk, bytes))?;
                continue;
            }

            for (chunk, bytes) in run {
                if chunk_of(chunk.slot, bytes)? != *chunk {
                    return Err(misfit(chunk.slot));
                }
            }
            self.write_run(run[0].0.slot, &Vec::from_iter(run.iter().map(|(_, it)| &it[..])))?;
            run.iter().try_for_each(|(chunk, _)| self.stage.note(chunk, true))?;
        }
        Ok(())
    }

    /// The disk space of the chunks that were staged since the last commit.
    pub fn unsaved_bytes(&self) -> u64 {
        self.stage.unsaved_bytes
    }

    /// Makes the stage durable.
    pub fn save(&mut self) -> Result<()> {
        self.check_head()?;
        self.commit(self.record.clone())
    }

    /// Discards the stage, and cuts its appends off. The folder is then exactly the head.
    pub fn abort(&mut self) -> Result<()> {
        self.check_head()?;
        let had_rows = self.stage.next_file(0)?.is_some();

        // A file that another program has cut stays as it is, so that a scan notices it.
        let mut growing = self.trees.edit(&self.record.growing);
        for row in self.record.growing.range(Keys::all()) {
            let (key, _) = row?;
            if self.is_cut(Slot::from_key(&key)?.number)? {
                growing.remove(&key)?;
            }
        }
        let growing = growing.root()?;

        // The rows go before their bytes.
        self.stage = Stage::new(self.trees.edit(&Root::default()));
        self.commit(Record { target: Root::default(), growing, ..self.record.clone() })?;
        self.sweep_limbo()?;

        if !self.record.growing.is_empty() {
            // A fold to the head itself gives each growing file its size and metadata back.
            let target = self.head().clone();
            self.commit(Record { phase: Phase::Attach, target, ..self.record.clone() })?;
            self.finish_fold(Attempt::First)?;
        }

        if had_rows { self.collect() } else { Ok(()) }
    }

    /// Stages the chunk if the volume has its bytes somewhere. Returns whether it is staged now.
    pub(super) fn stage_locally(&mut self, target: &Root, chunk: &Chunk) -> Result<bool> {
        if self.stage.is_in_place(chunk)? {
            return Ok(true);
        }
        if self.is_in_removed_file(chunk)? {
            return self.stage.note(chunk, true).map(|()| true);
        }

        if let Some(bytes) = self.packs.get(&chunk.id)? {
            if bytes.len() != chunk.len {
                return Err(misfit(chunk.slot));
            }
            let in_place = self.write_in_place(chunk.slot, &bytes)?;
            return self.stage.note(chunk, in_place).map(|()| true);
        }

        // The bytes may be in another slot, or in the part of this file that a kept state has.
        let is_kept = chunk.slot.offset() < self.destination(chunk.slot.number)?.kept_bytes;
        let slots = self.duplicates(target, chunk)?.into_iter().flatten();
        for slot in slots.chain(is_kept.then_some(chunk.slot)) {
            if let Some(bytes) = self.files(self.head()).read(&Chunk { slot, ..*chunk })? {
                return self.put(chunk.slot, &bytes).map(|_| true);
            }
        }
        Ok(false)
    }

    /// Whether a file in limbo has the chunk for a kept state. A short one does not count: the fold may cut the file in
    /// its last sector, and must be able to write that again.
    fn is_in_removed_file(&mut self, chunk: &Chunk) -> Result<bool> {
        Ok(chunk.len as u64 == CHUNK
            && chunk.slot.offset() < self.destination(chunk.slot.number)?.kept_bytes
            && self.files(self.head()).read(chunk)?.is_some())
    }

    /// Returns false if the slot must not be written.
    fn write_in_place(&mut self, slot: Slot, bytes: &[u8]) -> Result<bool> {
        let is_free = self.are_free([slot])?;
        if is_free {
            self.write_run(slot, &[bytes])?;
        }
        Ok(is_free)
    }

    /// Whether all of these slots may be written.
    fn are_free(&mut self, slots: impl IntoIterator<Item = Slot>) -> Result<bool> {
        for slot in slots {
            let is_needed_by_state = slot.offset() < self.destination(slot.number)?.free_from;
            if is_needed_by_state || self.stage.rows.get(&slot.key())?.is_some() {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Writes chunks to the free slots from `first` on. Only the last one may be short.
    fn write_run(&mut self, first: Slot, chunks: &[&[u8]]) -> Result<()> {
        let len: u64 = chunks.iter().map(|bytes| bytes.len() as u64).sum();
        self.check_space(STAGE_RESERVE_BYTES + len.saturating_sub(CHUNK))?;
        self.unsynced = true;
        let file = match self.destination(first.number)?.file.take() {
            Some(file) => file,
            None => self.edit_or_create(first.number)?,
        };

        file.write_parts_at(first.offset(), chunks)?;
        // Earlier chunks may be lost too, so their rows must never be committed.
        file.after_append(first.offset(), len).inspect_err(|_| self.commit_failed = true)?;
        let (end, rest) = (first.offset() + len, len.next_multiple_of(CHUNK) - len);
        if rest > 0 && file.next_data(end)?.is_some() {
            // Unsaved bytes of an earlier stage. Cutting them off later could tear the last chunk.
            file.punch(end, rest)?;
        }

        self.destination(first.number)?.file = Some(file);
        Ok(())
    }

    fn edit_or_create(&self, number: Number) -> Result<Box<dyn File>> {
        let at = file_spot(self.head(), number)?;
        if file(self.head(), number)?.is_none() && self.fs.status(&at)?.is_none() {
            self.fs.create(&at, New::File)?;
        }
        Ok(self.fs.edit(&at)?)
    }

    /// Where this file may be written. Chunks mostly come file by file, so the last answer is kept.
    fn destination(&mut self, number: Number) -> Result<&mut Destination> {
        if let Some(last) = self.stage.last.take().filter(|last| last.number == number) {
            return Ok(self.stage.last.insert(last));
        }

        let may_grow = self.record.growing.get(&Slot::new(number, 0).key())?.is_some();
        let (free_from, kept_bytes) = match file(self.head(), number)? {
            Some(node) => (if may_grow { node.size } else { u64::MAX }, 0),
            None => self.kept_size(number)?.map_or((0, 0), |size| (size, size)),
        };
        Ok(self.stage.last.insert(Destination { number, free_from, kept_bytes, file: None }))
    }

    pub(crate) fn check_space(&self, needed: u64) -> Result<()> {
        let free = self.fs.free_bytes()?;
        if free >= needed {
            return Ok(());
        }
        let why = format!("the next snapshot needs {needed} free bytes, and {free} are left");
        Err(Error::Full(io::Error::new(ErrorKind::StorageFull, why)))
    }
}

/// The stage leaves this much free, so that commits which free space are still possible.
pub(crate) const STAGE_RESERVE_BYTES: u64 = 8 << 20;
