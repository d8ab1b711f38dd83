//! Captures a snapshot, reading only what differs from the snapshot before.
//!
//! Everything else is taken from the state that was made of the snapshot before. So the work follows what has
//! changed, also in a large file, and nothing must be remembered but that state.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use super::{CaptureError, CaptureReport, name, read, walk};
use crate::btrfs::Changes;
use crate::chunk::ChunkSink;
use crate::cursor::Cursor;
use crate::manifest::{CkptId, Entry, FileBody, Kind, ManifestBuilder, Meta, SealedManifest};
use crate::path::RelPath;

/// Captures the snapshot `root`, and stores the chunks that `sink` lacks. `before` is the state of an older
/// snapshot, and `changes` is how they differ. The result is the same as that of [`capture`](super::capture()).
///
/// # Errors
/// A file cannot be read, the sink returns an error, or the snapshot is too large for a state.
pub fn capture_changes(
    root: &Path,
    ckpt: CkptId,
    before: &SealedManifest,
    changes: &Changes,
    sink: &mut dyn ChunkSink,
) -> Result<(SealedManifest, CaptureReport), CaptureError> {
    let link = |entry: &Entry| match &entry.kind {
        Kind::HardLink(first) => Some([entry.path.clone(), first.clone()]),
        _ => None,
    };
    let mut job = Job {
        root: super::open(root)?,
        before,
        changes,
        sink,
        linked: before.entries.iter().filter_map(link).flatten().collect(),
        found: BTreeMap::new(),
        to_inspect: changes.entries.iter().map(|(path, was)| (path.clone(), was.clone())).collect(),
        hard_links: BTreeMap::new(),
        report: CaptureReport::default(),
    };
    job.keep_unchanged();
    job.follow_moved_folders()?;
    job.inspect()?;
    job.name_links();
    let own = super::meta_of(&job.root.top())?;
    let mut builder = ManifestBuilder::new(ckpt, before.layer, before.page_bytes)
        .root(own)
        .ancestor(before.hash());
    for (path, Entry { meta, kind, .. }) in job.found {
        builder.entry(path, meta, kind);
    }
    job.report.special.sort();
    Ok((builder.seal()?, job.report))
}

struct Job<'a> {
    root: Cursor,
    before: &'a SealedManifest,
    changes: &'a Changes,
    sink: &'a mut dyn ChunkSink,
    /// Files that had several names. Changes are listed under one of them, so all are inspected.
    linked: BTreeSet<RelPath>,
    found: BTreeMap<RelPath, Entry>,
    /// Entries to inspect, with their names in the snapshot before.
    to_inspect: Vec<(RelPath, Option<RelPath>)>,
    /// The names of each file that has several, by inode number.
    hard_links: BTreeMap<u64, BTreeSet<RelPath>>,
    report: CaptureReport,
}

impl Job<'_> {
    /// Reuses entries that have the same name as before.
    fn keep_unchanged(&mut self) {
        let mut left = BTreeSet::new();
        for entry in &self.before.entries {
            let path = &entry.path;
            let touched = self.changes.entries.get(path);
            let replaced = touched.is_some_and(|was| was.as_ref() != Some(path));
            let inside =
                !left.is_empty() && path.parent().is_some_and(|above| left.contains(&above));
            if inside || replaced || self.changes.gone.contains(path) {
                if entry.kind == Kind::Folder {
                    left.insert(path.clone());
                }
            } else if touched.is_none() {
                self.keep(path.clone(), entry);
            }
        }
    }

    /// Reuses the entries of folders that moved.
    fn follow_moved_folders(&mut self) -> Result<(), CaptureError> {
        let moved = |(path, was): (&RelPath, &Option<RelPath>)| {
            let was = was.clone().filter(|was| was != path)?;
            Some((path.clone(), was))
        };
        let mut folders: Vec<_> = self.changes.entries.iter().filter_map(moved).collect();
        while let Some((folder, was)) = folders.pop() {
            let place = self.root.shown(&folder);
            let entry_ref = self.root.at(&folder).map_err(name("look at", &place))?;
            if !walk::stat(&entry_ref)?.is_folder() {
                continue;
            }
            let names = entry_ref.folder.folder(entry_ref.name).and_then(|folder| folder.list());
            for last in names.map_err(name("list", &place))? {
                let last = last.map_err(name("list", &place))?;
                let path = folder.join(last.as_bytes())?;
                if self.changes.entries.contains_key(&path) {
                    continue;
                }
                let was = was.join(last.as_bytes())?;
                match self.before.entry(&was) {
                    Some(entry) => {
                        self.keep(path.clone(), entry);
                        if entry.kind == Kind::Folder {
                            folders.push((path, was));
                        }
                    }
                    // For example, a socket.
                    None => self.to_inspect.push((path, None)),
                }
            }
        }
        Ok(())
    }

    /// Reuses an unchanged entry, if the sink still has its content.
    fn keep(&mut self, path: RelPath, entry: &Entry) {
        let complete = match &entry.kind {
            Kind::File(body) => self.holds(body),
            _ => true,
        };
        if !complete || self.linked.contains(&entry.path) {
            self.to_inspect.push((path, Some(entry.path.clone())));
        } else {
            self.found.insert(path.clone(), Entry { path, ..entry.clone() });
        }
    }

    fn holds(&self, body: &FileBody) -> bool {
        body.chunks(self.before.chunk_bytes).all(|at| self.sink.holds(&at.id))
    }

    fn inspect(&mut self) -> Result<(), CaptureError> {
        let mut bodies: BTreeMap<u64, FileBody> = BTreeMap::new();
        while let Some((path, was)) = self.to_inspect.pop() {
            let seen = walk::scan(&mut self.root, &path)?.map(|(_, seen)| seen);
            let Some(walk::Seen { meta, kind, status }) = seen else {
                self.report.unsettled.push(path);
                continue;
            };
            let kind = match kind {
                walk::EntryKind::Folder => Kind::Folder,
                walk::EntryKind::Symlink(text) => Kind::Symlink(text),
                walk::EntryKind::Whiteout => Kind::Whiteout,
                walk::EntryKind::Special => {
                    self.report.special.push(path);
                    continue;
                }
                walk::EntryKind::File { inode } => {
                    let number = status.inode;
                    if inode.is_some() {
                        self.hard_links.entry(number).or_default().insert(path.clone());
                        self.inspect_first_name(was.as_ref(), number)?;
                    }
                    Kind::File(match bodies.get(&number) {
                        Some(body) => body.clone(),
                        None => {
                            let body = self.read(&path, was.as_ref(), number)?;
                            if inode.is_some() {
                                bodies.insert(number, body.clone());
                            }
                            body
                        }
                    })
                }
            };
            self.found.insert(path.clone(), Entry { path, meta, kind });
        }
        Ok(())
    }

    /// A file has got one more name. The change may be listed under the new name only.
    fn inspect_first_name(
        &mut self,
        was: Option<&RelPath>,
        number: u64,
    ) -> Result<(), CaptureError> {
        let Some(was) = was.filter(|was| self.found.contains_key(*was)) else { return Ok(()) };
        let known = self.hard_links.get(&number).is_some_and(|names| names.contains(was));
        if !known
            && walk::scan(&mut self.root, was)?.is_some_and(|(_, it)| it.status.inode == number)
        {
            self.found.remove(was);
            self.to_inspect.push((was.clone(), Some(was.clone())));
        }
        Ok(())
    }

    /// The content of a file: as before, except for what was written.
    fn read(
        &mut self,
        path: &RelPath,
        was: Option<&RelPath>,
        number: u64,
    ) -> Result<FileBody, CaptureError> {
        let whole = 0..u64::MAX;
        let entry = was.and_then(|was| self.before.entry(was));
        let body = match entry.map(|entry| &entry.kind) {
            Some(Kind::File(body)) => Some(body),
            Some(Kind::HardLink(first)) => self.before.file(first),
            _ => None,
        };
        let body = body.filter(|body| self.holds(body));
        let written: &[Range<u64>] = match self.changes.written.get(&number) {
            _ if body.is_none() => std::slice::from_ref(&whole),
            Some(written) => written,
            None => &[],
        };
        let nothing = FileBody::default();
        let before = body.unwrap_or(&nothing);
        let place = self.root.shown(path);
        let entry_ref = self.root.at(path).map_err(name("open", &place))?;
        let (body, read_bytes) =
            read::read_written(&entry_ref, before, written, self.before.chunk_bytes, self.sink)?;
        self.report.read_bytes += read_bytes;
        Ok(body)
    }

    /// Of several names of a file, the first one stands for it.
    fn name_links(&mut self) {
        for names in self.hard_links.values() {
            let mut names = names.iter();
            let Some(first) = names.next() else { continue };
            for path in names {
                let (path, kind) = (path.clone(), Kind::HardLink(first.clone()));
                self.found.insert(path.clone(), Entry { path, meta: Meta::default(), kind });
            }
        }
    }
}
