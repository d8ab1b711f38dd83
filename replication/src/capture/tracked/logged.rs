//! Scans a folder of which each change is in a [write log](crate::log). No time and no report of the kernel is needed.
//!
//! A scan is given the changes up to some position, and the service may continue while it runs. So it may see anything of what
//! happens behind that position. But those changes are given to the next scan, which repairs exactly what they name:
//!
//! - What is known of the content belongs to the inode, not to the name. A chunk is right unless a later change touches it.
//! - An entry is right, and a missing one is rightly missing, unless a later change names it or a folder above it.
//! - A change under one name of a file holds for all. So all names of a file are inspected together, and once more if some were
//!   not found.

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::time::{SystemTime, UNIX_EPOCH};

use hedgerow_sys::beneath::{Folder, Status};

use super::{Known, TrackedFolder};
use crate::capture::read::{self, Stat};
use crate::capture::walk::{self, EntryKind, Seen};
use crate::capture::{CaptureError, CaptureReport, OpenFiles, name};
use crate::chunk::ChunkSink;
use crate::cursor::{Cursor, EntryRef, is_gone};
use crate::log::{Position, Ranges, Touched};
use crate::manifest::{FileBody, Kind};
use crate::path::RelPath;

/// What a logged scan leaves to the next one.
#[derive(Debug, Default)]
pub(super) struct Logged {
    /// The end of the changes that it was given.
    to: Option<Position>,
    /// Whether the service ran meanwhile.
    ran: bool,
    /// Files that it did not find. The service may just have moved them.
    lost: BTreeMap<Inode, (FileBody, Ranges)>,
}

/// Device and number.
type Inode = (u64, u64);

/// One scan.
struct Job<'s> {
    still: bool,
    chunk_bytes: u32,
    sink: &'s mut dyn ChunkSink,
    /// The entries that may have changed, with their previous values.
    before: BTreeMap<RelPath, Known>,
    /// For each file among them: one of its names there, and the parts to read again.
    stale: BTreeMap<Inode, (RelPath, Ranges)>,
    lost: BTreeMap<Inode, (FileBody, Ranges)>,
    /// The files with several names that were found: most names that each was seen to have, and those found.
    hard_links: BTreeMap<Inode, (u64, Vec<RelPath>)>,
}

impl TrackedFolder {
    /// For a folder that only a descriptor reaches, because its file server is mounted over it. `shown` is its absolute path
    /// without links, at which [`TrackedFolder::scan`] finds it once the mount is gone.
    ///
    /// # Errors
    /// The folder cannot be inspected.
    pub fn beneath(root: &Folder, shown: &Path, page_bytes: u32) -> Result<Self, CaptureError> {
        Self::of(&cursor(root, shown)?, page_bytes, true)
    }

    /// Scans what has changed, and stores the chunks that `sink` lacks. With `None`, it reads everything.
    ///
    /// `touched` must begin no later than the position at which the last scan began, and end at a position that was taken before
    /// this call. `still` says that no change follows that position during the call. Only then the folder can be sealed
    /// afterwards. Everything is read, too, if the last scan has failed or was not a logged one.
    ///
    /// Chunks that `sink` has lost are read again. To keep it short, a paused scan right after a running one does not search for
    /// them, unless [`TrackedFolder::doubt`] was called in between.
    ///
    /// # Errors
    /// A file cannot be read, or the sink returns an error.
    pub fn scan_logged(
        &mut self,
        root: &Folder,
        touched: Option<&Touched>,
        still: bool,
        sink: &mut dyn ChunkSink,
    ) -> Result<(), CaptureError> {
        let last = self.logged.take();
        (self.report, self.is_idle) = (CaptureReport::default(), false);
        (self.watch, self.open) = (None, OpenFiles::Unknown);
        // It stays set if this scan fails.
        let had_changed = std::mem::replace(&mut self.changed, true);
        let mut root = cursor(root, &self.root)?;
        let top = walk::stat(&root.top())?;
        let own = walk::meta_of(&root.top(), &top)?;
        let is_same = std::mem::replace(&mut self.place, (top.device, top.inode)) == self.place;
        let known = last.zip(touched).filter(|(last, touched)| is_same && last.leads_to(touched));
        let mut job = Job::new(still, self.chunk_bytes, sink);
        let (entries, postponed) = (self.entries.len(), std::mem::take(&mut self.postponed));
        let needs_recheck = std::mem::take(&mut self.needs_recheck);
        let paths = match known {
            Some((last, touched)) => {
                let checks_sink = needs_recheck || !(still && last.ran);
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
        let differs = |(path, old): (&RelPath, &Known)| {
            self.entries.get(path).map(Known::content) != Some(old.content())
        };
        self.changed = had_changed
            || own != self.own
            || entries != self.entries.len()
            || job.before.iter().any(differs);
        self.own = own;
        let lost = self.finish(job);
        self.logged = Some(Logged { to: touched.map(|touched| touched.to), ran: !still, lost });
        Ok(())
    }

    /// The released name of [`Self::scan_logged`].
    #[doc(hidden)]
    pub fn look_logged(
        &mut self,
        root: &Folder,
        touched: Option<&Touched>,
        still: bool,
        sink: &mut dyn ChunkSink,
    ) -> Result<(), CaptureError> {
        self.scan_logged(root, touched, still, sink)
    }

    /// Moves the entries that may have changed into the job. Returns the paths to inspect, each with true if all below it is
    /// dirty too. `None` stands for all paths.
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
        let named: BTreeSet<Inode> = job.before.values().filter_map(Known::inode).collect();
        let lacks = |known: &Known| {
            let mut chunks = known.body().into_iter().flat_map(|it| it.chunks(job.chunk_bytes));
            checks_sink && chunks.any(|at| !job.sink.holds(&at.id))
        };
        let is_dirty = |known: &Known| {
            let is_named = |it: Inode| named.contains(&it) || touched.files.contains_key(&it.1);
            touched.names.is_none() || known.inode().is_some_and(is_named) || lacks(known)
        };
        let more = self.entries.iter().filter(|(_, known)| is_dirty(known));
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

    /// A folder comes before what is in it.
    fn visit_logged(
        &mut self,
        paths: BTreeMap<RelPath, bool>,
        root: &mut Cursor,
        job: &mut Job<'_>,
    ) -> Result<(), CaptureError> {
        for (path, is_replaced) in paths {
            let was_folder = job.before.get(&path).is_some_and(Known::is_folder);
            if self.add(&path, root, job)? && (is_replaced || !was_folder) {
                self.scan_folder_logged(Some(path), root, job)?;
            } else if job.still && !self.entries.get(&path).is_some_and(Known::is_folder) {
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
            let place = folder.as_ref().map_or_else(|| self.root.clone(), |it| root.shown(it));
            let listed =
                match root.enter(folder.as_ref()).and_then(|entry_ref| entry_ref.folder.list()) {
                    // The log has that change.
                    Err(error) if folder.is_some() && is_gone(&error) => continue,
                    other => other.map_err(name("list", &place))?,
                };
            for entry in listed {
                let entry = entry.map_err(name("list", &place))?;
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

    /// Adds the entry at `path`, unless it is known. True if a folder was added.
    fn add(
        &mut self,
        path: &RelPath,
        root: &mut Cursor,
        job: &mut Job<'_>,
    ) -> Result<bool, CaptureError> {
        let is_folder = |path| self.entries.get(&path).is_some_and(Known::is_folder);
        if self.entries.contains_key(path)
            || !path.parent().is_none_or(is_folder)
            || path.as_bytes() == walk::LOST_AND_FOUND.as_bytes()
        {
            return Ok(false);
        }
        let found = match self.find_logged(path, root, job) {
            // The service may have replaced the entry between two calls.
            Err(CaptureError::Io { .. }) if !job.still => {
                self.postponed.insert(path.clone());
                None
            }
            found => found?,
        };
        let is_folder = found.as_ref().is_some_and(Known::is_folder);
        self.entries.extend(found.map(|found| (path.clone(), found)));
        Ok(is_folder)
    }

    fn find_logged(
        &mut self,
        path: &RelPath,
        root: &mut Cursor,
        job: &mut Job<'_>,
    ) -> Result<Option<Known>, CaptureError> {
        let Some((entry_ref, Seen { meta, kind, status })) = walk::scan(root, path)? else {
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
                let body = match other.and_then(Known::body) {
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
        Ok(Some(Known { meta, kind, hard_link, stat, device, provable: false, busy: false }))
    }

    /// Returns the files that were not found.
    fn finish(&mut self, mut job: Job<'_>) -> BTreeMap<Inode, (FileBody, Ranges)> {
        if job.still {
            // All content is right now. A later scan without the log may trust times that no new write can repeat.
            let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
            let now_ns = i64::try_from(now.as_nanos()).unwrap_or(0);
            let is_settled = self.report.unsettled.is_empty();
            for known in self.entries.values_mut() {
                let is_old = known.stat.is_some_and(|stat| stat.is_older_than(now_ns, true));
                known.provable = is_settled && is_old;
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
    fn leads_to(&self, touched: &Touched) -> bool {
        self.to.is_none_or(|to| touched.from <= to || touched.from.offset == 0)
    }
}

impl<'s> Job<'s> {
    fn new(still: bool, chunk_bytes: u32, sink: &'s mut dyn ChunkSink) -> Self {
        let (before, stale, lost, hard_links) = Default::default();
        Self { still, chunk_bytes, sink, before, stale, lost, hard_links }
    }

    /// Records which parts of the dirty files must be read again.
    fn mark_stale(&mut self, touched: &Touched, checks_sink: bool) {
        let mark = |inode: Inode, body: &FileBody, parts: &mut Ranges| {
            let written = touched.files.get(&inode.1).into_iter().flat_map(Ranges::ranges);
            written.for_each(|range| parts.add(range));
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
        for (path, known) in &self.before {
            let Some((inode, body)) = known.inode().zip(known.body()) else { continue };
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
        let known = match self.stale.get(&inode) {
            Some((path, parts)) => self.before.get(path).and_then(Known::body).zip(Some(parts)),
            None => self.lost.get(&inode).map(|(body, parts)| (body, parts)),
        };
        let read = match known {
            Some((body, parts)) if body.size == seen.len && *parts == Ranges::default() => {
                let body = body.clone();
                self.stale.remove(&inode);
                return Ok(Some(body));
            }
            Some((body, parts)) => {
                read::read_touched(entry_ref, body, parts, self.chunk_bytes, self.sink)
            }
            None => read::read(entry_ref, self.chunk_bytes, self.still, self.sink),
        }?;
        report.read_bytes += read.as_ref().map_or(0, |read| read.read_bytes);
        let read = read.filter(|read| read.stat.inode == seen.inode);
        if self.still && !read.as_ref().is_some_and(|read| read.settled) {
            report.unsettled.push(path.clone());
        }
        if read.is_some() {
            self.stale.remove(&inode);
        }
        Ok(read.map(|read| read.body))
    }
}

impl Known {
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
    Ok(Cursor::new(root.folder("").map_err(name("look at", shown))?, shown))
}
