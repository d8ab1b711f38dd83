//! Frees the space that no kept state and no stage needs.

use hedgerow_replication::{ChunkId, CkptId};

use super::{Record, Slot, Volume};
use crate::fold::STAGE_RESERVE_BYTES;
use crate::fs::Area;
use crate::guard::Extent;
use crate::scan::Inodes;
use crate::state::{self, CHUNK, Difference, Kind, Number, Stream, View};
use crate::tree::{Keys, Root, Trees};
use crate::{Error, Result};

/// Where the space of a volume goes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Space {
    /// The sizes of the files of the head, with their holes.
    pub head_bytes: u64,
    /// Removed files of kept states, and new files of the stage.
    pub limbo_bytes: u64,
    /// Undo, redo, and garbage that waits for a collection.
    pub pack_bytes: u64,
    /// The index.
    pub index_bytes: u64,
    /// What is left on the file system of the folder.
    pub free_bytes: u64,
}

impl Volume {
    /// Costs one `lstat` for each file in limbo.
    pub fn space(&self) -> Result<Space> {
        self.check_head()?;
        let (limbo, mut limbo_bytes) = (Area::Limbo.root(), 0);
        for name in self.fs.list(&limbo)? {
            limbo_bytes += self.fs.status(&limbo.join(&name?))?.map_or(0, |it| it.disk_bytes);
        }
        Ok(Space {
            head_bytes: self.head().totals()?.bytes,
            limbo_bytes,
            pack_bytes: self.packs.file_bytes(),
            index_bytes: self.trees.file_bytes(),
            free_bytes: self.fs.free_bytes()?,
        })
    }

    /// On a full disk, frees the space that the volume has reserved. The next commit reserves it again, if it fits.
    #[doc(hidden)]
    pub fn release_reserve(&mut self) {
        self.reserve.release_if_full(&*self.fs);
    }

    /// Stops keeping these states, also on a full disk. Their removed files go at once, their undo when it is worth a
    /// collection. Each costs its difference to the next state.
    pub fn drop_states(&mut self, ids: &[CkptId]) -> Result<()> {
        self.check_head()?;
        let mut record = self.record.clone();
        let dropped: Vec<_> = ids.iter().filter_map(|id| record.kept.remove_entry(id)).collect();
        if !dropped.is_empty() {
            self.reserve.release_if_full(&*self.fs);
        }
        self.commit(record)?;
        for (id, state) in dropped {
            let next = self.kept().range(id..).next().map_or(self.head(), |(_, next)| next);
            for row in replaced(&state, next) {
                match row? {
                    (number, Difference::Node { old: Some(old), new })
                        if old.kind == Kind::File
                            && new.as_ref().is_none_or(|new| new.kind != Kind::File) =>
                    {
                        self.release(number)?
                    }
                    (_, Difference::Chunk { old: Some(id), .. }) => {
                        self.garbage_bytes += self.packs.stored_bytes(&id)?
                    }
                    _ => {}
                }
            }
        }
        self.collect_if_due()
    }

    /// Frees all garbage now. Costs the differences between successive kept states.
    pub fn collect(&mut self) -> Result<()> {
        self.save()?;
        self.sweep_limbo()?;
        let Self { record, packs, trees, stage, .. } = self;
        // A chunk that differs from the head's is replaced somewhere along this chain.
        let next = record.kept.values().skip(1).chain([&record.head]);
        let coming = record.live.draft.iter().map(|it| &it.state).chain([&record.live.incoming]);
        let pairs = record.kept.values().zip(next).chain(coming.map(|it| (it, &record.head)));
        let rows = pairs.flat_map(|(old, new)| replaced(old, new));
        let undo = rows.filter_map(|row| match row {
            Ok((_, Difference::Chunk { old, .. })) => old.map(Ok),
            other => other.err().map(Err),
        });
        packs.retain(trees, undo.chain(stage.ids()).chain(exposed(record, trees)))?;
        // Whole packs go first, because compaction needs space. A committed place without a pack reads as missing.
        self.packs.remove_unused()?;
        self.packs.compact(self.fs.free_bytes()?.saturating_sub(STAGE_RESERVE_BYTES))?;
        self.save()?;
        self.packs.remove_unused()?;
        (self.collected_bytes, self.garbage_bytes) = (self.packs.file_bytes(), 0);
        Ok(())
    }

    /// Collects when the packs have doubled, when too much of them is garbage, or when the disk needs the space. Until
    /// then, the redo of one fold serves as the undo of the next.
    pub fn collect_if_due(&mut self) -> Result<()> {
        let packed = self.packs.file_bytes();
        let spare = self.fs.free_bytes()?.saturating_sub(2 * STAGE_RESERVE_BYTES);
        // A collection copies the undo and drops the last redo, so it is rare on a disk with much space.
        let tolerated =
            (packed.max(GARBAGE_BYTES).min(spare) / 4).max(GARBAGE_BYTES.min(spare / 32));
        if packed < 2 * self.collected_bytes + GARBAGE_BYTES
            && self.garbage_bytes.min(packed) <= tolerated
        {
            return Ok(());
        }
        match self.collect() {
            Err(Error::Full(_)) if !self.must_reopen() => Ok(()),
            result => result,
        }
    }

    pub(crate) fn sweep_limbo(&self) -> Result<()> {
        for name in self.fs.list(&Area::Limbo.root())? {
            if let Ok(number) = String::from_utf8_lossy(&name?).parse() {
                self.release(number)?;
            }
        }
        Ok(())
    }

    /// Removes a file from limbo, unless it is needed.
    pub(crate) fn release(&self, number: Number) -> Result<()> {
        if self.stage.next_file(number)? != Some(number) && self.kept_size(number)?.is_none() {
            self.fs.remove(&Area::Limbo.numbered(number))?;
        }
        Ok(())
    }
}

/// The differences of two states, without the entries that are newer than `old`.
fn replaced(old: &Root, new: &Root) -> Stream<(Number, Difference)> {
    if old.is_empty() {
        return Box::new(std::iter::empty());
    }
    let end = old.totals().map_or(Number::MAX, |totals| totals.next);
    Box::new(state::diff(old, new).take_while(move |row| !row.as_ref().is_ok_and(|it| it.0 >= end)))
}

/// The chunks of the head that may leave the folder without notice: hot and secured ones.
fn exposed(record: &Record, trees: &Trees) -> impl Iterator<Item = Result<ChunkId>> {
    let inodes = Inodes::new(trees, &record.inodes);
    let hot = record.live.hot.range(Keys::all()).map(move |row| -> Result<_> {
        let Some(extent) = Extent::from_key(&row?.0) else { return Ok(None) };
        let indexes = extent.bytes().start / CHUNK..extent.bytes().end / CHUNK;
        Ok(inodes.number(extent.inode)?.map(|number| (number, indexes)))
    });
    let secured = record.live.secured.range(Keys::all()).take_while(|_| !record.kept.is_empty());
    let secured = secured.map(|row| Ok((Slot::from_key(&row?.0)?.number, 0..u64::MAX)));
    let chunks = hot.filter_map(Result::transpose).chain(secured).flat_map(|part| match part {
        Ok((number, indexes)) => record.head.chunks(number, indexes),
        Err(error) => Box::new(std::iter::once(Err(error))),
    });
    chunks.map(|chunk| Ok(chunk?.1))
}

const GARBAGE_BYTES: u64 = if cfg!(test) { 1 << 20 } else { 32 << 20 };
