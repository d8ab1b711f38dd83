//! The file server's side. If the old bytes of a change do not fit, the guard leaves a gap, and older states are lost.
//! Only in a [trial](super::trial) does it refuse the change instead.

mod flush;
mod hot;
mod space;

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, File, Permissions};
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::fs::{DirBuilderExt, FileExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use rustix::fs::{AtFlags, CWD};

pub use self::flush::Flush;
use self::flush::Records;
use self::hot::{Chunks, Hot, extents_of};
use self::space::{SERVICE_BYTES, free_bytes};
use super::trial::{self, Trial};
use super::{EXTENT, Extent, IDLE_AFTER, REMOVED, SECTOR, evict, neighbours};
use super::{generation, generations, link, remove_generations, remove_links};
use crate::state::CHUNK;

/// Protects the bytes that a folder held at the last cut. Tell it of each change beforehand.
#[derive(Debug)]
pub struct Guard {
    folder: PathBuf,
    is_on: bool,
    /// `None` from a gap until the next cut.
    open: Option<Open>,
    hot: Hot,
    /// The Unix time of the last cut.
    pub(super) cut_at: Duration,
    /// The sizes at the last cut, of the files that have changed since. All bytes of other files count as old.
    old_sizes: BTreeMap<u64, u64>,
    /// Whether the folder may have saved bytes or links.
    takes_space: bool,
    /// How many truncations are being prepared. No extent cools down meanwhile, or it would be saved twice.
    truncations: u32,
    trial: Option<Trial>,
    /// The state folder, if it is on the disk of the stores.
    disk: Option<File>,
    /// See [`Guard::growth_bytes`].
    growth_bytes: i64,
    /// See [`neighbours::allow_evictions`].
    running_lock: Option<File>,
}

/// The generation that takes new records.
#[derive(Debug)]
struct Open {
    records: Arc<Records>,
    end: u64,
    /// Where the records end that may not be durable yet. Their extents are hot, but must not change before a sync.
    unsynced: BTreeMap<Extent, u64>,
}

impl Guard {
    /// The guard is on if `folder` exists, now or at a later cut. No service may be able to change that path.
    pub fn start(folder: PathBuf) -> Self {
        // An earlier server may have died between a link and its removal.
        let _ = remove_links(&folder, |inode| {
            Ok(fs::symlink_metadata(link(&folder, inode)).is_ok_and(|file| file.nlink() > 1))
        });

        let is_on = folder.is_dir();
        let mut guard = Self {
            trial: trial::is_open(&folder).then(|| Trial::new(free_bytes(&folder))),
            folder,
            is_on,
            open: None,
            hot: Hot::default(),
            cut_at: now(),
            old_sizes: BTreeMap::new(),
            takes_space: is_on,
            truncations: 0,
            disk: None,
            growth_bytes: 0,
            running_lock: None,
        };

        if is_on {
            guard.begin();
        }
        guard
    }

    /// Whether the folder existed at the start, or at the last cut.
    pub fn is_on(&self) -> bool {
        self.is_on
    }

    /// Whether the change of which the guard was just told may happen. After one refusal, a trial gets no further change.
    #[doc(hidden)]
    pub fn allows_change(&mut self) -> bool {
        self.open_trial().is_none_or(|trial| !trial.is_out_of_space)
    }

    /// All bytes are old from now on. It does not sync, as a rule.
    pub fn cut(&mut self) {
        self.hot.on_cut();
        self.old_sizes.clear();

        // The next generation lists the hot extents without their bytes, so those must be durable.
        if self.open.as_ref().is_some_and(|open| open.sync_all().is_err()) {
            self.leave_gap();
        }

        let is_intact = self.open.as_ref().is_some_and(|open| open.records.path.exists());
        self.is_on = self.folder.is_dir();
        if !self.is_on {
            self.open = None;
            return self.hot.clear();
        }

        if !is_intact {
            // The changes before this cut are unknown. That matters if its capture fails.
            self.begin();
            self.leave_gap();
        }

        // A generation that only lists the hot extents can go on, unless that list has changed.
        let has_cooled = self.cool_down();
        if has_cooled || self.open.as_ref().is_none_or(|open| open.records.saved_to() > 0) {
            self.begin();
        }

        // A version that keeps the file server of its predecessor begins with a cut.
        if self.trial.is_none() && trial::is_open(&self.folder) {
            self.trial = Some(Trial::new(free_bytes(&self.folder)));
        }
    }

    /// Notes a new file, which has no old bytes.
    pub fn created(&mut self, inode: u64) {
        if self.is_on {
            self.old_sizes.remove(&inode);
            self.old_size(inode, 0);
        }
    }

    /// Saves the bytes for a coming [`Guard::before_change`], and leaves the sync to the caller. So other changes need
    /// not wait for the disk. None: there is nothing to sync.
    pub fn prepare_change(
        &mut self,
        file: impl AsFd,
        inode: u64,
        size: u64,
        range: Range<u64>,
    ) -> Option<Flush> {
        let chunks = self.chunks_to_save(inode, size, range)?;
        let cold = self.hot.cold(inode, &chunks).count() as u64;

        // On a tight disk, the change itself decides what gives way.
        if cold > 0 && self.can_save(cold) && self.save(file.as_fd(), inode, &chunks).is_err() {
            self.leave_gap();
        }
        self.open.as_mut()?.flush_for(inode, &extents_of(&chunks))
    }

    /// Call this before `range` of a readable file of `size` bytes is written, zeroed, cut off or added.
    pub fn before_change(&mut self, file: impl AsFd, inode: u64, size: u64, range: Range<u64>) {
        let Some(chunks) = self.chunks_to_save(inode, size, range) else { return };

        // The copy must be durable before the overwrite begins.
        let saved = self.save(file.as_fd(), inode, &chunks).and_then(|()| {
            let flush =
                self.open.as_mut().and_then(|open| open.flush_for(inode, &extents_of(&chunks)));
            flush.map_or(Ok(()), |Flush { records, end }| records.sync(end))
        });
        if saved.is_err() {
            self.leave_gap();
        }
    }

    /// The indexes of the chunks that a change saves, unless they are hot. None: it destroys nothing that is guarded.
    fn chunks_to_save(&mut self, inode: u64, size: u64, range: Range<u64>) -> Option<Range<u64>> {
        if self.open.is_none() || range.is_empty() {
            return None;
        }

        // Only bytes that the file had at the last cut need a copy.
        // Growth changes the hash of a short last chunk, and can tear its last sector.
        let start = range.start.min(size) / CHUNK * CHUNK;
        let old_end = size.min(self.old_size(inode, size));
        let end = range.end.min(old_end);
        if start >= end {
            return None;
        }

        let chunks = self.hot.widen(inode, size, start / CHUNK..end.div_ceil(CHUNK));
        let old_chunks = old_end.next_multiple_of(EXTENT) / CHUNK;
        let with_ahead = chunks.start..old_chunks.min(chunks.end + self.hot.ahead(inode, &chunks));

        let Range { start, end } = extents_of(&with_ahead);
        Some(if with_ahead != chunks && self.can_save(end - start) { with_ahead } else { chunks })
    }

    /// Whether so many more extents fit into the table of hot ones, and onto the disk.
    fn can_save(&self, count: u64) -> bool {
        self.hot.len() as u64 + count <= EXTENTS_MAX as u64 && self.has_space(count)
    }

    /// How much of a file of `size` bytes the kept states may need.
    #[doc(hidden)]
    pub fn old_bytes(&self, inode: u64, size: u64) -> u64 {
        if self.is_on { self.old_sizes.get(&inode).map_or(size, |old| size.min(*old)) } else { 0 }
    }

    /// The part of the end of a file that [`Guard::before_change`] would save. The caller may pass it in slices, and then
    /// calls [`Guard::end_truncation`]. `None` if there is none, or if it does not fit.
    pub fn begin_truncation(&mut self, inode: u64, cut: Range<u64>) -> Option<Range<u64>> {
        let old = cut.start..self.old_size(inode, cut.end).min(cut.end);
        let count = old.end.saturating_sub(old.start).div_ceil(EXTENT);

        let begins = self.can_save(count) && count > 0;
        self.truncations += u32::from(begins);
        begins.then_some(old)
    }

    /// See [`Guard::begin_truncation`].
    pub fn end_truncation(&mut self) {
        self.truncations -= 1;
    }

    /// Call this before a plain file loses its last name. Returns whether the guard has linked it.
    pub fn before_removal(&mut self, parent: impl AsFd, name: &[u8], inode: u64) -> bool {
        let has_old_bytes = self.is_on && self.old_sizes.remove(&inode) != Some(0);
        if !has_old_bytes {
            return false;
        }

        // Changes of names reach the disk in order, so the link needs no sync.
        let has_space = free_bytes(&self.folder) >= SERVICE_BYTES;
        let is_linked = has_space
            && rustix::fs::linkat(parent, name, CWD, link(&self.folder, inode), AtFlags::empty())
                .is_ok();
        if is_linked {
            self.takes_space = true;
            self.growth_bytes += evict::disk_bytes(&link(&self.folder, inode)).cast_signed();
            return true;
        }

        // The volume may find the lost states only after space was freed. The mark tells it that damage was not the cause.
        let is_refused = self.refuse_in_trial();
        if !is_refused && !has_space && matches!(evict::is_marked(&self.folder), Ok(false)) {
            let _ = evict::set_mark(&self.folder, true);
        }
        false
    }

    /// Takes the link back, because the file has kept its name.
    pub fn removal_failed(&self, inode: u64) {
        let _ = fs::remove_file(link(&self.folder, inode));
    }

    /// The trial, unless the agent has ended it.
    fn open_trial(&mut self) -> Option<&mut Trial> {
        let ended = self.trial.take_if(|_| !trial::is_open(&self.folder));
        if ended.is_some_and(|trial| trial.is_out_of_space) {
            // The refused change may have left extents that are hot, but not synced.
            self.leave_gap();
        }
        self.trial.as_mut()
    }

    /// Call this before anything of a kept state is given up. Returns true if the change is refused instead.
    fn refuse_in_trial(&mut self) -> bool {
        let folder = self.folder.clone();
        self.open_trial().map(|trial| trial.refuse(&folder)).is_some()
    }

    /// The size of a file at the last cut. At its first change since then, that is its present `size`.
    fn old_size(&mut self, inode: u64, size: u64) -> u64 {
        if self.old_sizes.len() > FILES_MAX {
            // Forgetting is safe: all bytes of those files then count as old.
            self.old_sizes.clear();
        }
        *self.old_sizes.entry(inode).or_insert(size)
    }

    /// Makes these chunks hot, and writes their bytes to the open generation. It does not sync.
    fn save(&mut self, file: BorrowedFd<'_>, inode: u64, chunks: &Range<u64>) -> io::Result<()> {
        // A chunk that is hot already needs no copy.
        self.hot.on_change(inode, chunks);
        let cold = self.hot.cold(inode, chunks).count() as u64;
        if cold == 0 {
            return Ok(());
        }

        let file = File::from(file.try_clone_to_owned()?);
        let status = file.metadata()?;
        if status.nlink() == 0 {
            // No state has this file.
            return Ok(());
        }

        // A gap would cost a trial its way back, so the older states of other services give way first.
        let fits = self.has_space(cold)
            || (self.open_trial().is_some() && self.take_from_neighbours(2 * cold * EXTENT));
        let open = self.open.as_mut().filter(|_| fits).ok_or(ErrorKind::QuotaExceeded)?;

        self.takes_space = true;
        let end_before = open.end;
        for (extent, cold) in Vec::from_iter(self.hot.cold(inode, chunks)) {
            open.append(extent, &read_chunks(&file, status.len(), extent, cold)?)?;
            open.records.on_saved(open.end);
            open.unsynced.insert(extent, open.end);
            self.hot.on_saved(extent, cold);
        }

        let saved_bytes = open.end - end_before;
        self.growth_bytes += saved_bytes.cast_signed();
        if let Some(trial) = &mut self.trial {
            trial.saved_bytes += saved_bytes;
        }
        Ok(())
    }

    /// A hot extent has a second copy in the packs, so only recent ones stay hot. Returns whether any has left.
    fn cool_down(&mut self) -> bool {
        if self.truncations > 0 {
            return false;
        }

        let count_max = HOT_BYTES_MAX.min(free_bytes(&self.folder) / 4) / EXTENT;
        let pause = now().saturating_sub(std::mem::replace(&mut self.cut_at, now()));
        let cuts_max = if pause < IDLE_AFTER { HOT_CUTS } else { 1 };
        self.hot.cool_down(cuts_max, count_max as usize)
    }

    /// Begins a new generation, which lists the hot extents.
    fn begin(&mut self) {
        if generations(&self.folder).is_ok_and(|all| all.len() >= GENERATIONS_MAX) {
            self.give_up();
        }

        match Open::create(&self.folder, self.hot.extents()) {
            Ok(open) => self.open = Some(open),
            Err(_) => self.leave_gap(),
        }
        self.running_lock = neighbours::allow_evictions(&self.folder).ok();
    }

    /// Stops saving until the next cut. No extent stays hot, because its record may be missing.
    fn leave_gap(&mut self) {
        if self.refuse_in_trial() {
            return;
        }

        self.open = None;
        self.hot.clear();

        // A read-only generation marks the gap, because that needs no free space.
        let marked = self.newest().and_then(|number| {
            let file = File::open(generation(&self.folder, number))?;
            file.set_permissions(Permissions::from_mode(0o400))?;
            file.sync_all()
        });
        if marked.is_err() {
            // A folder without generations also says that nothing is known.
            let _ = super::clear(&self.folder);
        }
    }

    /// Leaves only an empty generation with a gap.
    pub(super) fn give_up(&mut self) {
        if self.refuse_in_trial() {
            return;
        }

        // The gap makes the newest generation read-only, so that file is opened first.
        let newest = self.newest();
        let open =
            |number: &u64| File::options().write(true).open(generation(&self.folder, *number));
        let file = newest.as_ref().map(open);
        self.leave_gap();

        if let Ok(Ok(file)) = file {
            let _ = file.set_len(0);
        }
        let _ = newest.and_then(|number| remove_generations(&self.folder, number));
        let _ = remove_links(&self.folder, |_| Ok(true));
        self.takes_space = false;
    }

    fn newest(&self) -> io::Result<u64> {
        Ok(generations(&self.folder)?.pop().ok_or(ErrorKind::NotFound)?)
    }
}

impl Open {
    fn create<'a>(folder: &Path, hot: impl Iterator<Item = &'a Extent>) -> io::Result<Self> {
        let _ = DirBuilder::new().mode(0o700).create(folder.join(REMOVED));
        let earlier = generations(folder)?;

        // The volume knows a generation by its number, so an emptied folder must not repeat one.
        let now_us = || now().as_micros() as u64;
        let number = earlier.last().map_or_else(now_us, |last| last.saturating_add(1));
        let path = generation(folder, number);
        let file = File::options().write(true).create_new(true).mode(0o600).open(&path)?;

        let list: Vec<u8> = hot.flat_map(|extent| extent.header(0)).collect();
        file.write_all_at(&list, 0)?;
        let records = Arc::new(Records::new(path, file));
        let mut open = Self { records, end: list.len() as u64, unsynced: BTreeMap::new() };

        // A repeated extent pads the list to a sector.
        Extent::from_key(&list).map_or(Ok(()), |first| open.append(first, &[]))?;
        Ok(open)
    }

    fn append(&mut self, extent: Extent, bytes: &[u8]) -> io::Result<()> {
        // Zeros are holes, and need no copy. One byte stays, so that the record has padding.
        let bytes = if bytes.iter().all(|byte| *byte == 0) { &[0] } else { bytes };
        let record = [&extent.header(bytes.len() as u32), bytes].concat();

        self.records.file.write_all_at(&record, self.end)?;
        self.end = (self.end + record.len() as u64).next_multiple_of(SECTOR);
        Ok(())
    }

    /// The sync that these extents still need.
    fn flush_for(&mut self, inode: u64, indexes: &Range<u64>) -> Option<Flush> {
        let synced_to = self.records.synced_to();
        self.unsynced.retain(|_, end| *end > synced_to);

        let extent = |index| Extent { inode, index };
        let records = self.unsynced.range(extent(indexes.start)..extent(indexes.end));
        let end = records.map(|(_, end)| *end).max()?;
        Some(Flush { records: self.records.clone(), end })
    }

    fn sync_all(&self) -> io::Result<()> {
        self.records.sync(self.records.saved_to())
    }
}

/// The bytes that a file of `size` bytes has in these chunks.
fn read_chunks(file: &File, size: u64, extent: Extent, chunks: Chunks) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    for Range { start, end } in chunks.bytes(extent) {
        let filled = bytes.len();
        bytes.resize(filled + end.min(size).saturating_sub(start) as usize, 0);
        file.read_exact_at(&mut bytes[filled..], start)?;
    }
    Ok(bytes)
}

fn now() -> Duration {
    UNIX_EPOCH.elapsed().unwrap_or_default()
}

/// The limit of the folder while no capture empties it.
pub(super) const GENERATIONS_MAX: usize = if cfg!(test) { 32 } else { 4096 };
/// The limits of the two tables in memory, of about 3 MB each.
pub(super) const EXTENTS_MAX: usize = if cfg!(test) { 8 } else { 1 << 16 };
const FILES_MAX: usize = if cfg!(test) { 3 } else { 1 << 16 };
/// How much stays hot at a cut, and for how many cuts without a change.
const HOT_BYTES_MAX: u64 = 1 << 30;
const HOT_CUTS: u64 = if cfg!(test) { 2 } else { 32 };
