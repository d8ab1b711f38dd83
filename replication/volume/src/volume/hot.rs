//! Keeps a copy of each saved or changed chunk of a hot extent in the packs, because the service overwrites it without notice.
//!
//! A full disk or an eviction leaves extents without those copies. The next scan packs them again, so that new states
//! are safe. The row of an extent holds its [`Copies`].

use hedgerow_replication::ChunkId;

use super::rescan::Draft;
use super::{Chunk, Volume, file};
use crate::Result;
use crate::fold::STAGE_RESERVE_BYTES;
use crate::fs::Fs;
use crate::guard::Extent;
use crate::packs::Packs;
use crate::scan::Inodes;
use crate::state::{CHUNK, View as _};
use crate::tree::Keys;

/// The refills of one capture take at most this part of the free space, as the hot extents do at a cut.
const FREE_PART: u64 = 4;
/// This much of the free space does not count, so that a refill does not take back what an eviction has freed.
const SPARED_BYTES: u64 = if cfg!(test) { 0 } else { 64 << 20 };

/// Which of the saved or changed chunks of a hot extent the packs have.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Copies {
    /// Any chunk may be missing.
    Incomplete,
    /// Those of the last scan. A chunk of the head may be missing.
    Refilled,
    /// Those of the head, and of each later scan.
    Complete,
}

impl Copies {
    pub(super) fn row(self) -> &'static [u8] {
        match self {
            Self::Incomplete => &[],
            Self::Complete => &[1],
            Self::Refilled => &[2],
        }
    }
}

impl Volume {
    /// Whether a lack of space may have let the service overwrite chunks without a copy. Ask before [`Volume::settle`].
    #[doc(hidden)]
    pub fn may_lack_hot_copies(&self) -> bool {
        let mut rows = self.record.live.hot.range(Keys::all());
        rows.any(|row| row.is_ok_and(|(_, copies)| copies != Copies::Complete.row()))
    }

    /// Notes that the packs may lack chunks of any hot extent.
    pub(super) fn mark_incomplete(&mut self) -> Result<()> {
        self.replace_copies(&[Copies::Complete, Copies::Refilled], Copies::Incomplete)
    }

    /// Call this when the refilled scan is the head.
    pub(super) fn complete_refill(&mut self) -> Result<()> {
        self.replace_copies(&[Copies::Refilled], Copies::Complete)
    }

    fn replace_copies(&mut self, old: &[Copies], new: Copies) -> Result<()> {
        let mut hot = self.trees.edit(&self.record.live.hot);
        for row in self.record.live.hot.range(Keys::all()) {
            let (key, copies) = row?;
            if old.iter().any(|old| copies == old.row()) {
                hot.put(&key, new.row())?;
            }
        }
        self.record.live.hot = hot.root()?;
        Ok(())
    }

    /// Packs the chunks of `draft` that incomplete extents lack, as far as they fit.
    pub(super) fn refill_hot(&mut self, draft: &mut Draft) -> Result<()> {
        let rows = self.record.live.hot.clone();
        let mut hot = self.trees.edit(&rows);
        let allowed_bytes = self.fs.free_bytes()?.saturating_sub(SPARED_BYTES) / FREE_PART;

        for row in rows.range(Keys::all()) {
            let (key, copies) = row?;
            if copies == Copies::Incomplete.row()
                && draft.refilled_bytes < allowed_bytes
                && let Some(extent) = Extent::from_key(&key)
                && self.refill_extent(extent, draft)?
            {
                hot.put(&key, Copies::Refilled.row())?;
            }
        }
        self.record.live.hot = hot.root()?;
        Ok(())
    }

    /// Returns whether the packs have all its chunks now.
    fn refill_extent(&mut self, extent: Extent, draft: &mut Draft) -> Result<bool> {
        let number = Inodes::new(&self.trees, &draft.inodes).number(extent.inode)?;
        let Some(number) = number else { return Ok(true) };
        let Some(node) = file(&draft.state, number)? else { return Ok(true) };

        let indexes = extent.bytes().start / CHUNK..extent.bytes().end / CHUNK;
        let mut files = self.files(&draft.state);
        for chunk in draft.state.chunks(number, indexes) {
            let (index, id) = chunk?;
            if self.packs.get(&id)?.is_some() {
                continue;
            }

            // The service may have changed or moved the file since the scan. The next scan tries again.
            let Ok(Some(bytes)) = files.read(&Chunk::new(number, &node, index, id)) else {
                return Ok(false);
            };
            if !pack_hot(&mut self.packs, &*self.fs, &id, &bytes)? {
                return Ok(false);
            }
            draft.refilled_bytes += CHUNK;
        }
        Ok(true)
    }
}

/// A full disk must not stop new states. A state that misses this chunk is found lost once the chunk is overwritten.
/// Returns whether the packs have the chunk.
pub(super) fn pack_hot(packs: &mut Packs, fs: &dyn Fs, id: &ChunkId, bytes: &[u8]) -> Result<bool> {
    if fs.free_bytes()? < STAGE_RESERVE_BYTES {
        Ok(false)
    } else {
        packs.put(id, bytes).map(|()| true)
    }
}
