//! A folder that is scanned repeatedly: what is known of it, and what may have changed since.
//!
//! A capture has two scans. The first one reads while the service runs and may take its time. For the second one the service is
//! paused, and only what may have changed since is scanned again. A file may have changed if
//!
//! - the kernel reported a change ([`Watch`]), or there is no watch;
//! - a process has it open for writing, or mapped. Writes through memory are not reported;
//! - it has several names, since the kernel reports a change under one of them only.
//!
//! A file of these is read again, unless its times prove that nothing was written. The times are unreliable
//!
//! - if a write was reported. The times change before the data does, and a slow disk may come in between;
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
use super::{CaptureError, CaptureReport, name, walk};
use crate::chunk::{ChunkSink, chunk_bytes_for};
use crate::cursor::{Cursor, EntryRef, is_gone};
use crate::hash::ManifestHash;
use crate::manifest::{
    CkptId, FileBody, Kind, Layer, ManifestBuilder, ManifestError, Meta, SealedManifest,
};
use crate::path::RelPath;

/// How often a changing file is read before it is listed as unsettled.
const READ_ATTEMPTS: u32 = 3;

/// In a folder with more entries, a change is not noticed if it was made under another name of a file which came and went between
/// two scans. A full scan finds it.
const SCAN_ALL_ENTRIES_MAX: usize = 1_000;

/// The parameters of one scan.
#[derive(Clone, Copy, Debug)]
pub struct Scan<'a> {
    /// The wall clock, in nanoseconds since 1970. File times come from the same clock.
    pub now_ns: i64,
    /// Read after `now_ns`, and before this scan begins.
    pub open: &'a OpenFiles,
    /// Whether the service is paused. Only then the folder can be sealed afterwards.
    pub still: bool,
    /// Reads every byte, whatever is known.
    pub full: bool,
}

/// A folder, and all that is known about it.
#[derive(Debug)]
pub struct TrackedFolder {
    /// It has no links. The folder is open only during a scan, so that its disk can be unmounted.
    root: PathBuf,
    /// Device and inode of the root: a disk may be mounted there.
    place: (u64, u64),
    page_bytes: u32,
    chunk_bytes: u32,
    /// Whether a write through memory changes the times of a file here.
    times_are_reliable: bool,
    own: Meta,
    pub(super) entries: BTreeMap<RelPath, Known>,
    /// `None` before the first scan, and if the limits of inotify are reached.
    watch: Option<Watch>,
    watched: bool,
    /// Files that the last scan has left to the next one.
    postponed: BTreeSet<RelPath>,
    /// Whether the folder differs from the state that was sealed last.
    changed: bool,
    /// Whether the sink may have lost chunks since the last scan.
    needs_recheck: bool,
    /// Whether the folder is idle: each change since the last scan is detectable. See [`idle`].
    is_idle: bool,
    /// At the last scan. A process may have written to one of them since, and closed it under a former name.
    open: OpenFiles,
    /// Set if the last scan was a logged one, and has succeeded.
    logged: Option<Logged>,
    pub(super) report: CaptureReport,
}

/// What is known about an entry.
#[derive(Clone, Debug)]
pub(super) struct Known {
    meta: Meta,
    /// Never a hard link: those are found when the folder is sealed.
    kind: Kind,
    /// (Device, number) of a file with several names.
    hard_link: Option<(u64, u64)>,
    /// The inode data of a file when it was read.
    stat: Option<Stat>,
    /// The file system on which it was found.
    device: u64,
    /// True if every later write changes the inode data.
    provable: bool,
    /// True if the file had to be read while the service was paused.
    busy: bool,
}

impl Known {
    fn is_folder(&self) -> bool {
        self.kind == Kind::Folder
    }

    /// What a state says about the entry.
    fn content(&self) -> (&Meta, &Kind, Option<(u64, u64)>) {
        (&self.meta, &self.kind, self.hard_link)
    }
}

impl TrackedFolder {
    /// Nothing is known about the folder yet. With `watched`, the kernel reports changes if it can.
    ///
    /// # Errors
    /// The folder cannot be inspected.
    pub fn new(root: &Path, page_bytes: u32, watched: bool) -> Result<Self, CaptureError> {
        #[expect(clippy::disallowed_methods, reason = "the caller chooses this path")]
        let real = fs::canonicalize(root).map_err(name("look at", root))?;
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
            place: (stat.device, stat.inode),
            watch: None,
            watched,
            times_are_reliable: times_are_reliable(top.folder),
            own: walk::meta_of(&top, &stat)?,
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

    /// Whether this is still the path of the folder: a link on the way may have changed.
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

    /// The released name of [`Self::scan`].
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
        let own = walk::meta_of(&root.top(), &stat)?;
        self.changed |= own != self.own;
        self.own = own;
        // The watch is still on the former folder.
        let is_other = std::mem::replace(&mut self.place, (stat.device, stat.inode)) != self.place;
        if std::mem::take(&mut self.needs_recheck) {
            self.reread_missing(sink);
        }
        let mut job = Job { root, scan, sink, hard_links: BTreeMap::new() };
        let (folders, mut paths) = match changes {
            Changes::Known { folders, paths, written } if !is_other => {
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
        let may_change = |known: &Known| {
            let inode = known.stat.as_ref().map(|stat| stat.inode);
            let open = |inode| scan.open.may_change(inode) || were_open.may_change(inode);
            known.hard_link.is_some() || inode.is_some_and(open)
        };
        let open = self.entries.iter().filter(|(_, known)| may_change(known));
        paths.extend(open.map(|(path, _)| path.clone()));
        // A folder comes before what is in it.
        for path in folders {
            self.scan_folder(Some(path), &mut job)?;
        }
        let new: Vec<RelPath> =
            paths.iter().filter(|path| !self.entries.contains_key(*path)).cloned().collect();
        self.visit_all(paths, &mut job)?;
        // A name that came and went may have been one more name of an old file, which was changed under it.
        let came_and_went = new.iter().any(|path| !self.entries.contains_key(path));
        if came_and_went && self.entries.len() <= SCAN_ALL_ENTRIES_MAX {
            return self.scan_folder(None, &mut job);
        }
        // The kernel does not report that a file has got another name.
        let hard_links: BTreeSet<u64> = job.hard_links.keys().map(|(_, inode)| *inode).collect();
        let got_hard_link = |known: &Known| {
            let inode = known.stat.as_ref().map(|stat| stat.inode);
            known.hard_link.is_none() && inode.is_some_and(|inode| hard_links.contains(&inode))
        };
        let paths = match job.hard_links.is_empty() {
            true => BTreeSet::new(),
            false => {
                let all = self.entries.iter().filter(|(_, known)| got_hard_link(known));
                all.map(|(path, _)| path.clone()).collect()
            }
        };
        self.visit_all(paths, &mut job)
    }

    /// The times of these files prove nothing.
    fn invalidate_times(&mut self, written: &BTreeSet<RelPath>) {
        let mut hard_links = BTreeSet::new();
        for path in written {
            if let Some(known) = self.entries.get_mut(path) {
                known.provable = false;
                hard_links.extend(known.hard_link);
            }
        }
        if !hard_links.is_empty() {
            let same = |known: &&mut Known| {
                known.hard_link.is_some_and(|hard_link| hard_links.contains(&hard_link))
            };
            self.entries.values_mut().filter(same).for_each(|known| known.provable = false);
        }
    }

    fn visit_all(
        &mut self,
        paths: BTreeSet<RelPath>,
        job: &mut Job<'_, '_>,
    ) -> Result<(), CaptureError> {
        for path in paths {
            let known = self.entries.remove(&path);
            let was_folder = known.as_ref().is_some_and(Known::is_folder);
            if self.visit(&path, known, job)? && !was_folder {
                self.scan_folder(Some(path), job)?;
            }
        }
        Ok(())
    }

    /// Whether the folder differs from the state that was sealed last.
    pub fn has_changed(&self) -> bool {
        self.changed
    }

    /// A scan has failed, or the state that was sealed last was not stored: the next scan covers everything.
    pub fn doubt(&mut self) {
        (self.changed, self.needs_recheck, self.watch) = (true, true, None);
    }

    fn reread_missing(&mut self, sink: &dyn ChunkSink) {
        for (path, known) in &mut self.entries {
            if let Kind::File(body) = &known.kind
                && !body.chunks(self.chunk_bytes).all(|at| sink.holds(&at.id))
            {
                known.provable = false;
                self.postponed.insert(path.clone());
            }
        }
    }

    /// The state of the folder at the last scan, for which the service was paused.
    ///
    /// # Errors
    /// The folder is too large for a manifest.
    pub fn seal(
        &mut self,
        ckpt: CkptId,
        layer: Layer,
        ancestor: Option<ManifestHash>,
    ) -> Result<SealedManifest, ManifestError> {
        let mut builder = ManifestBuilder::new(ckpt, layer, self.page_bytes).root(self.own.clone());
        if let Some(ancestor) = ancestor {
            builder = builder.ancestor(ancestor);
        }
        let mut first = BTreeMap::new();
        for (path, known) in &self.entries {
            let other = known.hard_link.and_then(|hard_link| match first.get(&hard_link) {
                Some(other) => Some(RelPath::clone(other)),
                None => first.insert(hard_link, path.clone()),
            });
            match other {
                Some(other) => builder.entry(path.clone(), Meta::default(), Kind::HardLink(other)),
                None => builder.entry(path.clone(), known.meta.clone(), known.kind.clone()),
            }
        }
        self.changed = false;
        builder.seal()
    }

    /// What the last scan skipped, or could not settle.
    pub fn report(&self) -> &CaptureReport {
        &self.report
    }

    /// Scans everything in a folder; `None` is the folder itself. What is known about its files still helps.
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
                if !self.entries.get(folder).is_some_and(Known::is_folder) {
                    return Ok(());
                }
                let inside: Vec<RelPath> =
                    self.entries.range(folder.inside()).map(|(path, _)| path.clone()).collect();
                inside.into_iter().filter_map(|path| self.entries.remove_entry(&path)).collect()
            }
        };
        let mut folders = vec![folder];
        while let Some(folder) = folders.pop() {
            let place = folder.as_ref().map_or_else(|| self.root.clone(), |it| job.root.shown(it));
            let entry_ref = match job.root.enter(folder.as_ref()) {
                // It has just vanished, and its own folder reports that.
                Err(error) if is_gone(&error) => continue,
                other => other.map_err(name("list", &place))?,
            };
            // Changes that come after this line are reported, and those before it are seen.
            if self.watch.as_mut().is_some_and(|watch| !watch.add(entry_ref.folder, folder.clone()))
            {
                (self.watch, self.watched) = (None, false);
            }
            if let Some(known) = folder.as_ref().and_then(|folder| self.entries.get_mut(folder))
                && let Ok(meta) = super::meta_of(&entry_ref)
            {
                self.changed |= known.meta != meta;
                known.meta = meta;
            }
            let listed = match entry_ref.folder.list() {
                Err(error) if folder.is_some() && is_gone(&error) => continue,
                other => other.map_err(name("list", &place))?,
            };
            for entry in listed {
                let entry = entry.map_err(name("list", &place))?;
                let path = match &folder {
                    Some(folder) => folder.join(entry.as_bytes())?,
                    None => RelPath::new(entry.as_bytes())?,
                };
                let known = before.remove(&path);
                if self.visit(&path, known, job)? {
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
        known: Option<Known>,
        job: &mut Job<'_, '_>,
    ) -> Result<bool, CaptureError> {
        let found = match self.find(path, known.as_ref(), job) {
            // The service may have replaced the entry between two calls.
            Err(CaptureError::Io { .. }) if !job.scan.still => {
                self.postponed.insert(path.clone());
                None
            }
            found => found?,
        };
        self.changed |= known.as_ref().map(Known::content) != found.as_ref().map(Known::content);
        let is_folder = found.as_ref().is_some_and(Known::is_folder);
        if known.as_ref().is_some_and(Known::is_folder) && !is_folder {
            self.entries.retain(|other, _| !path.inside().contains(other));
        }
        self.entries.extend(found.map(|found| (path.clone(), found)));
        Ok(is_folder)
    }

    fn find(
        &mut self,
        path: &RelPath,
        known: Option<&Known>,
        job: &mut Job<'_, '_>,
    ) -> Result<Option<Known>, CaptureError> {
        if path.as_bytes() == walk::LOST_AND_FOUND.as_bytes() {
            return Ok(None);
        }
        let is_folder = |path| self.entries.get(&path).is_some_and(Known::is_folder);
        if !path.parent().is_none_or(is_folder) {
            return Ok(None);
        }
        let Some((entry_ref, seen)) = walk::scan(&mut job.root, path)? else { return Ok(None) };
        let walk::Seen { meta, kind, status } = seen;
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
                    None => {
                        self.file(path, (&entry_ref, Stat::of(&status)), known, job.scan, job.sink)?
                    }
                };
                job.hard_links.extend(hard_link.map(|hard_link| (hard_link, path.clone())));
                return Ok(file.map(|file| Known { meta, hard_link, device, ..file }));
            }
        };
        Ok(Some(Known {
            meta,
            kind,
            hard_link: None,
            stat: None,
            device,
            provable: false,
            busy: false,
        }))
    }

    /// The content of a file, as it is known or by reading it; `None` if it vanished.
    fn file(
        &mut self,
        path: &RelPath,
        (entry_ref, seen): (&EntryRef<'_>, Stat),
        known: Option<&Known>,
        Scan { now_ns, open, still, full }: Scan<'_>,
        sink: &mut dyn ChunkSink,
    ) -> Result<Option<Known>, CaptureError> {
        let mut busy = false;
        let mut before: Option<FileBody> = None;
        if let Some(known) = known
            && let Kind::File(body) = &known.kind
        {
            let unchanged = known.provable
                && (self.times_are_reliable || self.watch.is_none())
                && known.stat.as_ref().is_some_and(|stat| !open.are_mapped(stat.inode))
                && known.stat == Some(seen)
                && body.chunks(self.chunk_bytes).all(|at| sink.holds(&at.id));
            if unchanged && !full {
                return Ok(Some(Known { busy: false, ..known.clone() }));
            }
            // A file that changes all the time is read only while the service is paused.
            if known.busy && !still && !full {
                self.postponed.insert(path.clone());
                return Ok(Some(known.clone()));
            }
            if unchanged {
                before = Some(body.clone());
            }
            busy = still;
        }
        let attempts = if still { READ_ATTEMPTS } else { 1 };
        for attempt in 1..=attempts {
            let Some(read) = read::read(entry_ref, self.chunk_bytes, still, sink)? else { break };
            let Read { body, stat, settled, read_bytes } = read;
            self.report.read_bytes += read_bytes;
            if !settled && attempt < attempts {
                continue;
            }
            if !settled && still {
                self.report.unsettled.push(path.clone());
            } else if !settled {
                self.postponed.insert(path.clone());
            }
            if settled && before.is_some_and(|before| before != body) {
                self.report.missed.push(path.clone());
            }
            return Ok(Some(Known {
                provable: settled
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
        if still {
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
    Ok(Cursor::new(Folder::open_real(real).map_err(name("look at", real))?, real))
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
