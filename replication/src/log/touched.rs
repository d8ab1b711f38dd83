//! What a range of the log has changed, so that a capture reads nothing else.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::path::Path;

use super::memory::Summary;
use super::record::Record;
use super::segment::{Scanned, Segment, limit};
use super::{Change, LogError, Position};
use crate::chunk::CHUNK_BYTES;
use crate::path::RelPath;
use crate::vfs::OsVfs;

/// The file ranges and the paths that have changed between two log positions. To bound the memory, large sets are
/// replaced by "the entire file" or "any path".
#[derive(Clone, Debug)]
pub struct Touched {
    pub(crate) from: Position,
    pub(crate) to: Position,
    /// By inode number, without those in `created`.
    files: BTreeMap<u64, Ranges>,
    /// The inode numbers of new entries. They need no ranges, so a burst of new files takes little memory.
    created: BTreeSet<u64>,
    /// `None` if any name may have changed.
    pub(crate) names: Option<Names>,
    ranges: usize,
    /// The inode of the last write. Its path is in `names`.
    written: Option<u64>,
    is_exact: bool,
}

/// Paths, each as it was at the time of its change.
#[derive(Clone, Debug, Default)]
pub(crate) struct Names {
    /// The entry may have other metadata, or another inode number.
    pub(crate) changed: BTreeSet<RelPath>,
    /// The entry was created, replaced or removed. Its entire subtree may have changed.
    pub(crate) replaced: BTreeSet<RelPath>,
    bytes: usize,
}

/// Byte ranges of a file, as a map from start to end. The ranges neither overlap nor touch.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Ranges(BTreeMap<u64, u64>);

impl Touched {
    /// Reads the log of a [`Writer`](super::Writer), which must have flushed `to`.
    ///
    /// `None` if anything may have changed: the log between the two is broken, removed or damaged, or names too many files.
    pub fn between(folder: &Path, from: Position, to: Position) -> Option<Self> {
        Self::read(folder, from, to, false)
    }

    /// As [`Touched::between`], without names, and with ranges that are not extended to whole chunks.
    #[doc(hidden)]
    pub fn exactly_between(folder: &Path, from: Position, to: Position) -> Option<Self> {
        Self::read(folder, from, to, true)
    }

    fn read(folder: &Path, from: Position, to: Position, is_exact: bool) -> Option<Self> {
        let names = (!is_exact).then(Names::default);
        let mut touched = Self {
            from,
            to,
            files: BTreeMap::new(),
            created: BTreeSet::new(),
            names,
            ranges: 0,
            written: None,
            is_exact,
        };
        let mut at = from;
        while at < to {
            at = touched.add_segment(folder, at, to)?;
        }
        (at == to && touched.fits()).then_some(touched)
    }

    /// Adds the changes from `at` on, up to `to` or the end of the segment. Returns the position after them.
    fn add_segment(&mut self, folder: &Path, mut at: Position, to: Position) -> Option<Position> {
        let mut segment = Segment::open(&OsVfs::at(folder), at.state).ok()??;
        let (mut summary, end) = (Summary::open(folder, at.state).ok()?, limit(at.state, to));

        while let Some(entry) = summary.next_entry().filter(|entry| entry.start < end) {
            if entry.start < at.offset {
                continue;
            }
            // The records between two entries are in the segment itself.
            let gap = self.add_records(&mut segment, at.offset..entry.start)?;
            at.offset = Some(gap.offset).filter(|offset| *offset == entry.start)?;

            match summary.record(at)? {
                Record::Begin | Record::Time(_) => {}
                Record::Change(change) => self.add_if_fits(change),
                Record::Next(id) => return Some(Position::of(id)),
            }
            at.offset = entry.end;
        }

        let rest = self.add_records(&mut segment, at.offset..end)?;
        let after = Position { offset: rest.offset, ..at };
        rest.next.map(Position::of).or((after == to).then_some(to))
    }

    fn add_records(&mut self, segment: &mut Segment, offsets: Range<u64>) -> Option<Scanned> {
        let add = |_, change: Change<'_>| {
            self.add_if_fits(change);
            Ok::<_, LogError>(())
        };
        segment.scan(offsets.start, offsets.end, add).ok()
    }

    fn add_if_fits(&mut self, change: Change<'_>) {
        if self.fits() {
            self.add(change);
        }
    }

    /// Whether the range has no change.
    pub fn is_empty(&self) -> bool {
        self.files.is_empty() && self.names.as_ref().is_some_and(|names| names.bytes == 0)
    }

    /// The two positions.
    #[doc(hidden)]
    pub fn span(&self) -> Range<Position> {
        self.from..self.to
    }

    /// The inode numbers of all entries that were created or whose content has changed, each once.
    #[doc(hidden)]
    pub fn inodes(&self) -> impl Iterator<Item = u64> {
        self.files.keys().chain(&self.created).copied()
    }

    /// Whether this number is among [`Touched::inodes`].
    #[doc(hidden)]
    pub fn has_inode(&self, inode: u64) -> bool {
        self.files.contains_key(&inode) || self.is_created(inode)
    }

    /// Whether an entry was created with this number. Whatever had the number before is gone.
    #[doc(hidden)]
    pub fn is_created(&self, inode: u64) -> bool {
        self.created.contains(&inode)
    }

    /// The changed bytes of a file, ascending and extended to whole chunks. A range may end at `u64::MAX`.
    #[doc(hidden)]
    pub fn ranges(&self, inode: u64) -> impl Iterator<Item = Range<u64>> {
        let written = self.files.get(&inode).into_iter().flat_map(Ranges::ranges);
        written.chain(self.is_created(inode).then_some(ENTIRE_FILE))
    }

    /// The parts of `bytes` that no change of a file covers, ascending.
    #[doc(hidden)]
    pub fn unchanged(&self, inode: u64, mut bytes: Range<u64>) -> Vec<Range<u64>> {
        let (mut gaps, Range { start, end }) = (Vec::new(), bytes.clone());
        let before_end = self.files.get(&inode).into_iter().flat_map(|it| it.0.range(..end).rev());
        for (from, to) in before_end.take_while(|(_, to)| **to > start) {
            gaps.push(*to..std::mem::replace(&mut bytes.end, *from));
        }
        gaps.push(bytes);
        gaps.into_iter().rev().filter(|it| !it.is_empty() && !self.is_created(inode)).collect()
    }

    /// The paths that may have other metadata or content. The root and replaced paths may be missing. `None`: any path.
    #[doc(hidden)]
    pub fn changed(&self) -> Option<&BTreeSet<RelPath>> {
        self.names.as_ref().map(|names| &names.changed)
    }

    /// The paths that were created, replaced or removed, each with its subtree. `None`: any path.
    #[doc(hidden)]
    pub fn replaced(&self) -> Option<&BTreeSet<RelPath>> {
        self.names.as_ref().map(|names| &names.replaced)
    }

    fn fits(&self) -> bool {
        self.files.len() + self.created.len() / CREATED_PER_FILE <= FILES_MAX
    }

    fn add(&mut self, change: Change<'_>) {
        // On exFAT and overlayfs, the inode number of a file can change. A scan then finds the cached entry only by its
        // path.
        if let Change::Write { path, inode, .. }
        | Change::Hole { path, inode, .. }
        | Change::Omitted { path, inode, .. }
        | Change::Resize { path, inode, .. } = change
            && self.written.replace(inode) != Some(inode)
        {
            self.add_name(path, false);
        }
        match change {
            Change::Write { inode, offset, bytes, .. } => {
                self.add_range(inode, offset..offset + bytes.len() as u64);
            }
            Change::Hole { inode, offset, length, .. }
            | Change::Omitted { inode, offset, length, .. } => {
                self.add_range(inode, offset..offset + length);
            }
            // Everything after the new size counts as changed: the file may grow again, with zeros.
            Change::Resize { inode, size, .. } => self.add_range(inode, size..u64::MAX),
            Change::Create { path, inode, .. } => {
                self.ranges -= self.files.remove(&inode).map_or(0, |parts| parts.0.len());
                self.created.insert(inode);
                self.add_name(path, true);
            }
            Change::Touch { inode } => self.add_range(inode, ENTIRE_FILE),
            Change::Link { from, to } => {
                self.add_name(from, false);
                self.add_name(to, true);
            }
            Change::Rename { .. } | Change::Remove { .. } => {
                change.paths().for_each(|path| self.add_name(path, true));
            }
            Change::Stamp { path, .. } | Change::Xattr { path, .. } => self.add_name(path, false),
        }
    }

    fn add_range(&mut self, inode: u64, range: Range<u64>) {
        if self.is_created(inode) {
            return;
        }
        let parts = self.files.entry(inode).or_default();
        self.ranges -= parts.0.len();
        if self.is_exact {
            parts.add_exactly(range)
        } else {
            parts.add(range)
        }
        if self.ranges + parts.0.len() > RANGES_MAX {
            parts.add(ENTIRE_FILE);
        }
        self.ranges += parts.0.len();
    }

    fn add_name(&mut self, path: &[u8], is_replaced: bool) {
        // Each scan inspects the root itself anyway.
        let (Some(names), Ok(path)) = (&mut self.names, RelPath::new(path)) else { return };
        if names.replaced.contains(&path) {
            return;
        }
        let cost = path.as_bytes().len() + NAME_OVERHEAD_BYTES;
        if is_replaced && path.parent().is_some_and(|parent| names.changed.insert(parent)) {
            names.bytes += cost;
        }
        let set = if is_replaced { &mut names.replaced } else { &mut names.changed };
        if set.insert(path) {
            names.bytes += cost;
        }
        self.names.take_if(|names| names.bytes > NAMES_BYTES_MAX);
    }
}

impl Ranges {
    /// Adds `range`, extended to chunk boundaries.
    pub(crate) fn add(&mut self, range: Range<u64>) {
        if range.is_empty() {
            return;
        }
        let chunk = u64::from(CHUNK_BYTES);
        let end = range.end.checked_next_multiple_of(chunk).unwrap_or(u64::MAX);
        self.add_exactly(range.start - range.start % chunk..end);
    }

    fn add_exactly(&mut self, Range { mut start, mut end }: Range<u64>) {
        while let Some((&from, &to)) = self.0.range(..=end).next_back().filter(|it| *it.1 >= start)
        {
            self.0.remove(&from);
            (start, end) = (start.min(from), end.max(to));
        }
        self.0.insert(start, end);
    }

    /// Ascending.
    pub(crate) fn ranges(&self) -> impl Iterator<Item = Range<u64>> {
        self.0.iter().map(|(start, end)| *start..*end)
    }
}

const ENTIRE_FILE: Range<u64> = 0..u64::MAX;
/// The maximum number of files whose content has changed. Each costs about 250 bytes.
const FILES_MAX: usize = 1 << 17;
/// This many new entries cost as much memory as one changed file.
const CREATED_PER_FILE: usize = 12;
/// The maximum number of ranges of all files together. Beyond that, a file that gets one more counts as changed everywhere.
const RANGES_MAX: usize = 1 << 19;
/// The maximum memory for names. It holds 200,000 paths of 60 bytes.
const NAMES_BYTES_MAX: usize = 24 << 20;
/// The memory overhead of one name.
const NAME_OVERHEAD_BYTES: usize = 64;
