//! Writes a state into a new folder and syncs it.
//!
//! Some file systems, such as exFAT, store no owners, modes or attributes: the mount options determine them. There, a
//! state is restored without this metadata, and a hard link becomes a second file.

use std::ffi::OsStr;
use std::fs::{File, Permissions};
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileExt, PermissionsExt, fchown};

use hedgerow_sys::beneath::Status;
use rustix::fs::{AtFlags, CWD, FileType, Mode, Timespec, Timestamps, XattrFlags};

use super::{RestoreError, RestoreOptions, io_err};
use crate::chunk::ChunkSource;
use crate::cursor::{Cursor, EntryRef};
use crate::manifest::{ChunkAt, Entry, FileBody, Kind, Meta, SealedManifest};
use crate::path::RelPath;
use crate::place::Place;

/// Writes the state into the staging folder of `place`.
pub(super) fn apply(
    state: &SealedManifest,
    chunks: &dyn ChunkSource,
    place: &Place,
    options: RestoreOptions,
) -> Result<(), RestoreError> {
    let top = place.create_next().map_err(io_err("create", place.next()))?;
    let mut root =
        Cursor::new(top.try_clone().map_err(io_err("open", place.next()))?, place.next());
    for entry in &state.entries {
        let entry_ref = at(&mut root, &entry.path)?;
        let file = match &entry.kind {
            Kind::Folder => {
                entry_ref
                    .folder
                    .create_folder(entry_ref.name, 0o700)
                    .map_err(io_err("create", &entry_ref.shown))?;
                continue;
            }
            Kind::File(body) => write_file(entry, body, state.chunk_bytes, chunks, &entry_ref)?,
            Kind::HardLink(first) => {
                let first = OsStr::from_bytes(first.as_bytes());
                if top.hard_link(first, entry_ref.folder, entry_ref.name).is_ok() {
                    continue;
                }
                let copy = entry_ref
                    .folder
                    .create(entry_ref.name, 0o600)
                    .and_then(|mut copy| io::copy(&mut top.file(first)?, &mut copy).map(|_| copy));
                copy.map_err(io_err("link", &entry_ref.shown))?
            }
            Kind::Symlink(_) | Kind::Whiteout => {
                write_special(entry, &entry_ref, options)?;
                continue;
            }
        };
        set_meta(&entry.meta, &entry_ref, Some(&file), options)?;
        file.sync_all().map_err(io_err("sync", &entry_ref.shown))?;
    }
    // Innermost folders first: making a folder read-only and setting its time must be its last changes.
    for entry in state.entries.iter().rev().filter(|entry| entry.kind == Kind::Folder) {
        let shown = root.shown(&entry.path);
        let folder = root.enter(Some(&entry.path)).map_err(io_err("open", &shown))?;
        finish_folder(&entry.meta, &folder, options)?;
    }
    finish_folder(&state.root, &root.top(), options)
}

pub(super) fn at<'a>(
    root: &'a mut Cursor,
    path: &'a RelPath,
) -> Result<EntryRef<'a>, RestoreError> {
    let shown = root.shown(path);
    root.at(path).map_err(io_err("open the folder of", &shown))
}

/// Sets a folder's metadata and makes it and its names durable.
fn finish_folder(
    meta: &Meta,
    entry_ref: &EntryRef<'_>,
    options: RestoreOptions,
) -> Result<(), RestoreError> {
    // The folder is opened first, since its mode may forbid that later.
    let folder = entry_ref.folder.open_itself().map_err(io_err("open", &entry_ref.shown))?;
    set_meta(meta, entry_ref, Some(&folder), options)?;
    folder.sync_all().map_err(io_err("sync", &entry_ref.shown))
}

pub(super) fn write_special(
    entry: &Entry,
    entry_ref: &EntryRef<'_>,
    options: RestoreOptions,
) -> Result<(), RestoreError> {
    let made = match &entry.kind {
        Kind::Symlink(text) => {
            let folder = EntryRef {
                folder: entry_ref.folder,
                name: OsStr::new(""),
                shown: entry_ref.shown.clone(),
            };
            entry_ref.folder.symlink(OsStr::from_bytes(&text.0), entry_ref.name).map_err(|error| {
                if keeps_modes(&folder) { error } else { io::Error::other(NO_LINKS) }
            })
        }
        Kind::Whiteout => rustix::fs::mknodat(
            entry_ref.folder,
            entry_ref.name,
            FileType::CharacterDevice,
            Mode::empty(),
            0,
        )
        .map_err(Into::into),
        Kind::File(_) | Kind::Folder | Kind::HardLink(_) => return Ok(()),
    };
    made.map_err(io_err("create", &entry_ref.shown))?;
    set_meta(&entry.meta, entry_ref, None, options)
}

pub(super) fn write_file(
    entry: &Entry,
    body: &FileBody,
    chunk_bytes: u32,
    chunks: &dyn ChunkSource,
    entry_ref: &EntryRef<'_>,
) -> Result<File, RestoreError> {
    let path = &entry_ref.shown;
    let file = entry_ref.folder.create(entry_ref.name, 0o600).map_err(io_err("create", path))?;
    file.set_len(body.size).map_err(io_err("size", path))?;
    for at in body.chunks(chunk_bytes) {
        let bytes = read_chunk(&at, entry, chunks)?;
        let offset = at.index * u64::from(chunk_bytes);
        file.write_all_at(&bytes, offset).map_err(io_err("write", path))?;
    }
    Ok(file)
}

/// The bytes of a chunk of the file `entry`.
pub(super) fn read_chunk(
    at: &ChunkAt,
    entry: &Entry,
    chunks: &dyn ChunkSource,
) -> Result<Vec<u8>, RestoreError> {
    let path = || entry.path.clone();
    let bytes = chunks
        .read_chunk(&at.id)
        .map_err(|source| RestoreError::Content { path: path(), source: Box::new(source) })?;
    match bytes.len() as u64 == u64::from(at.len) {
        true => Ok(bytes),
        false => Err(RestoreError::ChunkLength { path: path() }),
    }
}

/// `open` is the file or folder at `entry_ref`, if the caller has it open: that saves system calls.
pub(crate) fn set_meta(
    meta: &Meta,
    entry_ref: &EntryRef<'_>,
    open: Option<&File>,
    options: RestoreOptions,
) -> Result<(), RestoreError> {
    let path = &entry_ref.shown;
    let status =
        open.map_or_else(|| entry_ref.status(), Status::of).map_err(io_err("look at", path))?;
    let tolerate = |error| if may_refuse_meta(entry_ref, &status) { Ok(()) } else { Err(error) };
    if !options.ignore_owners && (status.uid, status.gid) != (meta.uid, meta.gid) {
        let (uid, gid) = (Some(meta.uid), Some(meta.gid));
        open.map_or_else(
            || entry_ref.folder.set_owner(entry_ref.name, uid, gid),
            |it| fchown(it, uid, gid),
        )
        .or_else(tolerate)
        .map_err(io_err("change the owner of", path))?;
    }
    if !status.is_link() {
        // This comes after the owner, since changing the owner clears setuid and file capabilities.
        let set = match open {
            Some(file) => file.set_permissions(Permissions::from_mode(meta.mode)),
            None => entry_ref.folder.set_mode(entry_ref.name, meta.mode),
        };
        set.or_else(tolerate).map_err(io_err("change the mode of", path))?;
    }
    for xattr in &meta.xattrs {
        let (key, value) = (xattr.name.0.as_slice(), &xattr.value.0);
        #[expect(clippy::disallowed_methods, reason = "one name in a held folder, not followed")]
        rustix::fs::lsetxattr(entry_ref.proc_path(), key, value, XattrFlags::empty())
            .or_else(|error| tolerate(error.into()))
            .map_err(io_err("set an attribute of", path))?;
    }
    let time = Timespec {
        tv_sec: meta.mtime_ns.div_euclid(1_000_000_000),
        tv_nsec: meta.mtime_ns.rem_euclid(1_000_000_000) as _,
    };
    let times = Timestamps { last_access: time, last_modification: time };
    let set = match open {
        Some(file) => rustix::fs::futimens(file, &times),
        None => {
            rustix::fs::utimensat(CWD, entry_ref.proc_path(), &times, AtFlags::SYMLINK_NOFOLLOW)
        }
    };
    set.map_err(|error| io_err("set the time of", path)(error.into()))
}

/// Whether a failure to set an owner, mode or attribute can be ignored, because the disk stores none. If not, this test
/// may have changed the mode.
pub(crate) fn may_refuse_meta(entry_ref: &EntryRef<'_>, status: &Status) -> bool {
    // A link has no mode.
    !status.is_link() && !keeps_modes(entry_ref)
}

/// Whether the file system keeps the modes of files. If it does, `entry_ref` has another mode afterwards.
fn keeps_modes(entry_ref: &EntryRef<'_>) -> bool {
    // exFAT and similar file systems accept a `chmod`, but ignore it.
    entry_ref.folder.set_mode(entry_ref.name, UNUSUAL_MODE).is_err()
        || entry_ref.status().is_ok_and(|status| status.mode & 0o777 == UNUSUAL_MODE)
}

/// A mode that no mount option gives to all files.
const UNUSUAL_MODE: u32 = 0o710;
const NO_LINKS: &str = "this disk has no symbolic links, and the snapshot has some: keep the data folder on a Linux \
                        file system, such as ext4";
