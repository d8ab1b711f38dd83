//! Writes a state into a new folder and syncs it.
//!
//! Some file systems keep neither owners nor modes nor attributes, such as exFAT: the options of the mount
//! decide about them. A state gets there without them, and a hard link gets there as a second file.

use std::ffi::OsStr;
use std::fs::{File, Permissions};
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileExt, PermissionsExt, fchown};

use hedgerow_sys::beneath::Status;
use rustix::fs::{AtFlags, CWD, FileType, Mode, Timespec, Timestamps, XattrFlags};

use super::{RestoreError, RestoreOptions, name};
use crate::chunk::ChunkSource;
use crate::cursor::{Cursor, Spot};
use crate::manifest::{ChunkAt, Entry, FileBody, Kind, Meta, SealedManifest};
use crate::path::RelPath;
use crate::place::Place;

/// Writes the next content of `place`.
pub(super) fn apply(
    state: &SealedManifest,
    chunks: &dyn ChunkSource,
    place: &Place,
    options: RestoreOptions,
) -> Result<(), RestoreError> {
    let top = place.create_next().map_err(name("create", place.next()))?;
    let mut root = Cursor::new(top.try_clone().map_err(name("open", place.next()))?, place.next());
    for entry in &state.entries {
        let spot = at(&mut root, &entry.path)?;
        let file = match &entry.kind {
            Kind::Folder => {
                spot.folder.create_folder(spot.name, 0o700).map_err(name("create", &spot.shown))?;
                continue;
            }
            Kind::File(body) => write_file(entry, body, state.chunk_bytes, chunks, &spot)?,
            Kind::HardLink(first) => {
                let first = OsStr::from_bytes(first.as_bytes());
                if top.hard_link(first, spot.folder, spot.name).is_ok() {
                    continue;
                }
                let copy = spot
                    .folder
                    .create(spot.name, 0o600)
                    .and_then(|mut copy| io::copy(&mut top.file(first)?, &mut copy).map(|_| copy));
                copy.map_err(name("link", &spot.shown))?
            }
            Kind::Symlink(_) | Kind::Whiteout => {
                write_special(entry, &spot, options)?;
                continue;
            }
        };
        set_meta(&entry.meta, &spot, Some(&file), options)?;
        file.sync_all().map_err(name("sync", &spot.shown))?;
    }
    // Innermost folders first: making a folder read-only and setting its time must be its last changes.
    for entry in state.entries.iter().rev().filter(|entry| entry.kind == Kind::Folder) {
        let shown = root.shown(&entry.path);
        let folder = root.enter(Some(&entry.path)).map_err(name("open", &shown))?;
        finish_folder(&entry.meta, &folder, options)?;
    }
    finish_folder(&state.root, &root.top(), options)
}

pub(super) fn at<'a>(root: &'a mut Cursor, path: &'a RelPath) -> Result<Spot<'a>, RestoreError> {
    let shown = root.shown(path);
    root.at(path).map_err(name("open the folder of", &shown))
}

/// Sets a folder's metadata and makes it and its names durable.
fn finish_folder(
    meta: &Meta,
    spot: &Spot<'_>,
    options: RestoreOptions,
) -> Result<(), RestoreError> {
    // The folder is opened first, since its mode may forbid that later.
    let folder = spot.folder.open_itself().map_err(name("open", &spot.shown))?;
    set_meta(meta, spot, Some(&folder), options)?;
    folder.sync_all().map_err(name("sync", &spot.shown))
}

pub(super) fn write_special(
    entry: &Entry,
    spot: &Spot<'_>,
    options: RestoreOptions,
) -> Result<(), RestoreError> {
    let made = match &entry.kind {
        Kind::Symlink(text) => {
            let folder =
                Spot { folder: spot.folder, name: OsStr::new(""), shown: spot.shown.clone() };
            spot.folder.symlink(OsStr::from_bytes(&text.0), spot.name).map_err(|error| {
                if keeps_modes(&folder) { error } else { io::Error::other(NO_LINKS) }
            })
        }
        Kind::Whiteout => {
            rustix::fs::mknodat(spot.folder, spot.name, FileType::CharacterDevice, Mode::empty(), 0)
                .map_err(Into::into)
        }
        Kind::File(_) | Kind::Folder | Kind::HardLink(_) => return Ok(()),
    };
    made.map_err(name("create", &spot.shown))?;
    set_meta(&entry.meta, spot, None, options)
}

pub(super) fn write_file(
    entry: &Entry,
    body: &FileBody,
    chunk_bytes: u32,
    chunks: &dyn ChunkSource,
    spot: &Spot<'_>,
) -> Result<File, RestoreError> {
    let place = &spot.shown;
    let file = spot.folder.create(spot.name, 0o600).map_err(name("create", place))?;
    file.set_len(body.size).map_err(name("size", place))?;
    for at in body.chunks(chunk_bytes) {
        let bytes = read_chunk(&at, entry, chunks)?;
        let offset = at.index * u64::from(chunk_bytes);
        file.write_all_at(&bytes, offset).map_err(name("write", place))?;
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

/// `open` is the file or folder at `spot`, if the caller has it open: that saves system calls.
pub(crate) fn set_meta(
    meta: &Meta,
    spot: &Spot<'_>,
    open: Option<&File>,
    options: RestoreOptions,
) -> Result<(), RestoreError> {
    let place = &spot.shown;
    let now = open.map_or_else(|| spot.status(), Status::of).map_err(name("look at", place))?;
    let unless_kept = |error| if may_refuse_meta(spot, &now) { Ok(()) } else { Err(error) };
    if !options.ignore_owners && (now.uid, now.gid) != (meta.uid, meta.gid) {
        let (uid, gid) = (Some(meta.uid), Some(meta.gid));
        open.map_or_else(|| spot.folder.set_owner(spot.name, uid, gid), |it| fchown(it, uid, gid))
            .or_else(unless_kept)
            .map_err(name("change the owner of", place))?;
    }
    if !now.is_link() {
        // This comes after the owner, since changing the owner clears setuid and file capabilities.
        let set = match open {
            Some(file) => file.set_permissions(Permissions::from_mode(meta.mode)),
            None => spot.folder.set_mode(spot.name, meta.mode),
        };
        set.or_else(unless_kept).map_err(name("change the mode of", place))?;
    }
    for xattr in &meta.xattrs {
        let (key, value) = (xattr.name.0.as_slice(), &xattr.value.0);
        #[expect(clippy::disallowed_methods, reason = "one name in a held folder, not followed")]
        rustix::fs::lsetxattr(spot.proc_path(), key, value, XattrFlags::empty())
            .or_else(|error| unless_kept(error.into()))
            .map_err(name("set an attribute of", place))?;
    }
    let time = Timespec {
        tv_sec: meta.mtime_ns.div_euclid(1_000_000_000),
        tv_nsec: meta.mtime_ns.rem_euclid(1_000_000_000) as _,
    };
    let times = Timestamps { last_access: time, last_modification: time };
    let set = match open {
        Some(file) => rustix::fs::futimens(file, &times),
        None => rustix::fs::utimensat(CWD, spot.proc_path(), &times, AtFlags::SYMLINK_NOFOLLOW),
    };
    set.map_err(|error| name("set the time of", place)(error.into()))
}

/// Whether a refused owner, mode or attribute is no error, since the disk keeps none. If it is one, the mode may have changed.
pub(crate) fn may_refuse_meta(spot: &Spot<'_>, now: &Status) -> bool {
    // A link has no mode.
    !now.is_link() && !keeps_modes(spot)
}

/// Whether the file system keeps the modes of files. If it does, `spot` has another mode afterwards.
fn keeps_modes(spot: &Spot<'_>) -> bool {
    // exFAT and its like accept such a change, and ignore it.
    spot.folder.set_mode(spot.name, UNUSUAL_MODE).is_err()
        || spot.status().is_ok_and(|status| status.mode & 0o777 == UNUSUAL_MODE)
}

/// A mode that no mount option gives to all files.
const UNUSUAL_MODE: u32 = 0o710;
const NO_LINKS: &str = "this disk has no symbolic links, and the state has some: keep the data folder on a Linux \
                        file system, such as ext4";
