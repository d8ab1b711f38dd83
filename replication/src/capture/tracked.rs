//! Incremental scans of a folder: a cache of its entries, and the detection of changes.
//!
//! A capture has two scans. The first one reads while the service runs and may take its time. For the second one the service is
//! paused, and only what may have changed since is scanned again. A file may have changed if
//!
//! - the kernel reported a change ([`Watch`]), or there is no watch;
//! - a process has it open for writing, or mapped. Writes through memory are not reported;
//! - it has several names, since the kernel reports a change under one of them only.
//!
//! Such a file is read again, unless its timestamps show that nothing was written. The timestamps are unreliable
//!
//! - if a write was reported. The timestamps change before the data, and a slow disk may delay the data;
//! - if the file was mapped when it was read. The first store into a page of a fresh mapping changes the times, and
//!   later ones do not;
//! - if the file was touched just before it was read;
//! - if the file system does not change them when a mapping is written to, as with tmpfs.

mod idle;
mod logged;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use hedgerow_sys::beneath::Folder;

use self::logged::Logged;
use super::open::OpenFiles;
use super::read::{self, Read, Stat};
use super::watch::{Changes, Watch};
use super::{CaptureError, CaptureReport, io_err, walk};
use crate::chunk::{ChunkSink, chunk_bytes_for};
use crate::cursor::{Cursor, EntryRef, is_gone};
use crate::hash::ManifestHash;
use crate::manifest::{
    CkptId, FileBody, Kind, Layer, ManifestBuilder, ManifestError, Meta, SealedManifest,
};
use crate::path::RelPath;

/// How often a changing file is read before it is listed as unsettled.
const READ_ATTEMPTS: u32 = 3;

/// A file can be changed through a hard link that is created and removed between two scans. Up to this number of
/// entries, the entire folder is then scanned. In a larger folder, only a full scan finds that change.
const SCAN_ALL_ENTRIES_MAX: usize = 1_000;

/// The parameters of one scan.
#[derive(Clone, Copy, Debug)]
pub struct Scan<'a> {
    /// The wall clock, in nanoseconds since 1970. File times come from the same clock.
    pub now_ns: i64,
    /// The open files of the service. List them after reading `now_ns`, and before this scan begins.
    pub open: &'a OpenFiles,
    /// Whether the service is paused. Only then the folder can be sealed afterwards.
    pub still: bool,
    /// Reads every byte, and ignores the cache.
    pub full: bool,
}

/// A folder with the cached results of its last scan.
#[derive(Debug)]
pub struct TrackedFolder {
    /// The path without links. The folder is open only during a scan, so that its disk can be unmounted.
    root: PathBuf,
    /// Device and inode of the root. They change if a disk is mounted there.
    root_id: (u64, u64),
    page_bytes: u32,
    chunk_bytes: u32,
    /// Whether a write through memory changes the times of a file here.
    times_are_reliable: bool,
    root_meta: Meta,
    pub(super) entries: BTreeMap<RelPath, CachedEntry>,
    /// `None` before the first scan, and if the limits of inotify are reached.
    watch: Option<Watch>,
    watched: bool,
    /// The files that the last scan has postponed to the next scan.
    postponed: BTreeSet<RelPath>,
    /// Whether the folder differs from the state that was sealed last.
    changed: bool,
    /// Whether the sink may have lost chunks since the last scan.
    needs_recheck: bool,
    /// Whether the folder is idle: each change since the last scan is detectable. See [`idle`].
    is_idle: bool,
    /// The open files at the last scan. Since then, a process may have written to one of them, and closed it under a
    /// former name.
    open: OpenFiles,
    /// Set if the last scan used the write log, and has succeeded.
    logged: Option<Logged>,
    pub(super) report: CaptureReport,
}

/// The result of the last scan of an entry.
#[derive(Clone, Debug)]
pub(super) struct CachedEntry {
    meta: Meta,
    /// Never a hard link: those are found when the folder is sealed.
    kind: Kind,
    /// Device and inode number of a file with hard links.
    hard_link: Option<(u64, u64)>,
    /// The inode data of a file when it was read.
    stat: Option<Stat>,
    /// The file system of the entry.
    device: u64,
    /// True if every later write changes the inode data.
    times_trusted: bool,
    /// True if the file had to be read while the service was paused.
    busy: bool,
}

impl CachedEntry {
    fn is_folder(&self) -> bool {
        self.kind == Kind::Folder
    }

    /// The parts of the entry that go into a manifest.
    fn content(&self) -> (&Meta, &Kind, Option<(u64, u64)>) {
        (&self.meta, &self.kind, self.hard_link)
    }
}

impl TrackedFolder {
    /// Starts with an empty cache. With `watched`, inotify reports changes if it is available.
    ///
    /// # Errors
    /// The folder cannot be inspected.
    pub fn new(root: &Path, page_bytes: u32, watched: bool) -> Result<Self, CaptureError> {
        #[expect(clippy::disallowed_methods, reason = "the caller chooses this path")]
        let real = fs::canonicalize(root).map_err(io_err("look at", root))?;
        Self::without_links(&real, page_bytes, watched)
    }

    /// As [`TrackedFolder::new`], for an absolute path in which no link is followed.
    ///
    /// # Errors
    /// The folder cannot be inspected, or the path has a link.
    pub fn without_links(
        real: &Path,
        page_bytes: u32,
        watched: bool,
    ) -> Result<Self, CaptureError> {
        Self::of(&open(real)?, page_bytes, watched)
    }

    pub(super) fn of(root: &Cursor, page_bytes: u32, watched: bool) -> Result<Self, CaptureError> {
        let top = root.top();
        let stat = walk::stat(&top)?;
        Ok(Self {
            root_id: (stat.device, stat.inode),
            watch: None,
            watched,
            times_are_reliable: times_are_reliable(top.folder),
            root_meta: walk::meta_of(&top, &stat)?,
            root: top.shown,
            page_bytes,
            chunk_bytes: chunk_bytes_for(page_bytes),
            entries: BTreeMap::new(),
            postponed: BTreeSet::new(),
            changed: true,
            needs_recheck: false,
            is_idle: false,
            open: OpenFiles::Unknown,
            logged: None,
            report: CaptureReport::default(),
        })
    }

    /// Whether `root` still resolves to the folder. A symlink in the path may have changed.
    #[expect(clippy::disallowed_methods, reason = "nothing is opened")]
    pub fn is_at(&self, root: &Path) -> bool {
        fs::canonicalize(root).is_ok_and(|root| root == self.root)
    }

    /// Scans everything that may have changed since the last scan, and stores the chunks that `sink` lacks.
    ///
    /// # Errors
    /// A file cannot be read, or the sink returns an error. Call [`TrackedFolder::doubt`] then.
    pub fn scan(&mut self, scan: Scan<'_>, sink: &mut dyn ChunkSink) -> Result<(), CaptureError> {
        self.scan_in(open(&self.root)?, scan, sink)
    }

    /// The name of [`Self::scan`] in earlier releases.
    #[doc(hidden)]
    pub fn look(&mut self, scan: Scan<'_>, sink: &mut dyn ChunkSink) -> Result<(), CaptureError> {
        self.scan(scan, sink)
    }

    pub(super) fn scan_in(
        &mut self,
        root: Cursor,
        scan: Scan<'_>,
        sink: &mut dyn ChunkSink,
    ) -> Result<(), CaptureError> {
        (self.report, self.is_idle, self.logged) = (CaptureReport::default(), false, None);
        let changes = self.watch.as_mut().map_or(Changes::Unknown, Watch::take);
        let were_open = std::mem::replace(&mut self.open, scan.open.clone());
        let stat = walk::stat(&root.top())?;
        let root_meta = walk::meta_of(&root.top(), &stat)?;
        self.changed |= root_meta != self.root_meta;
        self.root_meta = root_meta;
        // If the root was replaced, the watch is still on the former folder.
        let root_replaced =
            std::mem::replace(&mut self.root_id, (stat.device, stat.inode)) != self.root_id;
        if std::mem::take(&mut self.needs_recheck) {
            self.reread_missing(sink);
        }
        let mut job = Job { root, scan, sink, hard_links: BTreeMap::new() };
        let (folders, mut paths) = match changes {
            Changes::Known { folders, paths, written } if !root_replaced => {
                self.invalidate_times(&written);
                if scan.full {
                    return self.scan_folder(None, &mut job);
                }
                (folders, paths)
            }
            _ => {
                self.watch = self.watched.then(Watch::new).flatten();
                return self.scan_folder(None, &mut job);
            }
        };
        paths.append(&mut self.postponed);
        let may_change = |cached: &CachedEntry| {
            let inode = cached.stat.as_ref().map(|stat| stat.inode);
            let open = |inode| scan.open.may_change(inode) || were_open.may_change(inode);
            cached.hard_link.is_some() || inode.is_some_and(open)
        };
        let open = self.entries.iter().filter(|(_, cached)| may_change(cached));
        paths.extend(open.map(|(path, _)| path.clone()));
        // A folder sorts before its entries.
        for path in folders {
            self.scan_folder(Some(path), &mut job)?;
        }
        let new: Vec<RelPath> =
            paths.iter().filter(|path| !self.entries.contains_key(*path)).cloned().collect();
        self.visit_all(paths, &mut job)?;
        // A name that was created and removed may have been a hard link through which an old file was changed.
        let had_transient_name = new.iter().any(|path| !self.entries.contains_key(path));
        if had_transient_name && self.entries.len() <= SCAN_ALL_ENTRIES_MAX {
            return self.scan_folder(None, &mut job);
        }
        // The kernel does not report a new hard link under the file's old name.
        let hard_links: BTreeSet<u64> = job.hard_links.keys().map(|(_, inode)| *inode).collect();
        let got_hard_link = |cached: &CachedEntry| {
            let inode = cached.stat.as_ref().map(|stat| stat.inode);
            cached.hard_link.is_none() && inode.is_some_and(|inode| hard_links.contains(&inode))
        };
        let paths = match job.hard_links.is_empty() {
            true => BTreeSet::new(),
            false => {
                let all = self.entries.iter().filter(|(_, cached)| got_hard_link(cached));
                all.map(|(path, _)| path.clone()).collect()
            }
        };
        self.visit_all(paths, &mut job)
    }

    /// Marks the timestamps of these files as unreliable.
    fn invalidate_times(&mut self, written: &BTreeSet<RelPath>) {
        let mut hard_links = BTreeSet::new();
        for path in written {
            if let Some(cached) = self.entries.get_mut(path) {
                cached.times_trusted = false;
                hard_links.extend(cached.hard_link);
            }
        }
        if !hard_links.is_empty() {
            let same = |cached: &&mut CachedEntry| {
                cached.hard_link.is_some_and(|hard_link| hard_links.contains(&hard_link))
            };
            self.entries.values_mut().filter(same).for_each(|cached| cached.times_trusted = false);
        }
    }

    fn visit_all(
        &mut self,
        paths: BTreeSet<RelPath>,
        job: &mut Job<'_, '_>,
    ) -> Result<(), CaptureError> {
        for path in paths {
            let cached = self.entries.remove(&path);
            let was_folder = cached.as_ref().is_some_and(CachedEntry::is_folder);
            if self.visit(&path, cached, job)? && !was_folder {
                self.scan_folder(Some(path), job)?;
            }
        }
        Ok(())
    }

    /// Whether the folder differs from the state that was sealed last.
    pub fn has_changed(&self) -> bool {
        self.changed
    }

    /// Makes the next scan check everything. Call this if a scan has failed, or if the last sealed state was not
    /// stored.
    pub fn doubt(&mut self) {
        (self.changed, self.needs_recheck, self.watch) = (true, true, None);
    }

    fn reread_missing(&mut self, sink: &dyn ChunkSink) {
        for (path, cached) in &mut self.entries {
            if let Kind::File(body) = &cached.kind
                && !body.chunks(self.chunk_bytes).all(|at| sink.holds(&at.id))
            {
                cached.times_trusted = false;
                self.postponed.insert(path.clone());
            }
        }
    }

    /// Builds the manifest from the last scan. The service must have been paused for that scan.
    ///
    /// # Errors
    /// The folder is too large for a manifest.
    pub fn seal(
        &mut self,
        ckpt: CkptId,
        layer: Layer,
        ancestor: Option<ManifestHash>,
    ) -> Result<SealedManifest, ManifestError> {
        let mut builder =
            ManifestBuilder::new(ckpt, layer, self.page_bytes).root(self.root_meta.clone());
        if let Some(ancestor) = ancestor {
            builder = builder.ancestor(ancestor);
        }
        let mut first = BTreeMap::new();
        for (path, cached) in &self.entries {
            let other = cached.hard_link.and_then(|hard_link| match first.get(&hard_link) {
                Some(other) => Some(RelPath::clone(other)),
                None => first.insert(hard_link, path.clone()),
            });
            match other {
                Some(other) => builder.entry(path.clone(), Meta::default(), Kind::HardLink(other)),
                None => builder.entry(path.clone(), cached.meta.clone(), cached.kind.clone()),
            }
        }
        self.changed = false;
        builder.seal()
    }

    /// The skipped and the possibly inconsistent files of the last scan.
    pub fn report(&self) -> &CaptureReport {
        &self.report
    }

    /// Scans a folder recursively; `None` is the root. Unchanged files still come from the cache.
    fn scan_folder(
        &mut self,
        folder: Option<RelPath>,
        job: &mut Job<'_, '_>,
    ) -> Result<(), CaptureError> {
        let mut before = match &folder {
            None => {
                self.postponed.clear();
                std::mem::take(&mut self.entries)
            }
            Some(folder) => {
                if !self.entries.get(folder).is_some_and(CachedEntry::is_folder) {
                    return Ok(());
                }
                let inside: Vec<RelPath> =
                    self.entries.range(folder.inside()).map(|(path, _)| path.clone()).collect();
                inside.into_iter().filter_map(|path| self.entries.remove_entry(&path)).collect()
            }
        };
        let mut folders = vec![folder];
        while let Some(folder) = folders.pop() {
            let full_path =
                folder.as_ref().map_or_else(|| self.root.clone(), |it| job.root.shown(it));
            let entry_ref = match job.root.enter(folder.as_ref()) {
                // The folder has just vanished. The watch on its parent reports that.
                Err(error) if is_gone(&error) => continue,
                other => other.map_err(io_err("list", &full_path))?,
            };
            // The watch reports the changes after this line, and this scan sees the earlier changes.
            if self.watch.as_mut().is_some_and(|watch| !watch.add(entry_ref.folder, folder.clone()))
            {
                (self.watch, self.watched) = (None, false);
            }
            if let Some(cached) = folder.as_ref().and_then(|folder| self.entries.get_mut(folder))
                && let Ok(meta) = super::meta_of(&entry_ref)
            {
                self.changed |= cached.meta != meta;
                cached.meta = meta;
            }
            let listed = match entry_ref.folder.list() {
                Err(error) if folder.is_some() && is_gone(&error) => continue,
                other => other.map_err(io_err("list", &full_path))?,
            };
            for entry in listed {
                let entry = entry.map_err(io_err("list", &full_path))?;
                let path = match &folder {
                    Some(folder) => folder.join(entry.as_bytes())?,
                    None => RelPath::new(entry.as_bytes())?,
                };
                let cached = before.remove(&path);
                if self.visit(&path, cached, job)? {
                    folders.push(Some(path));
                }
            }
        }
        self.changed |= !before.is_empty();
        Ok(())
    }

    /// Scans one entry. True if it is a folder.
    fn visit(
        &mut self,
        path: &RelPath,
        cached: Option<CachedEntry>,
        job: &mut Job<'_, '_>,
    ) -> Result<bool, CaptureError> {
        let found = match self.find(path, cached.as_ref(), job) {
            // The service may have replaced the entry between two calls.
            Err(CaptureError::Io { .. }) if !job.scan.still => {
                self.postponed.insert(path.clone());
                None
            }
            found => found?,
        };
        self.changed |=
            cached.as_ref().map(CachedEntry::content) != found.as_ref().map(CachedEntry::content);
        let is_folder = found.as_ref().is_some_and(CachedEntry::is_folder);
        if cached.as_ref().is_some_and(CachedEntry::is_folder) && !is_folder {
            self.entries.retain(|other, _| !path.inside().contains(other));
        }
        self.entries.extend(found.map(|found| (path.clone(), found)));
        Ok(is_folder)
    }

    fn find(
        &mut self,
        path: &RelPath,
        cached: Option<&CachedEntry>,
        job: &mut Job<'_, '_>,
    ) -> Result<Option<CachedEntry>, CaptureError> {
        if path.as_bytes() == walk::LOST_AND_FOUND.as_bytes() {
            return Ok(None);
        }
        let is_folder = |path| self.entries.get(&path).is_some_and(CachedEntry::is_folder);
        if !path.parent().is_none_or(is_folder) {
            return Ok(None);
        }
        let Some((entry_ref, seen)) = walk::scan(&mut job.root, path)? else { return Ok(None) };
        let walk::EntryInfo { meta, kind, status } = seen;
        let device = status.device;
        let kind = match kind {
            walk::EntryKind::Folder => Kind::Folder,
            walk::EntryKind::Symlink(text) => Kind::Symlink(text),
            walk::EntryKind::Whiteout => Kind::Whiteout,
            walk::EntryKind::Special => {
                self.report.special.push(path.clone());
                return Ok(None);
            }
            walk::EntryKind::File { inode: hard_link } => {
                let other = hard_link
                    .and_then(|hard_link| self.entries.get(job.hard_links.get(&hard_link)?));
                let file = match other {
                    Some(other) => Some(other.clone()),
                    None => self.file(
                        path,
                        (&entry_ref, Stat::of(&status)),
                        cached,
                        job.scan,
                        job.sink,
                    )?,
                };
                job.hard_links.extend(hard_link.map(|hard_link| (hard_link, path.clone())));
                return Ok(file.map(|file| CachedEntry { meta, hard_link, device, ..file }));
            }
        };
        Ok(Some(CachedEntry {
            meta,
            kind,
            hard_link: None,
            stat: None,
            device,
            times_trusted: false,
            busy: false,
        }))
    }

    /// The content of a file, from the cache or from the disk; `None` if the file has vanished.
    fn file(
        &mut self,
        path: &RelPath,
        (entry_ref, seen): (&EntryRef<'_>, Stat),
        cached: Option<&CachedEntry>,
        Scan { now_ns, open, still: paused, full }: Scan<'_>,
        sink: &mut dyn ChunkSink,
    ) -> Result<Option<CachedEntry>, CaptureError> {
        let mut busy = false;
        let mut before: Option<FileBody> = None;
        if let Some(cached) = cached
            && let Kind::File(body) = &cached.kind
        {
            let unchanged = cached.times_trusted
                && (self.times_are_reliable || self.watch.is_none())
                && cached.stat.as_ref().is_some_and(|stat| !open.are_mapped(stat.inode))
                && cached.stat == Some(seen)
                && body.chunks(self.chunk_bytes).all(|at| sink.holds(&at.id));
            if unchanged && !full {
                return Ok(Some(CachedEntry { busy: false, ..cached.clone() }));
            }
            // A file that changes all the time is read only while the service is paused.
            if cached.busy && !paused && !full {
                self.postponed.insert(path.clone());
                return Ok(Some(cached.clone()));
            }
            if unchanged {
                before = Some(body.clone());
            }
            busy = paused;
        }
        let attempts = if paused { READ_ATTEMPTS } else { 1 };
        for attempt in 1..=attempts {
            let Some(read) = read::read(entry_ref, self.chunk_bytes, paused, sink)? else { break };
            let Read { body, stat, settled, read_bytes } = read;
            self.report.read_bytes += read_bytes;
            if !settled && attempt < attempts {
                continue;
            }
            if !settled && paused {
                self.report.unsettled.push(path.clone());
            } else if !settled {
                self.postponed.insert(path.clone());
            }
            if settled && before.is_some_and(|before| before != body) {
                self.report.missed.push(path.clone());
            }
            return Ok(Some(CachedEntry {
                times_trusted: settled
                    && !open.are_mapped(stat.inode)
                    && stat.is_older_than(now_ns, open.may_change(stat.inode)),
                meta: Meta::default(),
                kind: Kind::File(body),
                hard_link: None,
                stat: Some(stat),
                device: 0,
                busy,
            }));
        }
        if paused {
            self.report.unsettled.push(path.clone());
        }
        Ok(None)
    }
}

struct Job<'a, 's> {
    root: Cursor,
    scan: Scan<'a>,
    sink: &'s mut dyn ChunkSink,
    /// Files with several names that this scan has seen.
    hard_links: BTreeMap<(u64, u64), RelPath>,
}

fn open(real: &Path) -> Result<Cursor, CaptureError> {
    Ok(Cursor::new(Folder::open_real(real).map_err(io_err("look at", real))?, real))
}

/// Whether the file system at `root` changes the times of a file when a mapping of it is first written to.
fn times_are_reliable(root: &Folder) -> bool {
    const EXT4: u64 = 0xEF53;
    const XFS: u64 = 0x5846_5342;
    const BTRFS: u64 = 0x9123_683E;
    const F2FS: u64 = 0xF2F5_2010;
    const UBIFS: u64 = 0x2405_1905;
    const BCACHEFS: u64 = 0xCA45_1A4E;
    let kind = rustix::fs::fstatfs(root).map(|found| found.f_type as u64 & 0xFFFF_FFFF);
    kind.is_ok_and(|kind| [EXT4, XFS, BTRFS, F2FS, UBIFS, BCACHEFS].contains(&kind))
}
