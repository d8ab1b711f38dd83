//! Turns a folder that holds one state into another state, writing only what differs.
//!
//! This is not atomic, and nothing is synced: use it for a copy that nobody reads yet, such as a writable snapshot.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::fs::File;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::FileExt;
use std::path::Path;

use hedgerow_sys::beneath::{Access, Folder};
use rustix::fs::{FallocateFlags, fallocate};

use super::{RestoreError, RestoreOptions, apply, io_err};
use crate::chunk::ChunkSource;
use crate::cursor::{Cursor, EntryRef};
use crate::manifest::{Entry, FileBody, Kind, Meta, SealedManifest};
use crate::path::RelPath;

/// Makes `folder`, which holds exactly the state `from`, hold the state `to`.
///
/// # Errors
/// A chunk is missing, or the disk fails or is full. The folder is then of no use.
pub fn update(
    from: &SealedManifest,
    to: &SealedManifest,
    chunks: &dyn ChunkSource,
    folder: &Path,
    options: RestoreOptions,
) -> Result<(), RestoreError> {
    let top = Folder::open(folder).map_err(io_err("open", folder))?;
    let mut root = Cursor::new(top.try_clone().map_err(io_err("open", folder))?, folder);
    let staying = staying(from, to);
    // The folders whose metadata must be set again, because an entry was added or removed. `None` is the root.
    let mut touched = BTreeSet::from([None]);
    for entry in from.entries.iter().rev().filter(|entry| !staying.contains_key(&entry.path)) {
        let entry_ref = apply::at(&mut root, &entry.path)?;
        let removed = match entry.kind {
            Kind::Folder => entry_ref.folder.remove_folder(entry_ref.name),
            _ => entry_ref.folder.remove_file(entry_ref.name),
        };
        removed.map_err(io_err("remove", &entry_ref.shown))?;
        touched.insert(entry.path.parent());
    }
    for entry in &to.entries {
        let entry_ref = apply::at(&mut root, &entry.path)?;
        let Some(before) = staying.get(&entry.path) else {
            touched.insert(entry.path.parent());
            if entry.kind == Kind::Folder {
                touched.insert(Some(entry.path.clone()));
            }
            create(entry, (&top, &entry_ref), to.chunk_bytes, chunks, options)?;
            continue;
        };
        if *before == entry {
            continue;
        }
        match (&before.kind, &entry.kind) {
            (Kind::Folder, _) => {
                touched.insert(Some(entry.path.clone()));
                continue;
            }
            (Kind::File(old), Kind::File(new)) if old != new => {
                let shown_path = &entry_ref.shown;
                let file =
                    entry_ref.folder.pin(entry_ref.name).and_then(|file| file.open(Access::Write));
                let file = file.map_err(io_err("open", shown_path))?;
                let change = Change { file: &file, shown_path, entry, chunk_bytes: to.chunk_bytes };
                change.write(old, new, chunks)?;
            }
            _ => {}
        }
        change_meta(&before.meta, &entry.meta, &entry_ref, options)?;
    }
    // Innermost folders first: a change in a folder changes its time.
    for path in touched.iter().rev() {
        let of = |state: &SealedManifest| match path {
            Some(path) => state.entry(path).map(|entry| entry.meta.clone()),
            None => Some(state.root.clone()),
        };
        let is_folder = |path| to.entry(path).is_some_and(|entry| entry.kind == Kind::Folder);
        let Some(meta) = of(to).filter(|_| path.as_ref().is_none_or(is_folder)) else { continue };
        let entry_ref = match path {
            Some(path) => apply::at(&mut root, path)?,
            None => root.top(),
        };
        change_meta(&of(from).unwrap_or_default(), &meta, &entry_ref, options)?;
    }
    Ok(())
}

/// Creates an entry at `entry_ref`, below `top`. A folder gets its metadata later.
fn create(
    entry: &Entry,
    (top, entry_ref): (&Folder, &EntryRef<'_>),
    chunk_bytes: u32,
    chunks: &dyn ChunkSource,
    options: RestoreOptions,
) -> Result<(), RestoreError> {
    match &entry.kind {
        Kind::Folder => entry_ref
            .folder
            .create_folder(entry_ref.name, 0o700)
            .map_err(io_err("create", &entry_ref.shown)),
        Kind::File(body) => {
            let file = apply::write_file(entry, body, chunk_bytes, chunks, entry_ref)?;
            apply::set_meta(&entry.meta, entry_ref, Some(&file), options)
        }
        Kind::HardLink(first) => top
            .hard_link(OsStr::from_bytes(first.as_bytes()), entry_ref.folder, entry_ref.name)
            .map_err(io_err("link", &entry_ref.shown)),
        Kind::Symlink(_) | Kind::Whiteout => apply::write_special(entry, entry_ref, options),
    }
}

/// The entries of `from` that need not be removed, because at most their content or metadata differ in `to`.
fn staying<'a>(from: &'a SealedManifest, to: &SealedManifest) -> BTreeMap<&'a RelPath, &'a Entry> {
    let (old_names, new_names) = (names(from), names(to));
    let stays = |old: &Entry| {
        let Some(new) = to.entry(&old.path) else { return false };
        match (&old.kind, &new.kind) {
            (Kind::Folder, Kind::Folder) => true,
            // A file with hard links stays if its set of names is unchanged.
            (Kind::File(_), Kind::File(_)) => {
                from.chunk_bytes == to.chunk_bytes
                    && old_names.get(&old.path) == new_names.get(&old.path)
            }
            (Kind::HardLink(old), Kind::HardLink(new)) => {
                old == new
                    && old_names.get(old) == new_names.get(new)
                    && from.chunk_bytes == to.chunk_bytes
            }
            (old, new) => old == new,
        }
    };
    from.entries.iter().filter(|entry| stays(entry)).map(|entry| (&entry.path, entry)).collect()
}

/// The other names of each file that has several.
fn names(state: &SealedManifest) -> BTreeMap<&RelPath, Vec<&RelPath>> {
    let mut names: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for entry in &state.entries {
        if let Kind::HardLink(first) = &entry.kind {
            names.entry(first).or_default().push(&entry.path);
        }
    }
    names
}

fn change_meta(
    old: &Meta,
    new: &Meta,
    entry_ref: &EntryRef<'_>,
    options: RestoreOptions,
) -> Result<(), RestoreError> {
    for xattr in &old.xattrs {
        if !new.xattrs.iter().any(|kept| kept.name == xattr.name) {
            #[expect(
                clippy::disallowed_methods,
                reason = "one name in a held folder, not followed"
            )]
            rustix::fs::lremovexattr(entry_ref.proc_path(), xattr.name.0.as_slice()).map_err(
                |error| io_err("remove an attribute of", &entry_ref.shown)(error.into()),
            )?;
        }
    }
    apply::set_meta(new, entry_ref, None, options)
}

/// A file whose content differs.
struct Change<'a> {
    file: &'a File,
    shown_path: &'a Path,
    entry: &'a Entry,
    chunk_bytes: u32,
}

impl Change<'_> {
    fn write(
        &self,
        old: &FileBody,
        new: &FileBody,
        chunks: &dyn ChunkSource,
    ) -> Result<(), RestoreError> {
        self.file.set_len(new.size).map_err(io_err("size", self.shown_path))?;
        let mut before = old.chunks(self.chunk_bytes).peekable();
        for at in new.chunks(self.chunk_bytes) {
            while let Some(hole) = before.next_if(|old| old.index < at.index) {
                self.clear(hole.index, new.size)?;
            }
            if before.next_if(|old| old.index == at.index).is_some_and(|old| old.id == at.id) {
                continue;
            }
            let bytes = apply::read_chunk(&at, self.entry, chunks)?;
            let offset = at.index * u64::from(self.chunk_bytes);
            self.file.write_all_at(&bytes, offset).map_err(io_err("write", self.shown_path))?;
        }
        before.try_for_each(|hole| self.clear(hole.index, new.size))
    }

    /// Makes a chunk a hole.
    fn clear(&self, index: u64, size: u64) -> Result<(), RestoreError> {
        let (start, len) = (index * u64::from(self.chunk_bytes), u64::from(self.chunk_bytes));
        if start >= size {
            return Ok(());
        }
        let flags = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
        fallocate(self.file, flags, start, len)
            .map_err(|error| io_err("clear a part of", self.shown_path)(error.into()))
    }
}
