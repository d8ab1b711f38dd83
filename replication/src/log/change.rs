//! One change of a folder, and the checks that it must pass.

use super::{WRITE_BYTES_MAX, is_copied_xattr};
use crate::manifest::XATTR_BYTES_MAX;
use crate::path::{self, NAME_BYTES_MAX, PATH_BYTES_MAX};

/// The metadata of an entry after a change, without its extended attributes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Stamp {
    /// Permission bits with setuid, setgid and sticky. Other bits are not logged.
    pub mode: u32,
    /// Owner.
    pub uid: u32,
    /// Group.
    pub gid: u32,
    /// Last modification, in nanoseconds since 1970.
    pub mtime_ns: i64,
}

/// What [`Change::Create`] makes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum NewEntry<'a> {
    /// An empty file.
    File,
    /// An empty folder.
    Folder,
    /// A symbolic link with this text.
    Symlink(&'a [u8]),
    /// An overlayfs whiteout.
    Whiteout,
}

/// One change of a folder. Log each change after it was made, and in the original order.
///
/// Paths are relative to the root, and the empty path is the root itself. `inode` is the number of the file on the
/// active board, and `mtime_ns` is its time after the change.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[expect(missing_docs, reason = "the variants share their fields, which are described above")]
pub enum Change<'a> {
    /// At most [`WRITE_BYTES_MAX`] bytes were written.
    Write { path: &'a [u8], inode: u64, offset: u64, bytes: &'a [u8], mtime_ns: i64 },
    /// A file was truncated, or extended with zeros.
    Resize { path: &'a [u8], inode: u64, size: u64, mtime_ns: i64 },
    /// A part of a file reads as zeros. The size stays.
    Hole { path: &'a [u8], inode: u64, offset: u64, length: u64, mtime_ns: i64 },
    /// A new entry. Whatever had this inode number before is gone.
    Create { path: &'a [u8], inode: u64, entry: NewEntry<'a>, stamp: Stamp },
    /// A new hard link.
    Link { from: &'a [u8], to: &'a [u8] },
    /// An entry has replaced what was at `to`. With `exchange`, the two entries were swapped.
    Rename { from: &'a [u8], to: &'a [u8], exchange: bool },
    /// A file or an empty folder was removed.
    Remove { path: &'a [u8] },
    /// New metadata. Also needed for a folder whose entries have changed, because its modification time changes.
    Stamp { path: &'a [u8], stamp: Stamp },
    /// An extended attribute was set, or removed (`None`).
    Xattr { path: &'a [u8], name: &'a [u8], value: Option<&'a [u8]> },
    /// The content of a file without a logged name has changed. Only captures need this.
    Touch { inode: u64 },
    /// A write without its bytes. Only captures need this, and a receiving board refuses it.
    Omitted { path: &'a [u8], inode: u64, offset: u64, length: u64 },
}

impl<'a> Change<'a> {
    /// The path of the change, and the second path of a link or a rename.
    pub(super) fn paths(&self) -> impl Iterator<Item = &'a [u8]> + use<'a> {
        let paths = match *self {
            Self::Write { path, .. }
            | Self::Resize { path, .. }
            | Self::Hole { path, .. }
            | Self::Omitted { path, .. }
            | Self::Create { path, .. }
            | Self::Remove { path }
            | Self::Stamp { path, .. }
            | Self::Xattr { path, .. } => [Some(path), None],
            Self::Link { from, to } | Self::Rename { from, to, .. } => [Some(from), Some(to)],
            Self::Touch { .. } => [None, None],
        };
        paths.into_iter().flatten()
    }

    /// Why this change is invalid; `None` if it is valid.
    pub(super) fn defect(&self) -> Option<&'static str> {
        let may_be_root = matches!(self, Self::Stamp { .. } | Self::Xattr { .. });
        let is_inside =
            |path: &[u8]| (may_be_root && path.is_empty()) || path::defect(path).is_none();
        if !self.paths().all(is_inside) {
            return Some("has a path that is not inside the folder");
        }

        let fits = |offset: u64, more: u64| offset.saturating_add(more) <= i64::MAX as u64;
        let is_text = |text: &[u8], max| (1..=max).contains(&text.len()) && !text.contains(&0);
        let is_valid = match *self {
            Self::Write { offset, bytes, .. } => {
                bytes.len() <= WRITE_BYTES_MAX && fits(offset, bytes.len() as u64)
            }
            Self::Resize { size, .. } => fits(size, 0),
            Self::Hole { offset, length, .. } | Self::Omitted { offset, length, .. } => {
                fits(offset, length)
            }
            Self::Create { entry: NewEntry::Symlink(text), .. } => is_text(text, PATH_BYTES_MAX),
            Self::Xattr { name, .. } if !is_copied_xattr(name) => {
                return Some("has an attribute that belongs to the board");
            }
            Self::Xattr { name, value, .. } => {
                is_text(name, NAME_BYTES_MAX)
                    && value.is_none_or(|value| value.len() <= XATTR_BYTES_MAX)
            }
            _ => true,
        };
        (!is_valid).then_some("has a value beyond its limit")
    }
}
