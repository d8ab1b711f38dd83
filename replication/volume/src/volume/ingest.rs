//! The volume's side of the [guard].

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::Range;
use std::path::Path;

use hedgerow_replication::CkptId;

use super::hot::{Copies, pack_hot};
use super::{Slot, Volume};
use crate::Result;
use crate::fold::changes;
use crate::guard::{self, EXTENT, Extent, Generation, evict};
use crate::scan::Inodes;
use crate::state::{CHUNK, Number, chunk_id};
use crate::tree::Keys;

/// Ranges of bytes in files, for [`Scan::hot`](crate::scan::Scan::hot).
pub type HotList = Vec<(Number, Range<u64>)>;

impl Volume {
    /// Makes the bytes readable that the guard has saved since the last call. Renamed and removed files need a
    /// [`Volume::settle`].
    pub fn ingest(&mut self, guard: &Path) -> Result<()> {
        self.check_open()?;
        let mut hot = self.trees.edit(&self.record.live.hot);
        let (mut ingested, settled) = (BTreeMap::new(), guard::settled(guard));
        for number in guard::generations(guard)? {
            let offset = self.record.live.ingested.get(&number).copied().unwrap_or(0);
            let Some(mut generation) = Generation::open(guard, number, offset)? else { continue };
            while let Some((extent, place)) = generation.next_record()? {
                // Also chunks that no state has yet: the next one may, and they are not saved again.
                let saved = generation.read(place)?;
                let mut is_complete = !saved.is_empty();
                for bytes in saved.chunks(CHUNK as usize) {
                    if let Some(id) = chunk_id(bytes) {
                        is_complete &= pack_hot(&mut self.packs, &*self.fs, &id, bytes)?;
                    }
                }
                if !saved.is_empty() && !is_complete && guard::trial::is_open(guard) {
                    // Another program has taken the reserve of the trial. The guard keeps the bytes until they fit.
                    let why = "the data from before the update must be copied back";
                    return Err(io::Error::new(io::ErrorKind::StorageFull, why).into());
                }
                let has_ended = (number, generation.offset) <= settled;
                if has_ended {
                    continue;
                }

                // A second save has newer bytes, so it cannot complete the first one.
                if !(saved.is_empty() || is_complete) || hot.get(&extent.key())?.is_none() {
                    let copies = if is_complete { Copies::Complete } else { Copies::Incomplete };
                    hot.put(&extent.key(), copies.row())?;
                }
            }
            ingested.insert(number, generation.offset);
        }
        (self.record.live.hot, self.record.live.ingested) = (hot.root()?, ingested);
        Ok(())
    }

    /// What guarded runs may have overwritten since the head was read. `None` if that is not known: read all files.
    pub fn hot_list(&self, guard: &Path) -> Result<Option<HotList>> {
        let Some((extents, false)) = hot_extents(guard)? else { return Ok(None) };
        let (inodes, mut list) = (Inodes::new(&self.trees, &self.record.inodes), Vec::new());
        for extent in extents {
            list.extend(inodes.number(extent.inode)?.map(|number| (number, extent.bytes())));
        }
        // The guard ignores the bytes that were added after the last cut.
        let at_cut = Some(&self.record.live.at_cut).filter(|it| !it.is_empty());
        for change in changes(at_cut.unwrap_or(self.head()), self.head(), 0) {
            let change = change?;
            let start = change.old_file().map_or(0, |old| old.size);
            let grown = change.new_file().filter(|new| new.size > start);
            list.extend(grown.map(|new| (change.number, start..new.size)));
            if list.len() > HOT_LIST_MAX {
                return Ok(None);
            }
        }
        Ok(Some(list))
    }

    /// How far the guard has been ingested: a generation, and an offset in it.
    pub fn ingested(&self) -> Option<(u64, u64)> {
        self.record.live.ingested.last_key_value().map(|(number, offset)| (*number, *offset))
    }

    /// Ends all hot extents. Call it after a [`Volume::settle`] whose scan has met no file server. A later server saves
    /// each extent again. So a reboot reads none of them, and damage there does not pass for a last write.
    ///
    /// `scanned` is [`Volume::ingested`] just after that scan. Further records are from a server that has started since.
    pub fn end_hot_extents(&mut self, guard: &Path, scanned: Option<(u64, u64)>) -> Result<()> {
        let Some((number, offset)) = scanned.filter(|_| scanned == self.ingested()) else {
            return Ok(());
        };
        if guard::settled(guard) != (number, offset) {
            guard::set_settled(guard, (number, offset))?;
        }
        let hot = std::mem::take(&mut self.record.live.hot);
        self.garbage_bytes += hot.range(Keys::all()).count() as u64 * EXTENT;
        Ok(())
    }

    /// Drops and returns the states of a private folder whose space a neighbour has taken. The folder of the guard need
    /// not exist.
    #[doc(hidden)]
    pub fn check_evictions(&mut self, guard: &Path) -> Result<Vec<CkptId>> {
        let mut lost = BTreeSet::new();
        let checked = self.drop_evicted(guard, &mut lost);
        // An error must not hide what is lost.
        lost.retain(|id| !self.kept().contains_key(id));
        if lost.is_empty() { checked.map(|()| Vec::new()) } else { Ok(lost.into_iter().collect()) }
    }

    /// Whether the packs or limbo have chunks of a state that is still arriving.
    #[doc(hidden)]
    pub fn is_receiving(&self) -> Result<bool> {
        let has_target = self.target().is_some() || !self.record.live.incoming.is_empty();
        Ok(has_target || self.stage.next_file(0)?.is_some())
    }

    /// Drops the states whose space the file server has [taken](evict), and adds them to `lost`.
    pub(super) fn drop_evicted(&mut self, guard: &Path, lost: &mut BTreeSet<CkptId>) -> Result<()> {
        if !evict::is_marked(guard)? {
            return Ok(());
        }
        self.mark_incomplete()?;
        // The mark stays during the first check, in case of a crash. The second one finds what was evicted meanwhile.
        self.drop_incomplete(lost)?;
        evict::set_mark(guard, false)?;
        self.drop_incomplete(lost)
    }

    fn drop_incomplete(&mut self, lost: &mut BTreeSet<CkptId>) -> Result<()> {
        let (incoming, mut ids) = (self.record.live.incoming.clone(), Vec::new());
        for (id, state) in self.kept().clone() {
            let mut next = Some(Slot::default());
            while let Some(from) = next {
                let (lacking, rest) = self.lacking_to_keep(&state, from, CHECK_CHUNKS)?;
                ids.extend(lacking.first().map(|_| id));
                next = rest.filter(|_| lacking.is_empty());
            }
        }
        self.record.live.incoming = incoming;
        lost.extend(&ids);
        self.drop_states(&ids)
    }

    /// Removes from the guard what the committed head has made needless. `seen` is the end of the guard when the head
    /// was read, as generation and offset. `is_cut` says that nothing was changed between that and a cut.
    pub(super) fn trim_guard(
        &mut self,
        guard: &Path,
        seen: (u64, u64),
        is_cut: bool,
    ) -> Result<()> {
        let inodes = Inodes::new(&self.trees, &self.record.inodes);
        guard::remove_links(guard, |inode| Ok(inodes.number(inode)?.is_none()))?;

        // A failed capture or a restart makes a cut that has no state. If a file was shorter at that cut, only the older
        // generations show that its end has changed since the last state.
        if !is_cut && self.record.live.at_cut != *self.head() {
            return Ok(());
        }

        let (all, (mut first, offset)) = (guard::generations(guard)?, seen);
        if let Some(newest) = all.last().filter(|newest| is_cut && **newest > first) {
            first = first_needed(guard, &all, (first, offset))?.unwrap_or(*newest);
        }
        if all.first().is_none_or(|oldest| *oldest >= first) {
            return Ok(());
        }
        // From now on, only this generation lists the extents that have stayed hot.
        Generation::open(guard, first, 0)?.map_or(Ok(()), |it| it.sync())?;
        std::fs::File::open(guard)?.sync_all()?;
        guard::remove_generations(guard, first)?;
        let Some((extents, _)) = hot_extents(guard)? else { return Ok(()) };
        let mut hot = self.trees.edit(&self.record.live.hot);
        for row in self.record.live.hot.range(Keys::all()) {
            let (key, _) = row?;
            if Extent::from_key(&key).is_none_or(|it| !extents.contains(&it)) {
                hot.remove(&key)?;
                self.garbage_bytes += EXTENT;
            }
        }
        self.record.live.hot = hot.root()?;
        Ok(())
    }
}

/// The first generation with a record behind `seen`.
fn first_needed(guard: &Path, all: &[u64], seen: (u64, u64)) -> Result<Option<u64>> {
    for &number in all.iter().filter(|number| **number >= seen.0) {
        let offset = if number == seen.0 { seen.1 } else { 0 };
        if let Some(mut generation) = Generation::open(guard, number, offset)?
            && generation.next_record()?.is_some()
        {
            return Ok(Some(number));
        }
    }
    Ok(None)
}

/// The hot extents of all generations, and whether there is a gap. `None` without a generation, or with too many extents.
pub(super) fn hot_extents(guard: &Path) -> Result<Option<(BTreeSet<Extent>, bool)>> {
    let (all, mut extents, mut has_gap) = (guard::generations(guard)?, BTreeSet::new(), false);
    let settled = guard::settled(guard);
    for number in &all {
        let Some(mut generation) = Generation::open(guard, *number, 0)? else { return Ok(None) };
        while let Some((extent, _)) = generation.next_record()? {
            let is_hot = (*number, generation.offset) > settled;
            if is_hot && extents.insert(extent) && extents.len() > HOT_LIST_MAX {
                return Ok(None);
            }
        }
        has_gap |= generation.has_gap;
    }
    Ok((!all.is_empty()).then_some((extents, has_gap)))
}

const CHECK_CHUNKS: usize = 256;
const HOT_LIST_MAX: usize = 1 << 17;
