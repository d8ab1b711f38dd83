//! Scans a folder whose changes are all in a [write log](crate::log). This needs neither timestamps nor inotify.
//!
//! A scan gets the changes up to a log position. The service may keep running, so the scan may also see any later
//! change. The next scan gets those later changes, and reads exactly the affected parts again:
//!
//! - Cached content belongs to the inode, not to the name. A chunk is valid unless a later change touches it.
//! - A cached entry, or its absence, is valid unless a later change names the entry or one of its ancestors.
//! - A change under one name of a file applies to all its names. So all names are inspected together, and once more if
//!   some were not found.

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::time::{SystemTime, UNIX_EPOCH};

use hedgerow_sys::beneath::{Folder, Status};

use super::{CachedEntry, TrackedFolder};
use crate::capture::read::{self, Stat};
use crate::capture::walk::{self, EntryInfo, EntryKind};
use crate::capture::{CaptureError, CaptureReport, OpenFiles, io_err};
use crate::chunk::ChunkSink;
use crate::cursor::{Cursor, EntryRef, is_gone};
use crate::log::{Position, Ranges, Touched};
use crate::manifest::{FileBody, Kind};
use crate::path::RelPath;

/// The state that one scan with a log passes to the next scan.
#[derive(Debug, Default)]
pub(super) struct Logged {
    /// The log position up to which the scan got the changes.
    to: Option<Position>,
    /// Whether the service ran during the scan.
    service_ran: bool,
    /// The files that the scan did not find. The service may just have moved them.
    lost: BTreeMap<Inode, (FileBody, Ranges)>,
}

/// Device and inode number.
type Inode = (u64, u64);

/// One scan.
struct Job<'s> {
    paused: bool,
    chunk_bytes: u32,
    sink: &'s mut dyn ChunkSink,
    /// The entries that may have changed, with their previous values.
    before: BTreeMap<RelPath, CachedEntry>,
    /// For each file in `before`: one of its names, and the ranges to read again.
    stale: BTreeMap<Inode, (RelPath, Ranges)>,
    lost: BTreeMap<Inode, (FileBody, Ranges)>,
    /// For each file with hard links: the highest link count that was seen, and the names that were found.
    hard_links: BTreeMap<Inode, (u64, Vec<RelPath>)>,
}

impl TrackedFolder {
    /// Tracks a folder that is reachable only through a descriptor, because its file server is mounted over it. `shown`
    /// is the absolute path without links, which [`TrackedFolder::scan`] uses once the mount is gone.
    ///
    /// # Errors
    /// The folder cannot be inspected.
    pub fn beneath(root: &Folder, shown: &Path, page_bytes: u32) -> Result<Self, CaptureError> {
        Self::of(&cursor(root, shown)?, page_bytes, true)
    }

    /// Scans what has changed, and stores the chunks that `sink` lacks. If `touched` is `None`, everything is read.
    ///
    /// `touched` must begin no later than the position at which the last scan began, and end at a position that was taken before
    /// this call. `paused` says that no change follows that position during the call. Only then the folder can be sealed
    /// afterwards. Everything is read, too, if the last scan has failed or was not a logged one.
    ///
    /// Chunks that `sink` has lost are read again. To keep the pause short, a paused scan directly after an unpaused
    /// scan skips this check, unless [`TrackedFolder::doubt`] was called in between.
    ///
    /// # Errors
    /// A file cannot be read, or the sink returns an error.
    pub fn scan_logged(
        &mut self,
        root: &Folder,
        touched: Option<&Touched>,
        paused: bool,
        sink: &mut dyn ChunkSink,
    ) -> Result<(), CaptureError> {
        let last = self.logged.take();
        (self.report, self.is_idle) = (CaptureReport::default(), false);
        (self.watch, self.open) = (None, OpenFiles::Unknown);
        // `changed` stays set if this scan fails.
        let had_changed = std::mem::replace(&mut self.changed, true);
        let mut root = cursor(root, &self.root)?;
        let top = walk::stat(&root.top())?;
        let root_meta = walk::meta_of(&root.top(), &top)?;
        let is_same = std::mem::replace(&mut self.root_id, (top.device, top.inode)) == self.root_id;
        let previous =
            last.zip(touched).filter(|(last, touched)| is_same && last.is_followed_by(touched));
        let mut job = Job::new(paused, self.chunk_bytes, sink);
        let (entries, postponed) = (self.entries.len(), std::mem::take(&mut self.postponed));
        let needs_recheck = std::mem::take(&mut self.needs_recheck);
        let paths = match previous {
            Some((last, touched)) => {
                let checks_sink = needs_recheck || !(paused && last.service_ran);
                job.lost = last.lost;
                self.take_dirty(touched, postponed, checks_sink, &mut job)
            }
            None => {
                job.before = std::mem::take(&mut self.entries);
                None
            }
        };
        match paths {
            Some(paths) => self.visit_logged(paths, &mut root, &mut job)?,
            None => self.scan_folder_logged(None, &mut root, &mut job)?,
        }
        let differs = |(path, old): (&RelPath, &CachedEntry)| {
            self.entries.get(path).map(CachedEntry::content) != Some(old.content())
        };
        self.changed = had_changed
            || root_meta != self.root_meta
            || entries != self.entries.len()
            || job.before.iter().any(differs);
        self.root_meta = root_meta;
        let lost = self.finish(job);
        self.logged =
            Some(Logged { to: touched.map(|touched| touched.to), service_ran: !paused, lost });
        Ok(())
    }

    /// The name of [`Self::scan_logged`] in earlier releases.
    #[doc(hidden)]
    pub fn look_logged(
        &mut self,
        root: &Folder,
        touched: Option<&Touched>,
        paused: bool,
        sink: &mut dyn ChunkSink,
    ) -> Result<(), CaptureError> {
        self.scan_logged(root, touched, paused, sink)
    }

    /// Moves the entries that may have changed into the job. Returns the paths to inspect, each with true if its
    /// subtree is dirty too. `None` means all paths.
    fn take_dirty(
        &mut self,
        touched: &Touched,
        postponed: BTreeSet<RelPath>,
        checks_sink: bool,
        job: &mut Job<'_>,
    ) -> Option<BTreeMap<RelPath, bool>> {
        let mut paths = BTreeMap::new();
        if let Some(names) = &touched.names {
            paths.extend(names.changed.iter().map(|path| (path.clone(), false)));
            paths.extend(names.replaced.iter().cloned().chain(postponed).map(|path| (path, true)));
        }
        for (path, is_replaced) in &paths {
            job.before.extend(self.entries.remove_entry(path));
            if *is_replaced {
                self.take_below(path, job);
            }
        }
        let named: BTreeSet<Inode> = job.before.values().filter_map(CachedEntry::inode).collect();
        let lacks_chunks = |cached: &CachedEntry| {
            let mut chunks = cached.body().into_iter().flat_map(|it| it.chunks(job.chunk_bytes));
            checks_sink && chunks.any(|at| !job.sink.holds(&at.id))
        };
        let is_dirty = |cached: &CachedEntry| {
            let is_named = |it: Inode| named.contains(&it) || touched.has_inode(it.1);
            touched.names.is_none() || cached.inode().is_some_and(is_named) || lacks_chunks(cached)
        };
        let more = self.entries.iter().filter(|(_, cached)| is_dirty(cached));
        for path in more.map(|(path, _)| path.clone()).collect::<Vec<_>>() {
            job.before.extend(self.entries.remove_entry(&path));
            paths.insert(path, false);
        }
        job.mark_stale(touched, checks_sink);
        touched.names.as_ref().map(|_| paths)
    }

    fn take_below(&mut self, folder: &RelPath, job: &mut Job<'_>) {
        let inside = self.entries.range(folder.inside()).map(|(path, _)| path.clone());
        for path in inside.collect::<Vec<_>>() {
            job.before.extend(self.entries.remove_entry(&path));
        }
    }

    /// Visits the paths in sorted order, so a folder comes before its entries.
    fn visit_logged(
        &mut self,
        paths: BTreeMap<RelPath, bool>,
        root: &mut Cursor,
        job: &mut Job<'_>,
    ) -> Result<(), CaptureError> {
        for (path, is_replaced) in paths {
            let was_folder = job.before.get(&path).is_some_and(CachedEntry::is_folder);
            if self.add(&path, root, job)? && (is_replaced || !was_folder) {
                self.scan_folder_logged(Some(path), root, job)?;
            } else if job.paused && !self.entries.get(&path).is_some_and(CachedEntry::is_folder) {
                self.take_below(&path, job);
            }
        }
        Ok(())
    }

    /// Adds everything in a folder; `None` is the root.
    fn scan_folder_logged(
        &mut self,
        folder: Option<RelPath>,
        root: &mut Cursor,
        job: &mut Job<'_>,
    ) -> Result<(), CaptureError> {
        let mut folders = vec![folder];
        while let Some(folder) = folders.pop() {
            let full_path = folder.as_ref().map_or_else(|| self.root.clone(), |it| root.shown(it));
            let listed =
                match root.enter(folder.as_ref()).and_then(|entry_ref| entry_ref.folder.list()) {
                    // The log has the removal, so the next scan handles it.
                    Err(error) if folder.is_some() && is_gone(&error) => continue,
                    other => other.map_err(io_err("list", &full_path))?,
                };
            for entry in listed {
                let entry = entry.map_err(io_err("list", &full_path))?;
                let path = match &folder {
                    Some(folder) => folder.join(entry.as_bytes())?,
                    None => RelPath::new(entry.as_bytes())?,
                };
                if self.add(&path, root, job)? {
                    folders.push(Some(path));
                }
            }
        }
        Ok(())
    }

    /// Adds the entry at `path`, unless it is cached. True if a folder was added.
    fn add(
        &mut self,
        path: &RelPath,
        root: &mut Cursor,
        job: &mut Job<'_>,
    ) -> Result<bool, CaptureError> {
        let is_folder = |path| self.entries.get(&path).is_some_and(CachedEntry::is_folder);
        if self.entries.contains_key(path)
            || !path.parent().is_none_or(is_folder)
            || path.as_bytes() == walk::LOST_AND_FOUND.as_bytes()
        {
            return Ok(false);
        }
        let found = match self.find_logged(path, root, job) {
            // The service may have replaced the entry between two calls.
            Err(CaptureError::Io { .. }) if !job.paused => {
                self.postponed.insert(path.clone());
                None
            }
            found => found?,
        };
        let is_folder = found.as_ref().is_some_and(CachedEntry::is_folder);
        self.entries.extend(found.map(|found| (path.clone(), found)));
        Ok(is_folder)
    }

    fn find_logged(
        &mut self,
        path: &RelPath,
        root: &mut Cursor,
        job: &mut Job<'_>,
    ) -> Result<Option<CachedEntry>, CaptureError> {
        let Some((entry_ref, EntryInfo { meta, kind, status })) = walk::scan(root, path)? else {
            return Ok(None);
        };
        let (kind, hard_link, stat) = match kind {
            EntryKind::Folder => (Kind::Folder, None, None),
            EntryKind::Symlink(text) => (Kind::Symlink(text), None, None),
            EntryKind::Whiteout => (Kind::Whiteout, None, None),
            EntryKind::Special => {
                self.report.special.push(path.clone());
                return Ok(None);
            }
            EntryKind::File { inode: hard_link } => {
                let other = hard_link.and_then(|hard_link| {
                    self.entries.get(job.hard_links.get(&hard_link)?.1.first()?)
                });
                let body = match other.and_then(CachedEntry::body) {
                    Some(body) => Some(body.clone()),
                    None => job.content(path, &entry_ref, &status, &mut self.report)?,
                };
                let Some(body) = body else { return Ok(None) };
                if let Some(hard_link) = hard_link {
                    let (names, found) = job.hard_links.entry(hard_link).or_default();
                    *names = status.names.max(*names);
                    found.push(path.clone());
                }
                (Kind::File(body), hard_link, Some(Stat::of(&status)))
            }
        };
        let device = status.device;
        Ok(Some(CachedEntry {
            meta,
            kind,
            hard_link,
            stat,
            device,
            times_trusted: false,
            busy: false,
        }))
    }

    /// Returns the files that were not found.
    fn finish(&mut self, mut job: Job<'_>) -> BTreeMap<Inode, (FileBody, Ranges)> {
        if job.paused {
            // All cached content is correct now. A later scan without the log may trust timestamps that are too old for
            // a new write to repeat.
            let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
            let now_ns = i64::try_from(now.as_nanos()).unwrap_or(0);
            let is_settled = self.report.unsettled.is_empty();
            for cached in self.entries.values_mut() {
                let is_old = cached.stat.is_some_and(|stat| stat.is_older_than(now_ns, true));
                cached.times_trusted = is_settled && is_old;
            }
            self.postponed.extend(self.report.unsettled.iter().cloned());
            return BTreeMap::new();
        }
        let incomplete =
            job.hard_links.into_values().filter(|(names, it)| *names != it.len() as u64);
        self.postponed.extend(incomplete.flat_map(|(_, found)| found));
        let lost = job.stale.into_iter().filter_map(|(inode, (path, parts))| {
            let Kind::File(body) = job.before.remove(&path)?.kind else { return None };
            Some((inode, (body, parts)))
        });
        lost.collect()
    }
}

impl Logged {
    /// False if changes are missing before `touched`. The start of a segment is the same as the end of the one before it.
    fn is_followed_by(&self, touched: &Touched) -> bool {
        self.to.is_none_or(|to| touched.from <= to || touched.from.offset == 0)
    }
}

impl<'s> Job<'s> {
    fn new(paused: bool, chunk_bytes: u32, sink: &'s mut dyn ChunkSink) -> Self {
        let (before, stale, lost, hard_links) = Default::default();
        Self { paused, chunk_bytes, sink, before, stale, lost, hard_links }
    }

    /// Records which parts of the dirty files must be read again.
    fn mark_stale(&mut self, touched: &Touched, checks_sink: bool) {
        let mark = |inode: Inode, body: &FileBody, parts: &mut Ranges| {
            touched.ranges(inode.1).for_each(|range| parts.add(range));
            if checks_sink {
                for at in body.chunks(self.chunk_bytes).filter(|at| !self.sink.holds(&at.id)) {
                    let start = at.index * u64::from(self.chunk_bytes);
                    parts.add(start..start + u64::from(at.len));
                }
            }
        };
        for (inode, (body, parts)) in &mut self.lost {
            mark(*inode, body, parts);
        }
        for (path, cached) in &self.before {
            let Some((inode, body)) = cached.inode().zip(cached.body()) else { continue };
            self.stale.entry(inode).or_insert_with(|| {
                let mut parts = Ranges::default();
                mark(inode, body, &mut parts);
                (path.clone(), parts)
            });
        }
    }

    /// The content of the file that was `seen` at `entry_ref`; `None` if it is no longer there.
    fn content(
        &mut self,
        path: &RelPath,
        entry_ref: &EntryRef<'_>,
        seen: &Status,
        report: &mut CaptureReport,
    ) -> Result<Option<FileBody>, CaptureError> {
        let inode = (seen.device, seen.inode);
        let cached = match self.stale.get(&inode) {
            Some((path, parts)) => {
                self.before.get(path).and_then(CachedEntry::body).zip(Some(parts))
            }
            None => self.lost.get(&inode).map(|(body, parts)| (body, parts)),
        };
        let read = match cached {
            Some((body, parts)) if body.size == seen.len && *parts == Ranges::default() => {
                let body = body.clone();
                self.stale.remove(&inode);
                return Ok(Some(body));
            }
            Some((body, parts)) => {
                read::read_touched(entry_ref, body, parts, self.chunk_bytes, self.sink)
            }
            None => read::read(entry_ref, self.chunk_bytes, self.paused, self.sink),
        }?;
        report.read_bytes += read.as_ref().map_or(0, |read| read.read_bytes);
        let read = read.filter(|read| read.stat.inode == seen.inode);
        if self.paused && !read.as_ref().is_some_and(|read| read.settled) {
            report.unsettled.push(path.clone());
        }
        if read.is_some() {
            self.stale.remove(&inode);
        }
        Ok(read.map(|read| read.body))
    }
}

impl CachedEntry {
    fn inode(&self) -> Option<Inode> {
        self.stat.map(|stat| (self.device, stat.inode))
    }

    fn body(&self) -> Option<&FileBody> {
        match &self.kind {
            Kind::File(body) => Some(body),
            _ => None,
        }
    }
}

fn cursor(root: &Folder, shown: &Path) -> Result<Cursor, CaptureError> {
    // Unlike a clone, this handle follows no link, however `root` was opened.
    Ok(Cursor::new(root.folder("").map_err(io_err("look at", shown))?, shown))
}
