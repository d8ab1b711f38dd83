//! Frees the space that no kept state and no stage needs.

use hedgerow_replication::CkptId;

use super::Volume;
use crate::fold::{STAGE_RESERVE_BYTES, changes};
use crate::fs::Area;
use crate::state::{self, Difference, Number, View};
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

    /// Stops keeping these states. Their removed files go at once, their undo with the next collection.
    pub fn drop_states(&mut self, ids: &[CkptId]) -> Result<()> {
        self.check_head()?;
        let mut record = self.record.clone();
        let dropped: Vec<_> = ids.iter().filter_map(|id| record.kept.remove(id)).collect();
        self.commit(record)?;
        for change in dropped.iter().flat_map(|state| changes(self.head(), state, 0)) {
            let change = change?;
            if change.adds_file() {
                self.release(change.number)?;
            }
        }
        Ok(())
    }

    /// Frees all garbage now. Costs the differences between successive kept states.
    pub fn collect(&mut self) -> Result<()> {
        self.save()?;
        self.sweep_limbo()?;
        let Self { record, packs, trees, stage, .. } = self;
        // A chunk that differs from the head's is replaced somewhere along this chain.
        let next = record.kept.values().skip(1).chain([&record.head]);
        let rows = record.kept.values().zip(next).flat_map(|(old, new)| state::diff(old, new));
        let undo = rows.filter_map(|row| match row {
            Ok((_, Difference::Chunk { old, .. })) => old.map(Ok),
            other => other.err().map(Err),
        });
        packs.retain(trees, undo.chain(stage.ids()))?;
        // Whole packs go first, because compaction needs space. A committed place without a pack reads as missing.
        self.packs.remove_unused()?;
        self.packs.compact(self.fs.free_bytes()?.saturating_sub(STAGE_RESERVE_BYTES))?;
        self.save()?;
        self.packs.remove_unused()?;
        self.collected_bytes = self.packs.file_bytes();
        Ok(())
    }

    /// Collects when the packs have doubled. Until then, the redo of one fold serves as the undo of the next.
    pub(crate) fn collect_if_due(&mut self) -> Result<()> {
        if self.packs.file_bytes() < 2 * self.collected_bytes + GARBAGE_BYTES {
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

const GARBAGE_BYTES: u64 = if cfg!(test) { 1 << 20 } else { 32 << 20 };
