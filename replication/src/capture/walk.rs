//! One entry of a folder: its kind and its metadata. Symlinks are never followed.

use std::io;
use std::os::unix::ffi::OsStringExt;
use std::path::Path;

use hedgerow_sys::beneath::{Kind, Status};

use super::{CaptureError, io_err};
use crate::cursor::{Cursor, EntryRef, is_gone};
use crate::manifest::{Meta, XATTR_BYTES_MAX, XATTRS_MAX, Xattr};
use crate::path::{Blob, RelPath};
use crate::place::MARK;

/// Attributes that belong to a state: the user's own, file capabilities, access lists, and
/// overlayfs marks. Others (labels of the host's security modules) belong to the host.
const XATTR_PREFIXES: [&[u8]; 4] =
    [b"user.", b"security.capability", b"system.posix_acl_", b"trusted.overlay."];
/// The folder at the root of a file system in which `fsck` puts repaired files. It is not part of a state.
pub const LOST_AND_FOUND: &str = "lost+found";
const XATTR_LIST_BYTES_MAX: usize = 64 << 10;

pub(super) struct EntryInfo {
    pub(super) meta: Meta,
    pub(super) kind: EntryKind,
    pub(super) status: Status,
}

pub(super) enum EntryKind {
    /// `inode` is (device, number) if the file has more than one name.
    File {
        inode: Option<(u64, u64)>,
    },
    Folder,
    Symlink(Blob),
    Whiteout,
    Special,
}

/// Inspects the entry at `path`, and also returns a reference to it. `None` if the entry has vanished.
pub(super) fn scan<'a>(
    root: &'a mut Cursor,
    path: &'a RelPath,
) -> Result<Option<(EntryRef<'a>, EntryInfo)>, CaptureError> {
    let shown = root.shown(path);
    let (status, entry_ref) =
        match root.at(path).and_then(|entry_ref| Ok((entry_ref.status()?, entry_ref))) {
            Err(error) if is_gone(&error) => return Ok(None),
            other => other.map_err(io_err("look at", &shown))?,
        };
    let kind = match status.kind {
        Kind::File => {
            EntryKind::File { inode: (status.names > 1).then_some((status.device, status.inode)) }
        }
        Kind::Folder => EntryKind::Folder,
        Kind::Link => {
            let text =
                entry_ref.folder.read_link(entry_ref.name).map_err(io_err("read link", &shown))?;
            EntryKind::Symlink(Blob(text.into_os_string().into_vec()))
        }
        _ if status.whiteout => EntryKind::Whiteout,
        _ => EntryKind::Special,
    };
    let meta = meta_of(&entry_ref, &status)?;
    Ok(Some((entry_ref, EntryInfo { meta, kind, status })))
}

pub(super) fn stat(entry_ref: &EntryRef<'_>) -> Result<Status, CaptureError> {
    entry_ref.status().map_err(io_err("look at", &entry_ref.shown))
}

pub(super) fn meta_of(entry_ref: &EntryRef<'_>, status: &Status) -> Result<Meta, CaptureError> {
    let (seconds, ns) = status.modified;
    Ok(Meta {
        mode: status.mode,
        uid: status.uid,
        gid: status.gid,
        mtime_ns: seconds.saturating_mul(1_000_000_000).saturating_add(ns.into()),
        xattrs: xattrs(&entry_ref.proc_path())
            .map_err(io_err("read the attributes of", &entry_ref.shown))?,
    })
}

/// Whether an extended attribute belongs to a state. The others belong to the board.
pub fn is_copied_xattr(name: &[u8]) -> bool {
    XATTR_PREFIXES.iter().any(|prefix| name.starts_with(prefix)) && name != MARK.as_bytes()
}

/// The attributes of `path` that belong to a state, ascending by name. A link in the last name is not followed.
#[expect(clippy::disallowed_methods, reason = "one name in a held folder, which is not followed")]
pub fn xattrs(path: &Path) -> io::Result<Vec<Xattr>> {
    let mut all = Vec::new();
    let list = match read_value(XATTR_LIST_BYTES_MAX, |into| rustix::fs::llistxattr(path, into)) {
        Err(rustix::io::Errno::NOTSUP) => return Ok(all),
        list => list?,
    };
    for attribute in list.split(|&byte| byte == 0) {
        if !is_copied_xattr(attribute) {
            continue;
        }
        if all.len() == XATTRS_MAX {
            return Err(io::Error::other("more than 32 extended attributes"));
        }
        match read_value(XATTR_BYTES_MAX, |into| rustix::fs::lgetxattr(path, attribute, into)) {
            // The attribute was removed after the listing.
            Err(rustix::io::Errno::NODATA) => {}
            value => all.push(Xattr { name: Blob(attribute.to_vec()), value: Blob(value?) }),
        }
    }
    all.sort_by(|a, b| a.name.0.cmp(&b.name.0));
    Ok(all)
}

/// Reads a value of at most `max` bytes. Tries a small buffer first, because most values are short.
fn read_value(
    max: usize,
    read: impl Fn(&mut [u8]) -> rustix::io::Result<usize>,
) -> rustix::io::Result<Vec<u8>> {
    let mut short = [0; 256];
    match read(&mut short) {
        Err(rustix::io::Errno::RANGE) => {
            let mut long = vec![0; max];
            let len = read(&mut long)?;
            long.truncate(len);
            Ok(long)
        }
        len => Ok(short[..len?].to_vec()),
    }
}
