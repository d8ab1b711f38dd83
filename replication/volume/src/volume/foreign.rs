//! Finds changes that the service has not made: an edit by hand, or damage that the [verifier](super::Verifier) could not
//! keep out of a scan. No scrub can find them later, because the next state has their hashes.
//!
//! The guard saves a chunk before its first change, and scans pack each later version. So the old content of a changed
//! chunk must be in the packs, and must differ from the new content only where the log has a change.

use std::cell::LazyCell;
use std::ops::Range;

use hedgerow_replication::ChunkId;
use hedgerow_replication::log::Touched;

use super::hot::Copies;
use super::{Chunk, Volume};
use crate::Result;
use crate::fold::changes;
use crate::guard::{EXTENT, Extent};
use crate::scan::Inodes;
use crate::state::{self, CHUNK, Number, View};
use crate::tree::Keys;

impl Volume {
    /// The first file in which [`Volume::tracked`] has changes that the service has not made. Call it after a closed
    /// scan, if the guard has no gap. `written` gives the [exact](Touched::exactly_between) changes since the head.
    /// `doubts_hot_files`: in a file that the service has overwritten, new times do not show an edit.
    pub fn foreign_change(
        &self,
        doubts_hot_files: bool,
        written: impl FnOnce() -> Option<Touched>,
    ) -> Result<Option<Number>> {
        let (head, live, written) = (self.head(), &self.record.live, LazyCell::new(written));
        let Some(draft) = live.draft.as_ref().filter(|_| !head.is_empty()) else { return Ok(None) };
        let tables = [&self.record.inodes, &draft.inodes].map(|it| Inodes::new(&self.trees, it));
        let first_new = head.totals()?.next;
        for change in changes(head, &draft.state, 0) {
            let change = change?;
            let number = change.number;
            if number >= first_new {
                break;
            }
            let (Some(node), Some(inode)) = (change.old_file(), tables[1].inode(number)?) else {
                continue;
            };
            if tables[0].inode(number)? != Some(inode) {
                continue;
            }
            // The guard ignores the bytes that were added after the last cut.
            let at_cut = Some(&live.at_cut).filter(|it| !it.is_empty()).unwrap_or(head);
            let guarded_bytes = super::file(at_cut, number)?.map_or(0, |it| it.size);
            let content = |it: &state::Node| (it.size, it.stamp.mtime_ns);
            // If neither holds, the times show an edit.
            let may_be_damage = change.new_file().map(content) == Some(content(node))
                || doubts_hot_files
                    && live.hot.range(Keys::prefix(&inode.to_be_bytes())).next().is_some();
            for chunk in state::chunk_diff(head, &draft.state, number, 0) {
                let (index, old, new) = chunk?;
                let bytes = index * CHUNK..node.size.min((index + 1) * CHUNK);
                if bytes.is_empty() {
                    break;
                }
                let extent = Extent { inode, index: bytes.start / EXTENT };
                let is_damaged = match (live.hot.get(&extent.key())?, old) {
                    (None, _) => may_be_damage && bytes.start < guarded_bytes,
                    (Some(mark), Some(id)) if !self.packs.has(&id)? => {
                        mark == Copies::Complete.row()
                            && self.is_kept(&Chunk::new(number, node, index, id))?
                    }
                    _ => {
                        let gaps = written.as_ref().map(|it| it.unchanged(inode, bytes));
                        self.differ_in(&gaps.unwrap_or_default(), old, new)?
                    }
                };
                if is_damaged {
                    return Ok(Some(number));
                }
            }
        }
        Ok(None)
    }

    /// Whether two versions of a chunk are known to differ in these bytes of their file.
    fn differ_in(
        &self,
        ranges: &[Range<u64>],
        old: Option<ChunkId>,
        new: Option<ChunkId>,
    ) -> Result<bool> {
        let Some(base) = ranges.first().map(|it| it.start / CHUNK * CHUNK) else {
            return Ok(false);
        };
        let read = |id: Option<ChunkId>| match id {
            Some(id) => self.packs.get(&id),
            None => Ok(Some(vec![0; CHUNK as usize])),
        };
        let Some((old, new)) = read(old)?.zip(read(new)?) else { return Ok(false) };
        let mut parts =
            ranges.iter().map(|it| (it.start - base) as usize..(it.end - base) as usize);
        Ok(parts.any(|it| old.get(it.clone()) != new.get(it)))
    }
}
