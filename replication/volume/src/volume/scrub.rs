//! Verifies a volume in slices, and repairs its chunks. The volume may change between any two calls.
//!
//! A slice gives only *suspects*: in a live folder, a chunk that differs from the head may be a newer write.

#[cfg(test)]
mod tests;

use hedgerow_replication::{ChunkId, CkptId};

use super::hot::pack_hot;
use super::read::Files;
use super::{Chunk, Slot, Volume, file, file_spot, spot};
use crate::scan::Inodes;
use crate::state::{CHUNK, Difference, Editor, View, chunk_id, diff_from};
use crate::tree::{Keys, Root};
use crate::{Error, Result};

/// Where a scrub continues. It goes through the variants in this order.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum ScrubCursor {
    /// The rows and the files of the head. A pass begins at the default slot.
    Head(Slot),
    /// What a kept state does not share with the next one.
    Kept(CkptId, Slot),
    /// One of the other tables in the index, and a key.
    Table(usize, Vec<u8>),
}

/// The result of [`Volume::check_slice`].
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct CheckedSlice {
    /// The content that was read.
    pub read_bytes: u64,
    /// The chunks that were not found intact.
    pub suspects: Vec<Chunk>,
    /// `None`: the pass is complete.
    pub next: Option<ScrubCursor>,
}

/// What has become of a suspect. A greater value is worse.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
#[non_exhaustive]
pub enum Verdict {
    /// It is intact, or no longer needed.
    Intact,
    /// It was damaged, and is replaced.
    Repaired,
    /// Its live file was changed behind the log. Only a scan may handle that.
    Edited,
    /// It is still damaged.
    Damaged,
}

/// The bytes of a live file that a repair is about to overwrite.
#[derive(Debug)]
#[non_exhaustive]
pub struct Replaced<'a> {
    /// The path in the folder.
    pub path: &'a [u8],
    /// Their position in the file.
    pub offset: u64,
    /// Empty if they cannot be read.
    pub bytes: &'a [u8],
    /// Whether the file has further names, which may be outside of the folder.
    pub has_links: bool,
}

impl Volume {
    /// Reads about `bytes_max` from the disk. [`Error::Damaged`] is about the index.
    pub fn check_slice(&self, from: &ScrubCursor, bytes_max: u64) -> Result<CheckedSlice> {
        self.check_head()?;
        let mut slice = CheckedSlice::default();
        let begin_kept = |id: Option<&CkptId>| match id {
            Some(id) => ScrubCursor::Kept(*id, Slot::default()),
            None => ScrubCursor::Table(0, Vec::new()),
        };
        slice.next = match from {
            ScrubCursor::Head(slot) => {
                if *slot == Slot::default() {
                    self.trees.clear_cache();
                    self.packs.evict_folder();
                }
                let pair = (&Root::default(), self.head());
                let next = self.check_state(pair, *slot, bytes_max, &mut slice)?;
                Some(next.map_or(begin_kept(self.kept().keys().next()), ScrubCursor::Head))
            }
            ScrubCursor::Kept(id, slot) => {
                let (later, base) = self.kept().iter().find(|(other, _)| *other > id).unzip();
                let base = base.unwrap_or(self.head());
                let pair = (base, self.kept().get(id).unwrap_or(base));
                match self.check_state(pair, *slot, bytes_max, &mut slice)? {
                    Some(slot) => Some(ScrubCursor::Kept(*id, slot)),
                    // New states may come as fast as slices, so the newest one ends this part.
                    None => Some(begin_kept(later.filter(|it| {
                        self.kept().keys().next_back() != Some(*it) || base != self.head()
                    }))),
                }
            }
            ScrubCursor::Table(table, key) => self.check_table(*table, key, bytes_max)?,
        };
        Ok(slice)
    }

    /// Checks what `state` does not share with `base`. Returns where to continue.
    fn check_state(
        &self,
        (base, state): (&Root, &Root),
        from: Slot,
        mut left_bytes: u64,
        slice: &mut CheckedSlice,
    ) -> Result<Option<Slot>> {
        let mut files = self.files(self.head());
        let mut evicted = (from.number, from.index / EVICTED_CHUNKS);
        for row in diff_from(base, state, from.number, from.index) {
            match row? {
                (number, Difference::Node { .. }) if left_bytes == 0 => {
                    return Ok(Some(Slot::new(number - 1, u64::MAX)));
                }
                (number, Difference::Chunk { index, new: Some(id), .. }) => {
                    let Some(node) = file(state, number)? else { continue };
                    let window = (number, index / EVICTED_CHUNKS);
                    if std::mem::replace(&mut evicted, window) != window
                        && let Ok(file) = self.fs.open(&file_spot(self.head(), number)?)
                    {
                        file.evict(window.1 * EVICTED_CHUNKS * CHUNK, EVICTED_CHUNKS * CHUNK);
                    }
                    let chunk = Chunk::new(number, &node, index, id);
                    if left_bytes == 0 {
                        return Ok(Some(chunk.slot));
                    }
                    left_bytes = left_bytes.saturating_sub(CHUNK);
                    slice.read_bytes += chunk.len as u64;
                    let is_wrong = chunk.is_in(self.head())? && files.read(&chunk)?.is_none();
                    if is_wrong || self.lacks_packed(&chunk, &mut files)? {
                        slice.suspects.push(chunk);
                    }
                }
                _ => left_bytes = left_bytes.saturating_sub(ROW_BYTES),
            }
        }
        Ok(None)
    }

    fn check_table(&self, table: usize, key: &[u8], bytes_max: u64) -> Result<Option<ScrubCursor>> {
        let all =
            [&self.record.inodes, &self.record.samples, &self.record.places, &self.record.live.hot];
        let Some(root) = all.get(table) else { return Ok(None) };
        for (count, row) in (0..).zip(root.range(Keys::all().starting_at(key))) {
            let (key, _) = row?;
            if count * ROW_BYTES > bytes_max {
                return Ok(Some(ScrubCursor::Table(table, key)));
            }
        }
        Ok(Some(ScrubCursor::Table(table + 1, Vec::new())))
    }

    /// Whether the packs must get this chunk. They may need one of the head too: the guard saves a hot chunk only once.
    fn lacks_packed(&self, chunk: &Chunk, files: &mut Files) -> Result<bool> {
        if chunk.is_in(self.head())? {
            return Ok(self.packs.has(&chunk.id)? && self.packs.get(&chunk.id)?.is_none());
        }
        Ok(self.packs.get(&chunk.id)?.is_none() && files.read(chunk)?.is_none())
    }

    /// Repairs a chunk in the folder, from `copy` or from the packs. The next commit makes that durable.
    ///
    /// A live folder must not have changed since the last closed [`Volume::track`]. Give `may_replace` only for such a
    /// folder. It is asked just before the write, and must refuse unless changes are still held back.
    pub fn repair_file(
        &mut self,
        chunk: &Chunk,
        copy: Option<&[u8]>,
        may_replace: Option<&dyn Fn(&Replaced<'_>) -> bool>,
    ) -> Result<Verdict> {
        self.check_head()?;
        let (state, number) = (self.tracked().clone(), chunk.slot.number);
        if !chunk.is_in(&state)? || self.files(&state).read(chunk)?.is_some() {
            return Ok(Verdict::Intact);
        }
        let (at, meta, copy) =
            (spot(&state, number)?, state.meta(number)?, self.copy_of(chunk, copy)?);
        let table =
            self.record.live.draft.as_mut().map_or(&mut self.record.inodes, |it| &mut it.inodes);
        let mut inodes = Inodes::new(&self.trees, table);
        let known = (inodes.inode(number)?, file(&state, number)?.map(|it| it.size), meta.mtime_ns);
        let status = self.fs.status(&at)?;
        if may_replace.is_some()
            && status.is_none_or(|it| (Some(it.inode), Some(it.size), it.mtime_ns) != known)
        {
            return Ok(Verdict::Edited);
        }
        let Some((status, copy)) = status.zip(copy) else { return Ok(Verdict::Damaged) };
        let (has_proof, file) = (inodes.is_unchanged(number, &status)?, self.fs.edit(&at)?);
        if let Some(may_replace) = may_replace {
            let (path, offset, has_links) = (at.path(), chunk.slot.offset(), status.links > 1);
            let read = || {
                let mut bytes = vec![0; chunk.len];
                file.read_at(offset, &mut bytes).map_or(Vec::new(), |len| bytes[..len].to_vec())
            };
            let bytes = read();
            if !may_replace(&Replaced { path, offset, bytes: &bytes, has_links }) {
                return Ok(Verdict::Damaged);
            }
            // That call may have waited for the disk, and the hold does not stop other programs.
            if file.status()?.mtime_ns != status.mtime_ns {
                return Ok(Verdict::Edited);
            }
            // A write through a mapping need not change the time. The next attempt sets the new bytes aside.
            if has_links && read() != bytes {
                return Ok(Verdict::Damaged);
            }
        }
        self.unsynced = true;
        file.write_at(chunk.slot.offset(), &copy).and(self.fs.set_meta(&at, &meta))?;
        if has_proof {
            // Otherwise the next start would read the whole file, and take further damage for a change.
            inodes.record(number, &file.status()?)?;
            *table = inodes.finish()?;
        }
        if may_replace.is_some() {
            // The guard may have saved the damaged bytes, and saves a hot chunk only once.
            pack_hot(&mut self.packs, &*self.fs, &chunk.id, &copy)?;
        }
        Ok(Verdict::Repaired)
    }

    /// Repairs a chunk of a live folder whose damage has got a hash of its own. `repaired` gives the right content for
    /// the present one, if it can tell. The rest is as for [`Volume::repair_file`].
    #[doc(hidden)]
    pub fn repair_accepted(
        &mut self,
        slot: Slot,
        repaired: &dyn Fn(&[u8]) -> Option<Vec<u8>>,
        may_replace: &dyn Fn(&Replaced<'_>) -> bool,
    ) -> Result<Verdict> {
        let (before, Slot { number, index }) = (self.tracked().clone(), slot);
        let Some(node) = file(&before, number)? else { return Ok(Verdict::Edited) };
        let old_id = before.chunk(number, index)?;
        let old = match old_id {
            Some(id) => self.files(&before).read(&Chunk::new(number, &node, index, id))?,
            None => Some(vec![0; node.chunk_len(index)]),
        };
        let Some(old) = old else { return Ok(Verdict::Damaged) };
        let Some(new) = repaired(&old) else { return Ok(Verdict::Edited) };
        if new == old {
            return Ok(Verdict::Intact);
        }
        let Some(id) = chunk_id(&new) else { return Ok(Verdict::Edited) };

        if old_id.is_some() {
            // The states since the takeover need these bytes, and no guard sees this change.
            self.pack(&old)?;
        }
        let with_right_hash = |state: &Root| {
            let mut editor = Editor::new(&self.trees, state)?;
            editor.set_chunk(number, index, Some(id))?;
            editor.finish()
        };
        let after = with_right_hash(&before)?;
        // Otherwise the repair would count as a change that the service has not made.
        let is_in_head = old_id.is_some() && self.head().chunk(number, index)? == old_id;
        let head = if is_in_head { with_right_hash(self.head())? } else { self.head().clone() };

        self.set_tracked(after)?;
        let verdict =
            self.repair_file(&Chunk::new(number, &node, index, id), Some(&new), Some(may_replace));
        if matches!(verdict, Ok(Verdict::Repaired)) {
            self.record.head = head;
        } else {
            self.set_tracked(before)?;
        }
        verdict
    }

    fn set_tracked(&mut self, state: Root) -> Result<()> {
        let draft = self.record.live.draft.as_mut();
        draft.ok_or_else(|| Error::invalid("this repair needs a scan first"))?.state = state;
        Ok(())
    }

    /// A chunk that the packs still have, also if no kept state needs it.
    #[doc(hidden)]
    pub fn packed(&self, id: &ChunkId) -> Result<Option<Vec<u8>>> {
        self.packs.get(id)
    }

    /// Repairs a chunk outside the folder. One in limbo goes into the packs too. The next commit makes that durable.
    pub fn repair_packed(&mut self, chunk: &Chunk, copy: Option<&[u8]>) -> Result<Verdict> {
        let (mut files, in_head) = (self.files(self.head()), chunk.is_in(self.head())?);
        if !self.lacks_packed(chunk, &mut files)? || !(in_head || self.is_kept(chunk)?) {
            return Ok(Verdict::Intact);
        }
        match self.copy_of(chunk, copy)?.or(files.read(chunk)?) {
            Some(bytes) => self.pack(&bytes).map(|_| Verdict::Repaired),
            None => Ok(Verdict::Damaged),
        }
    }

    /// The kept states that cannot be read because of this chunk.
    pub fn states_without(&self, chunk: &Chunk) -> Result<Vec<CkptId>> {
        if self.packs.get(&chunk.id)?.is_some() || self.files(self.head()).read(chunk)?.is_some() {
            return Ok(Vec::new());
        }
        Ok(self.kept_with(|it| chunk.is_in(it))?.into_iter().collect())
    }

    fn copy_of(&self, chunk: &Chunk, given: Option<&[u8]>) -> Result<Option<Vec<u8>>> {
        let given = given.filter(|it| ChunkId::of(it) == chunk.id).map(<[u8]>::to_vec);
        Ok(given.or(self.packs.get(&chunk.id)?).filter(|it| it.len() == chunk.len))
    }
}

impl Chunk {
    /// Whether a state has this content at this slot.
    pub fn is_in(&self, state: &Root) -> Result<bool> {
        Ok(state.chunk(self.slot.number, self.slot.index)? == Some(self.id))
    }
}

/// What one row of the index counts in a slice.
const ROW_BYTES: u64 = 128;
/// So much of a file leaves the page cache at a time: 8 MiB. Linux keeps a large page that is covered only in part.
const EVICTED_CHUNKS: u64 = 512;
