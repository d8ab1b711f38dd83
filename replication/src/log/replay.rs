//! Applies a log to a folder that holds the state before it.
//!
//! The records come from a peer, and this may run as root. Each path is checked when its record is decoded, no link is
//! followed, and only plain files are opened.

#![warn(clippy::disallowed_methods)]

mod files;
mod rights;

use std::ffi::OsStr;
use std::io::{self, ErrorKind};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use hedgerow_sys::beneath::Folder;
use rustix::fs::{FileType, Mode, XattrFlags};
use rustix::io::Errno;

use self::files::{Files, punch};
use self::rights::{parent_of, with_rights};
use super::segment::{Segment, limit};
use super::{Change, LogError, NewEntry, Position, Stamp};
use crate::cursor::EntryRef;
use crate::manifest::{CkptId, Meta};
use crate::restore::{RestoreError, RestoreOptions, may_refuse_meta, set_meta};
use crate::vfs::{OsVfs, Vfs};

/// What a replay has applied.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Replayed {
    /// How many changes.
    pub changes: u64,
    /// The length of their records.
    pub bytes: u64,
    /// The position at which the folder is now.
    pub end: Position,
    /// Bytes after `end` that are not intact records, as for [`Inbox::dropped_bytes`](super::Inbox::dropped_bytes).
    pub dropped_bytes: u64,
    /// Whether the record at `end` was written completely, and has changed since. An interrupted write does not count.
    #[doc(hidden)]
    pub is_end_damaged: bool,
}

/// Applies all changes after the state `from` to `root`, and makes the result durable. `folder` contains the log.
///
/// `root` must hold exactly that state, and nothing else may use it. Without a segment of that state nothing happens. The log
/// ends at the first record that is torn or corrupt. One call of the service can have several records, so the last call may be
/// applied in part, as after a power cut.
///
/// # Errors
/// A disk fails, the format is unknown, or a change cannot be applied. After an error or a crash, restore the state
/// before the next replay.
pub fn replay(
    folder: &Path,
    from: CkptId,
    root: &Path,
    options: RestoreOptions,
) -> Result<Replayed, LogError> {
    replay_from(&OsVfs::at(folder), from, root, options)
}

/// As [`replay`], with the segments at the root of `disk`.
///
/// # Errors
/// As for [`replay`].
pub fn replay_from(
    disk: &dyn Vfs,
    from: CkptId,
    root: &Path,
    options: RestoreOptions,
) -> Result<Replayed, LogError> {
    let failed = |doing| move |source| LogError::Folder { doing, path: root.to_owned(), source };
    if Segment::open(disk, from)?.is_none() {
        return Ok(Replayed::nothing(from));
    }

    let top = Folder::open(root).map_err(failed("open"))?;
    let mut target = Target { root: top, files: Files::default(), options };
    let done = for_each_change_on(disk, from, None, |at, change| {
        target.apply(change).map_err(|source| {
            let path = root.join(os(change.paths().next().unwrap_or_default()));
            LogError::Replay { at, path, source }
        })
    })?;

    if done.changes > 0 {
        target.finish().map_err(failed("sync"))?;
    }
    Ok(done)
}

/// Calls `on_change` with each change that [`replay`] would apply, and with the position of its record. The segments
/// of `until` and of later states are left out.
///
/// # Errors
/// The disk fails, the format is unknown, or `on_change` fails.
#[doc(hidden)]
pub fn for_each_change<E: From<LogError>>(
    folder: &Path,
    from: CkptId,
    until: Option<CkptId>,
    on_change: impl FnMut(Position, Change<'_>) -> Result<(), E>,
) -> Result<Replayed, E> {
    for_each_change_on(&OsVfs::at(folder), from, until, on_change)
}

/// As [`for_each_change`], with the segments at the root of `disk`.
///
/// # Errors
/// As for [`for_each_change`].
#[doc(hidden)]
pub fn for_each_change_on<E: From<LogError>>(
    disk: &dyn Vfs,
    from: CkptId,
    until: Option<CkptId>,
    on_change: impl FnMut(Position, Change<'_>) -> Result<(), E>,
) -> Result<Replayed, E> {
    for_each_change_before(disk, from, until.map(Position::of), on_change)
}

/// As [`for_each_change_on`], up to any position.
///
/// # Errors
/// As for [`for_each_change`].
#[doc(hidden)]
pub fn for_each_change_before<E: From<LogError>>(
    disk: &dyn Vfs,
    from: CkptId,
    end: Option<Position>,
    mut on_change: impl FnMut(Position, Change<'_>) -> Result<(), E>,
) -> Result<Replayed, E> {
    let mut done = Replayed::nothing(from);
    while end.is_none_or(|end| done.end < end)
        && let Some(mut segment) = Segment::open(disk, done.end.state)?
    {
        let to = end.map_or(u64::MAX, |end| limit(segment.id, end));
        let found = segment.scan(0, to, |at, change| {
            done.changes += 1;
            on_change(at, change)
        })?;
        done.bytes += found.offset;

        // The log ends in the first segment that names no next one.
        let Some(id) = found.next else {
            done.end.offset = found.offset;
            if Some(done.end) == end {
                break;
            }
            let stored_end = segment.place_of(found.offset)?.stored_at;
            done.dropped_bytes = segment.stray_bytes(stored_end)?;
            done.is_end_damaged = done.dropped_bytes > 0 && segment.is_damaged_at(found.offset)?;
            break;
        };
        done.end = Position::of(id);
    }
    Ok(done)
}

impl Replayed {
    fn nothing(from: CkptId) -> Self {
        let end = Position::of(from);
        Self { changes: 0, bytes: 0, end, dropped_bytes: 0, is_end_damaged: false }
    }
}

struct Target {
    root: Folder,
    files: Files,
    options: RestoreOptions,
}

impl Target {
    fn apply(&mut self, change: Change<'_>) -> io::Result<()> {
        let Self { root, files, .. } = self;
        match change {
            Change::Write { path, offset, bytes, mtime_ns, .. } => {
                files.open(root, path, mtime_ns)?.write_all_at(bytes, offset)
            }
            Change::Resize { path, size, mtime_ns, .. } => {
                files.open(root, path, mtime_ns)?.set_len(size)
            }
            Change::Hole { path, offset, length, mtime_ns, .. } => {
                punch(files.open(root, path, mtime_ns)?, offset, length)
            }
            Change::Create { path, entry, stamp, .. } => {
                with_rights(root, &[path], || create(root, os(path), entry))?;
                self.stamp(path, stamp)
            }
            Change::Link { from, to } => {
                with_rights(root, &[from, to], || root.hard_link(os(from), root, os(to)))
            }
            Change::Rename { from, to, exchange } => {
                files.close_path(root, to)?;
                let rename = if exchange { Folder::exchange } else { Folder::rename };
                with_rights(root, &[from, to], || rename(root, os(from), root, os(to)))
            }
            Change::Remove { path } => {
                files.close_path(root, path)?;
                with_rights(root, &[path], || match root.remove_file(os(path)) {
                    Err(error) if error.kind() == ErrorKind::IsADirectory => {
                        root.remove_folder(os(path))
                    }
                    removed => removed,
                })
            }
            Change::Stamp { path, stamp } => self.stamp(path, stamp),
            Change::Xattr { path, name, value } => self.xattr(path, name, value),
            Change::Touch { .. } => Ok(()),
            Change::Omitted { .. } => Err(io::Error::other("the log lacks the bytes of a write")),
        }
    }

    fn stamp(&mut self, path: &[u8], Stamp { mode, uid, gid, mtime_ns }: Stamp) -> io::Result<()> {
        let meta = Meta { mode, uid, gid, mtime_ns, xattrs: Vec::new() };
        let options = self.options;
        self.at(path, parent_of(path), |entry_ref| {
            set_meta(&meta, entry_ref, None, options).map_err(|error| match error {
                RestoreError::Io { source, .. } => source,
                other => io::Error::other(other),
            })
        })
    }

    fn xattr(&mut self, path: &[u8], name: &[u8], value: Option<&[u8]>) -> io::Result<()> {
        // Only `user.` attributes need write permission on the entry. An ACL sets the mode, so the old mode must not be
        // restored after it.
        let access_path = if name.starts_with(b"user.") { Some(path) } else { parent_of(path) };
        let set = self.at(path, access_path, |entry_ref| set_xattr(entry_ref, name, value));

        // `may_refuse_meta` changes the mode, so it must run after the attempt above.
        let Err(error) = set else { return Ok(()) };
        let may_refuse = self.at(path, parent_of(path), |entry_ref| {
            Ok(may_refuse_meta(entry_ref, &entry_ref.status()?))
        });
        if may_refuse.unwrap_or(false) { Ok(()) } else { Err(error) }
    }

    /// Changes the metadata at `path`. If necessary, the owner temporarily gets all permissions on `access_path` and its
    /// ancestors.
    fn at<T>(
        &mut self,
        path: &[u8],
        access_path: Option<&[u8]>,
        act: impl Fn(&EntryRef<'_>) -> io::Result<T>,
    ) -> io::Result<T> {
        let Self { root, files, .. } = self;
        let parent = parent_of(path).unwrap_or_default();
        let name = os(path.rsplit(|byte| *byte == b'/').next().unwrap_or_default());

        // Close a cached descriptor first. Closing it later would overwrite the new time and mode.
        let status = with_rights(root, parent_of(path).as_slice(), || root.status(os(path)))?;
        files.close(&status)?;

        with_rights(root, access_path.as_slice(), || {
            act(&EntryRef { folder: &root.folder(os(parent))?, name, shown: PathBuf::new() })
        })
    }

    /// One sync of the file system is much cheaper than one for each of many files.
    fn finish(&mut self) -> io::Result<()> {
        self.files.close_all()?;
        Ok(rustix::fs::syncfs(with_rights(&self.root, &[b""], || self.root.open_itself())?)?)
    }
}

/// Only the owner can access the entry until its metadata is set.
fn create(root: &Folder, path: &OsStr, entry: NewEntry<'_>) -> io::Result<()> {
    match entry {
        NewEntry::File => root.create(path, 0o600).map(drop),
        NewEntry::Folder => root.create_folder(path, 0o700),
        NewEntry::Symlink(text) => root.symlink(os(text), path),
        NewEntry::Whiteout => root.at(path.as_ref(), |folder, name| {
            rustix::fs::mknodat(folder, name, FileType::CharacterDevice, Mode::empty(), 0)
        }),
    }
}

/// Sets an extended attribute, or removes it if `value` is `None`.
#[expect(clippy::disallowed_methods, reason = "one name in a held folder, not followed")]
fn set_xattr(entry: &EntryRef<'_>, name: &[u8], value: Option<&[u8]>) -> io::Result<()> {
    if let Some(value) = value {
        return Ok(rustix::fs::lsetxattr(entry.proc_path(), name, value, XattrFlags::empty())?);
    }
    match rustix::fs::lremovexattr(entry.proc_path(), name) {
        // The kernel removes some attributes by itself, such as the capabilities of a file that is written to.
        Err(Errno::NODATA) => Ok(()),
        removed => Ok(removed?),
    }
}

fn os(path: &[u8]) -> &OsStr {
    OsStr::from_bytes(path)
}
