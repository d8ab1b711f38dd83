//! Keeps states through the packs alone: before an unguarded change of the folder, or without a fold.

use std::collections::VecDeque;
use std::sync::Arc;

use hedgerow_replication::restore::RestoreOptions;
use hedgerow_replication::{ChunkId, CkptId};
use hedgerow_sys::beneath::Folder;

use super::read::Files;
use super::{Chunk, Slot, Volume, file};
use crate::fold::{STAGE_RESERVE_BYTES, changes};
use crate::fs::OsFs;
use crate::state::{self, CHUNK, Node, Number, Queue, View};
use crate::tree::Root;
use crate::{Error, Result};

impl Volume {
    /// Packs what kept states need of the files at or below `path`. The head must be what the folder holds.
    ///
    /// It lasts until a fold, or until [`Volume::settle`] keeps a state with a label, as of a running service.
    /// Chunks that are gone already are skipped.
    pub fn secure(&mut self, path: &[u8]) -> Result<()> {
        self.secure_files(self.queue_of(path)?, self.files(self.head()))
    }

    /// As [`Volume::secure`], for the smallest and shallowest files that fit `bytes_max` and a quarter of the free space.
    /// It looks at `entries_max` entries, level by level.
    pub fn secure_small(&mut self, bytes_max: u64, entries_max: usize) -> Result<()> {
        self.check_head()?;
        let fits = self.head().totals()?.entries <= entries_max as u64;
        let per_folder = if fits { entries_max } else { entries_max.div_ceil(FOLDER_PART) };
        let mut waiting = VecDeque::from([(state::ROOT, 0)]);
        let (mut entries_left, mut found) = (entries_max, Vec::new());
        while let Some((number, depth)) = waiting.pop_front() {
            if let Some(Node { size, .. }) = file(self.head(), number)? {
                found.push((size.saturating_mul(2_u64.saturating_pow(depth)), size, number));
                continue;
            }
            for child in self.head().children(number).take(per_folder.min(entries_left)) {
                waiting.push_back((child?.1, depth + 1));
                entries_left -= 1;
            }
        }
        found.sort_unstable();
        let spare = self.fs.free_bytes()?.saturating_sub(STAGE_RESERVE_BYTES);
        let (mut bytes_left, mut chosen) =
            (bytes_max.min(spare / FREE_PART), Queue::new(&self.trees));
        for (_, size, number) in found {
            if let Some(rest) = bytes_left.checked_sub(size) {
                bytes_left = rest;
                chosen.push(&number)?;
            }
        }
        self.secure_files(chosen, self.files(self.head()))
    }

    /// As [`Volume::secure`] for all files. It reads them in `copy`, which may be on another disk.
    pub fn secure_from(&mut self, copy: Folder) -> Result<()> {
        let mut files = self.files(self.head());
        files.fs = Arc::new(OsFs::plain(copy, RestoreOptions { ignore_owners: true })?);
        self.secure_files(self.queue_of(b"")?, files)
    }

    fn secure_files(&mut self, mut left: Queue<Number>, mut files: Files) -> Result<()> {
        self.check_head()?;
        let head = self.head().clone();
        let mut secured = self.trees.edit(&self.record.live.secured);
        while let Some((number, node)) = next_file(&head, &mut left)? {
            secured.put(&Slot::new(number, 0).key(), &[])?;
            for chunk in head.chunks(number, 0..u64::MAX) {
                let chunk = chunk.map(|(index, id)| Chunk::new(number, &node, index, id))?;
                if self.is_kept(&chunk)?
                    && let Some(bytes) = files.read(&chunk)?
                {
                    self.pack(&bytes)?;
                }
            }
        }
        self.record.live.secured = secured.root()?;
        self.save()
    }

    /// The most space that [`Volume::secure`] takes. It reads no content.
    pub fn bytes_to_secure(&self, path: &[u8]) -> Result<u64> {
        let (mut left, mut bytes) = (self.queue_of(path)?, 0);
        while let Some((number, node)) = next_file(self.head(), &mut left)? {
            for chunk in self.head().chunks(number, 0..u64::MAX) {
                let chunk = chunk.map(|(index, id)| Chunk::new(number, &node, index, id))?;
                if self.is_kept(&chunk)? && !self.packs.has(&chunk.id)? {
                    bytes += chunk.len as u64;
                }
            }
        }
        Ok(bytes)
    }

    /// Puts a chunk into the packs, for [`Volume::keep_as`]. Until then, a collection spares it only if it belongs to
    /// the state of the last [`Volume::lacking_to_keep`].
    pub fn pack(&mut self, bytes: &[u8]) -> Result<ChunkId> {
        self.check_open()?;
        if !(1..=CHUNK).contains(&(bytes.len() as u64)) {
            return Err(Error::invalid(format!(
                "a chunk has 1 to {CHUNK} bytes, not {}",
                bytes.len()
            )));
        }
        let id = ChunkId::of(bytes);
        if self.packs.get(&id)?.is_none() {
            self.check_space(STAGE_RESERVE_BYTES).inspect_err(|_| self.garbage_bytes += CHUNK)?;
            self.packs.put(&id, bytes)?;
        }
        Ok(id)
    }

    /// Examines up to `max` chunks in which `state` differs from the head. Returns those that must be packed before it
    /// can be kept, and the slot at which to continue.
    pub fn lacking_to_keep(
        &mut self,
        state: &Root,
        from: Slot,
        max: usize,
    ) -> Result<(Vec<Chunk>, Option<Slot>)> {
        self.check_head()?;
        self.record.live.incoming = state.clone();
        let (mut files, mut lacking, mut left) = (self.files(self.head()), Vec::new(), max.max(1));
        for change in changes(self.head(), state, from.number) {
            let change = change?;
            let (number, Some(node)) = (change.number, change.new_file()) else { continue };
            let in_limbo = change.adds_file() && self.kept_size(number)?.is_some();
            let first = if number == from.number { from.index } else { 0 };
            for chunk in state::chunk_diff(self.head(), state, number, first) {
                let (index, _, Some(id)) = chunk? else { continue };
                let chunk = Chunk::new(number, node, index, id);
                if left == 0 {
                    return Ok((lacking, Some(chunk.slot)));
                }
                left -= 1;
                let is_packed = self.packs.get(&id)?.is_some_and(|it| it.len() == chunk.len);
                if !(is_packed || (in_limbo && files.read(&chunk)?.is_some())) {
                    lacking.push(chunk);
                }
            }
        }
        Ok((lacking, None))
    }

    /// Keeps a state that is kept under another id, or that lacks no chunk. The folder does not change.
    pub fn keep_as(&mut self, id: CkptId, state: &Root) -> Result<()> {
        self.check_head()?;
        let is_whole = state == self.head() || self.kept().values().any(|it| it == state);
        let mut next = (!is_whole).then(Slot::default);
        while let Some(from) = next {
            let lacking;
            (lacking, next) = self.lacking_to_keep(state, from, BATCH_CHUNKS)?;
            if state.is_empty() || !lacking.is_empty() {
                return Err(Error::invalid(format!(
                    "the snapshot {id} lacks data: fetch it again"
                )));
            }
        }
        let mut record = self.record.clone();
        record.keep(id, state.clone())?;
        if record.live.incoming == *state {
            record.live.incoming = Root::default();
        }
        self.commit(record)
    }

    pub(crate) fn is_kept(&self, chunk: &Chunk) -> Result<bool> {
        for state in self.kept().values().rev() {
            if chunk.is_in(state)? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn queue_of(&self, path: &[u8]) -> Result<Queue<Number>> {
        let mut queue = Queue::new(&self.trees);
        if let Some(number) = self.head().resolve(path)?.filter(|_| !self.kept().is_empty()) {
            queue.push(&number)?;
        }
        Ok(queue)
    }
}

/// The next plain file at or below the entries in `left`.
fn next_file(state: &Root, left: &mut Queue<Number>) -> Result<Option<(Number, Node)>> {
    while let Some(number) = left.pop()? {
        if let Some(node) = file(state, number)? {
            return Ok(Some((number, node)));
        }
        state.children(number).try_for_each(|child| left.push(&child?.1))?;
    }
    Ok(None)
}

/// One folder gets only this part of the entries, so that it cannot hide the other folders.
const FOLDER_PART: usize = 10;
/// Small files get only this part of the free space.
const FREE_PART: u64 = 4;
const BATCH_CHUNKS: usize = 1024;
