//! Follows a folder that somebody else changes: [`Volume::track`] reads it, and [`Volume::settle`] commits the result.
//!
//! While a service runs, the last scan needs a hold. A state that is kept also needs a cut within that hold, because
//! the guard protects only the bytes of the last cut.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use hedgerow_replication::{ChunkId, CkptId};

use super::hot::pack_hot;
use super::{Chunk, LABEL_BYTES_MAX, Slot, Volume, file};
use crate::fold::{Change, changes};
use crate::fs::Area;
use crate::guard::{self, EXTENT, Extent, evict};
use crate::scan::{Inodes, Scan, note_changes, scan};
use crate::state::{self, Node, Number, View};
use crate::tree::Root;
use crate::{Error, Result};

/// The result of [`Volume::rescan`] or [`Volume::track`].
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Rescanned {
    /// The content that the scan had to read.
    pub read_bytes: u64,
    /// The kept states that were dropped, because bytes of them are no longer in the folder. Tracking drops none.
    pub lost: Vec<CkptId>,
}

/// The result of the last scan, until it becomes the head.
#[derive(Clone, Default)]
pub(super) struct Draft {
    pub(super) state: Root,
    pub(super) inodes: Root,
    /// What the scans since the head have [packed again](Volume::refill_hot).
    pub(super) refilled_bytes: u64,
    is_open: bool,
    /// The folder of the guard, with the generation and offset of its end.
    guard: Option<(PathBuf, (u64, u64))>,
}

impl Volume {
    /// Aborts the stage, and makes the head what an unguarded folder holds. A head that changes loses its label.
    pub fn rescan(&mut self, options: &Scan<'_>) -> Result<Rescanned> {
        let read_bytes = self.track(options, None)?.read_bytes;
        let label = if self.tracked() == self.head() { self.label().to_vec() } else { Vec::new() };
        Ok(Rescanned { read_bytes, lost: self.settle(&label, None)? })
    }

    /// Aborts the stage, ingests the guard, and continues [`Volume::tracked`] with a scan. The result is only in memory.
    ///
    /// The changes in [`Scan::touched`] must lie before this call, so that their extents are known to be hot.
    pub fn track(&mut self, options: &Scan<'_>, guard: Option<&Path>) -> Result<Rescanned> {
        self.check_open()?;
        if guard.is_some() {
            // These files are the service's now, so an abort must not cut them.
            self.record.growing = Root::default();
        }
        if self.target().is_some()
            || !self.record.growing.is_empty()
            || self.stage.next_file(0)?.is_some()
        {
            self.abort()?;
        }
        guard.map_or(Ok(()), |guard| self.ingest(guard))?;
        let is_first_scan = self.record.live.draft.is_none();
        if is_first_scan && guard.map_or(Ok(false), evict::is_marked)? {
            self.mark_incomplete()?;
        }

        // A replaced file goes to limbo under its number, so its successor needs another one.
        let by_name = options.by_name && !guard.map_or(Ok(false), guard::has_links)?;
        let (state, inodes) = match &self.record.live.draft {
            Some(draft) => (draft.state.clone(), draft.inodes.clone()),
            None => (self.head_or_empty()?, self.record.inodes.clone()),
        };
        let (packs, fs, hot) = (RefCell::new(&mut self.packs), &*self.fs, &self.record.live.hot);
        let has_skipped = Cell::new(false);
        let on_chunk = |inode, slot: Slot, id: &ChunkId, bytes: &[u8]| {
            if hot.get(&Extent { inode, index: slot.offset() / EXTENT }.key())?.is_some()
                && !pack_hot(&mut packs.borrow_mut(), fs, id, bytes)?
            {
                has_skipped.set(true);
            }
            (options.on_chunk)(inode, slot, id, bytes)
        };
        let found = scan(
            &self.trees,
            fs,
            &state,
            &inodes,
            &Scan { on_chunk: &on_chunk, by_name, ..*options },
        )?;
        if has_skipped.get() {
            self.mark_incomplete()?;
        }

        let end = self.ingested().unwrap_or_default();
        let (guard, is_open) = (guard.map(|it| (it.to_owned(), end)), options.is_open);
        let refilled_bytes = self.record.live.draft.as_ref().map_or(0, |it| it.refilled_bytes);
        let mut draft =
            Draft { state: found.state, inodes: found.inodes, refilled_bytes, is_open, guard };
        if draft.guard.is_some() {
            self.refill_hot(&mut draft)?;
        }
        self.record.live.draft = Some(draft);
        Ok(Rescanned { read_bytes: found.read_bytes, lost: Vec::new() })
    }

    /// Whether a folder at rest still holds the head. Unlike [`Volume::track`], this leaves the stage alone.
    pub fn is_unchanged(&self) -> Result<bool> {
        let found =
            scan(&self.trees, &*self.fs, self.head(), &self.record.inodes, &Scan::default())?;
        Ok(found.state == *self.head())
    }

    /// What the last [`Volume::track`] has found, or else the head. After an open scan, it is not a valid state.
    pub fn tracked(&self) -> &Root {
        self.record.live.draft.as_ref().map_or(self.head(), |draft| &draft.state)
    }

    /// Makes [`Volume::tracked`] the head, and keeps it as `keep`. A guarded service may write meanwhile.
    ///
    /// Returns the kept states that were dropped, because bytes of them are gone.
    pub fn settle(&mut self, label: &[u8], keep: Option<CkptId>) -> Result<Vec<CkptId>> {
        self.check_open()?;
        let old = self.head_or_empty()?;
        let unchanged =
            || Draft { state: old.clone(), inodes: self.record.inodes.clone(), ..Draft::default() };
        let mut draft = self.record.live.draft.clone().unwrap_or_else(unchanged);
        if draft.is_open || label.len() > LABEL_BYTES_MAX {
            let why =
                format!("a head needs a closed scan, and a label of up to {LABEL_BYTES_MAX} bytes");
            return Err(Error::invalid(why));
        }
        let mut lost = self.preserve(&old, &draft)?;
        self.complete_refill()?;
        let mut record = self.record.clone();
        record.kept.retain(|id, _| !lost.contains(id));
        record.samples = self.resample(&old, &draft.state)?;
        // The scan may have seen bytes that are only in the page cache.
        note_changes(&*self.fs, &old, &draft.state, &draft.inodes)?;
        self.unsynced = true;
        // A state without a label is captured at rest, where unguarded changes may still follow.
        let releases = keep.is_some() && !label.is_empty() && !record.live.secured.is_empty();
        if releases {
            record.live.secured = Root::default();
        }
        if !lost.is_empty() || releases {
            self.garbage_bytes += self.packs.file_bytes();
        }
        if let Some(id) = keep {
            record.keep(id, draft.state.clone())?;
            record.live.at_cut = Root::default();
        } else if draft.guard.is_some() && record.live.at_cut.is_empty() {
            record.live.at_cut = old;
        }
        (record.head, record.inodes) = (draft.state.clone(), draft.inodes.clone());
        (record.label, record.live.draft) = (label.to_vec(), None);
        self.commit(record)?;
        // The rest is tried again later. Its error must not hide what was kept and lost.
        if let Some((guard, seen)) = draft.guard.take() {
            let _ = self.trim_guard(&guard, seen, keep.is_some());
            let _ = self.drop_evicted(&guard, &mut lost);
            // An eviction may have come after the first scan.
            let _ = self.refill_hot(&mut draft).and_then(|()| self.complete_refill());
        }
        if !lost.is_empty() {
            let _ = self.sweep_limbo();
        }
        let _ = self.collect_if_due();
        Ok(lost.into_iter().collect())
    }

    /// Secures all, and makes the empty state the head. The folder is no longer the volume's: give it an empty one.
    ///
    /// Returns the kept states that were dropped, because bytes of them were gone already.
    pub fn forget_folder(&mut self) -> Result<Vec<CkptId>> {
        self.secure(b"")?;
        self.record.growing = Root::default();
        self.abort()?;
        self.record.live.draft =
            Some(Draft { state: state::empty(&self.trees)?, ..Draft::default() });
        let lost = self.settle(&[], None)?;
        self.record.live = Default::default();
        Ok(lost)
    }

    fn head_or_empty(&self) -> Result<Root> {
        if self.head().is_empty() { state::empty(&self.trees) } else { Ok(self.head().clone()) }
    }

    /// Makes the invariant true for the new head. Returns the states for which that is not possible.
    fn preserve(&mut self, old: &Root, draft: &Draft) -> Result<BTreeSet<CkptId>> {
        let mut end = 0;
        for state in self.kept().values() {
            end = end.max(state.totals()?.next);
        }
        // No kept state has the later numbers.
        let relevant = || {
            changes(old, &draft.state, 0)
                .take_while(|it| !it.as_ref().is_ok_and(|it| it.number >= end))
        };
        let (mut lost, mut clashes) = (BTreeSet::new(), false);
        for change in relevant() {
            let change = change?;
            let users = match (change.old_file(), change.new_file()) {
                (Some(_), Some(_)) => self.save_undo(&change, &draft.state),
                (Some(node), None) => self.preserve_removed(&change, node, draft),
                (None, Some(_)) if self.fs.status(&change.parked())?.is_some() => {
                    clashes = true;
                    self.save_undo(&change, old)
                }
                _ => continue,
            };
            lost.extend(match users {
                // The new state matters more than the older ones.
                Err(Error::Full(_)) => {
                    self.kept_with(|it| Ok(file(it, change.number)?.is_some()))?
                }
                users => users?,
            });
        }
        if clashes {
            // New files have got the numbers of files in limbo. Those give way when their undo is durable.
            self.save()?;
            for change in relevant() {
                let change = change?;
                if change.adds_file() {
                    self.fs.remove(&change.parked())?;
                }
            }
        }
        Ok(lost)
    }

    fn preserve_removed(
        &mut self,
        change: &Change<'_>,
        node: &Node,
        draft: &Draft,
    ) -> Result<BTreeSet<CkptId>> {
        let (number, limbo) = (change.number, Area::Limbo.numbered(change.number));
        if self.kept_size(number)?.is_none() {
            return Ok(BTreeSet::new());
        }
        let inode = Inodes::new(&self.trees, &self.record.inodes).inode(number)?;
        if let Some(((guard, _), inode)) = draft.guard.as_ref().zip(inode) {
            guard::found(self.fs.adopt(&guard::link(guard, inode), &limbo))?;
        }
        match self.fs.status(&limbo)? {
            Some(it) if (it.size, it.mtime_ns) == (node.size, node.stamp.mtime_ns) => {
                Ok(BTreeSet::new())
            }
            Some(_) if self.verify_removed(number, node, &draft.state)?.is_empty() => {
                Ok(BTreeSet::new())
            }
            Some(_) => {
                // The service may have written to the open file since the scan.
                draft.guard.as_ref().map_or(Ok(()), |(guard, _)| self.ingest(guard))?;
                self.verify_removed(number, node, &draft.state)
            }
            // A copy of the file may have taken its name.
            None => self.save_undo(change, &self.head().clone()),
        }
    }

    /// The states that miss a chunk of a file that was changed, and then moved to limbo.
    fn verify_removed(&self, number: Number, node: &Node, new: &Root) -> Result<BTreeSet<CkptId>> {
        let (mut files, mut lost) = (self.files(new), BTreeSet::new());
        for chunk in self.head().chunks(number, 0..u64::MAX) {
            let (index, id) = chunk?;
            if self.packs.get(&id)?.is_none()
                && files.read(&Chunk::new(number, node, index, id))?.is_none()
            {
                lost.extend(self.kept_with(|it| Ok(it.chunk(number, index)? == Some(id)))?);
            }
        }
        Ok(lost)
    }

    pub(crate) fn kept_with(
        &self,
        has: impl Fn(&Root) -> Result<bool>,
    ) -> Result<BTreeSet<CkptId>> {
        let ids = self.kept().iter().map(|(id, state)| Ok(has(state)?.then_some(*id)));
        ids.filter_map(Result::transpose).collect()
    }
}
