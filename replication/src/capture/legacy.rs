//! Programs that were written for release 0.3.0 or later may call this. The agent makes no btrfs snapshots.
//!
//! It captures a snapshot, and reads only what differs from the previous snapshot. Everything else comes from the
//! manifest of the previous snapshot. So the work is proportional to the changes, also in a large file, and only that
//! manifest must be kept.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use super::{CaptureError, CaptureReport, io_err, read, walk};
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
        to_inspect: changes
            .entries
            .iter()
            .map(|(path, old_path)| (path.clone(), old_path.clone()))
            .collect(),
        hard_links: BTreeMap::new(),
        report: CaptureReport::default(),
    };
    job.keep_unchanged();
    job.follow_moved_folders()?;
    job.inspect()?;
    job.resolve_hard_links();
    let root_meta = super::meta_of(&job.root.top())?;
    let mut builder = ManifestBuilder::new(ckpt, before.layer, before.page_bytes)
        .root(root_meta)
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
    /// The entries to inspect, with their names in the previous snapshot.
    to_inspect: Vec<(RelPath, Option<RelPath>)>,
    /// The names of each file that has several, by inode number.
    hard_links: BTreeMap<u64, BTreeSet<RelPath>>,
    report: CaptureReport,
}

impl Job<'_> {
    /// Reuses entries that have the same name as before.
    fn keep_unchanged(&mut self) {
        let mut stale_folders = BTreeSet::new();
        for entry in &self.before.entries {
            let path = &entry.path;
            let touched = self.changes.entries.get(path);
            let replaced = touched.is_some_and(|old_path| old_path.as_ref() != Some(path));
            let inside = !stale_folders.is_empty()
                && path.parent().is_some_and(|parent| stale_folders.contains(&parent));
            if inside || replaced || self.changes.gone.contains(path) {
                if entry.kind == Kind::Folder {
                    stale_folders.insert(path.clone());
                }
            } else if touched.is_none() {
                self.keep(path.clone(), entry);
            }
        }
    }

    /// Reuses the entries of folders that moved.
    fn follow_moved_folders(&mut self) -> Result<(), CaptureError> {
        let moved = |(path, old_path): (&RelPath, &Option<RelPath>)| {
            let old_path = old_path.clone().filter(|old_path| old_path != path)?;
            Some((path.clone(), old_path))
        };
        let mut folders: Vec<_> = self.changes.entries.iter().filter_map(moved).collect();
        while let Some((folder, old_path)) = folders.pop() {
            let full_path = self.root.shown(&folder);
            let entry_ref = self.root.at(&folder).map_err(io_err("look at", &full_path))?;
            if !walk::stat(&entry_ref)?.is_folder() {
                continue;
            }
            let names = entry_ref.folder.folder(entry_ref.name).and_then(|folder| folder.list());
            for file_name in names.map_err(io_err("list", &full_path))? {
                let file_name = file_name.map_err(io_err("list", &full_path))?;
                let path = folder.join(file_name.as_bytes())?;
                if self.changes.entries.contains_key(&path) {
                    continue;
                }
                let old_path = old_path.join(file_name.as_bytes())?;
                match self.before.entry(&old_path) {
                    Some(entry) => {
                        self.keep(path.clone(), entry);
                        if entry.kind == Kind::Folder {
                            folders.push((path, old_path));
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
        while let Some((path, old_path)) = self.to_inspect.pop() {
            let seen = walk::scan(&mut self.root, &path)?.map(|(_, seen)| seen);
            let Some(walk::EntryInfo { meta, kind, status }) = seen else {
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
                    let ino = status.inode;
                    if inode.is_some() {
                        self.hard_links.entry(ino).or_default().insert(path.clone());
                        self.inspect_first_name(old_path.as_ref(), ino)?;
                    }
                    Kind::File(match bodies.get(&ino) {
                        Some(body) => body.clone(),
                        None => {
                            let body = self.read(&path, old_path.as_ref(), ino)?;
                            if inode.is_some() {
                                bodies.insert(ino, body.clone());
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

    /// Also inspects the old name of a file that has a new hard link. A change may be listed under the new name only.
    fn inspect_first_name(
        &mut self,
        old_path: Option<&RelPath>,
        ino: u64,
    ) -> Result<(), CaptureError> {
        let Some(old_path) = old_path.filter(|old_path| self.found.contains_key(*old_path)) else {
            return Ok(());
        };
        let known = self.hard_links.get(&ino).is_some_and(|names| names.contains(old_path));
        if !known
            && walk::scan(&mut self.root, old_path)?.is_some_and(|(_, it)| it.status.inode == ino)
        {
            self.found.remove(old_path);
            self.to_inspect.push((old_path.clone(), Some(old_path.clone())));
        }
        Ok(())
    }

    /// The content of a file: as before, except for what was written.
    fn read(
        &mut self,
        path: &RelPath,
        old_path: Option<&RelPath>,
        ino: u64,
    ) -> Result<FileBody, CaptureError> {
        let entire_file = 0..u64::MAX;
        let entry = old_path.and_then(|old_path| self.before.entry(old_path));
        let body = match entry.map(|entry| &entry.kind) {
            Some(Kind::File(body)) => Some(body),
            Some(Kind::HardLink(first)) => self.before.file(first),
            _ => None,
        };
        let body = body.filter(|body| self.holds(body));
        let written: &[Range<u64>] = match self.changes.written.get(&ino) {
            _ if body.is_none() => std::slice::from_ref(&entire_file),
            Some(written) => written,
            None => &[],
        };
        let empty = FileBody::default();
        let before = body.unwrap_or(&empty);
        let full_path = self.root.shown(path);
        let entry_ref = self.root.at(path).map_err(io_err("open", &full_path))?;
        let (body, read_bytes) =
            read::read_written(&entry_ref, before, written, self.before.chunk_bytes, self.sink)?;
        self.report.read_bytes += read_bytes;
        Ok(body)
    }

    /// Keeps the first name of each file as a file entry, and turns its other names into hard link entries.
    fn resolve_hard_links(&mut self) {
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
