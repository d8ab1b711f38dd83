//! Lists folders. The kernel caches each listing until it changes that folder itself.
//!
//! From Linux 6.13 on, a listing also has the attributes of its entries (`READDIRPLUS`), which saves a lookup for each.
//! An older kernel can give stale attributes to an inode that was evicted meanwhile. This mount caches attributes for a year,
//! so an append would then overwrite data.

use std::ffi::OsStr;
use std::mem::MaybeUninit;
use std::ops::ControlFlow;
use std::os::unix::ffi::OsStrExt;

use fuser::{Generation, INodeNo, InitFlags, ReplyDirectory, ReplyDirectoryPlus};
use rustix::fs::{AtFlags, FileType, RawDir, SeekFrom};
use rustix::io::{Errno, Result};

use super::convert::{CACHE_TTL, attributes, kind};
use crate::mount::linux_version;
use crate::nodes::Name;
use crate::server::Server;
use crate::tree::SPARE_PREFIX;

/// A request for a part of a listing. The kernel lists one handle at a time, and changes no name in the folder meanwhile.
pub(super) struct Listing<'a> {
    pub(super) server: &'a Server,
    pub(super) folder: u64,
    pub(super) handle: u64,
    pub(super) offset: u64,
}

struct Entry<'a> {
    name: &'a [u8],
    id: u64,
    kind: FileType,
    next_offset: u64,
}

/// With these flags, the kernel asks for attributes as long as the caller uses them.
pub(super) fn flags() -> InitFlags {
    let with_attributes = InitFlags::FUSE_DO_READDIRPLUS | InitFlags::FUSE_READDIRPLUS_AUTO;
    if linux_version() >= ATTRIBUTES_LINUX_MIN { with_attributes } else { InitFlags::empty() }
}

impl Listing<'_> {
    pub(super) fn names(&self, reply: &mut ReplyDirectory) -> Result<()> {
        self.for_each(|entry| {
            let (id, name) = (INodeNo(entry.id), OsStr::from_bytes(entry.name));
            let is_full = reply.add(id, entry.next_offset, kind(entry.kind), name);
            if is_full { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        })
    }

    /// Each entry in the reply counts as a lookup, except for `.` and `..`.
    pub(super) fn names_and_attributes(&self, reply: &mut ReplyDirectoryPlus) -> Result<()> {
        self.for_each(|entry| {
            let name = Name { parent: self.folder, text: entry.name.into() };
            let found = self.server.with_tree(|tree| tree.lookup(name)).ok();
            let (offset, name) = (entry.next_offset, OsStr::from_bytes(entry.name));
            let is_full = match &found {
                Some((id, status)) => {
                    reply.add(offset, name, &CACHE_TTL, &attributes(*id, status), Generation(0))
                }
                None => reply.add_without_attr(INodeNo(entry.id), offset, kind(entry.kind), name),
            };
            if !is_full {
                return ControlFlow::Continue(());
            }

            drop(found.map(|(id, _)| self.server.with_tree(|tree| tree.forget(id, 1))));
            ControlFlow::Break(())
        })
    }

    /// Calls `add` for each entry from the offset on, until it is full. An error after the first entry only ends the reply,
    /// so that the kernel learns of each lookup.
    fn for_each(&self, mut add: impl FnMut(Entry<'_>) -> ControlFlow<()>) -> Result<()> {
        let folder = self.server.listings.folder(self.handle)?;
        rustix::fs::seek(&folder, SeekFrom::Start(self.offset))?;
        let mut buffer = [MaybeUninit::uninit(); BUFFER_BYTES];
        let (mut entries, mut is_empty) = (RawDir::new(&folder, &mut buffer), true);

        while let Some(entry) = entries.next() {
            let entry = match entry {
                Ok(entry) => entry,
                // `ENOENT`: the folder was removed.
                Err(error) if is_empty && error != Errno::NOENT => return Err(error),
                Err(_) => break,
            };

            let name = entry.file_name().to_bytes();
            let stat_kind = || {
                let stat = rustix::fs::statat(&folder, name, AtFlags::SYMLINK_NOFOLLOW).ok()?;
                Some(FileType::from_raw_mode(stat.st_mode))
            };
            let kind = match entry.file_type() {
                // The parent of a top-level folder is the mount. A `stat` of it would send a request to this server.
                _ if name == b".." => Some(FileType::Directory),
                // This name exists only while the tree is locked, unless a power cut has left it behind.
                _ if name.starts_with(SPARE_PREFIX.as_bytes()) => {
                    self.server.with_tree(|_| stat_kind())
                }
                FileType::Unknown => stat_kind(),
                known => Some(known),
            };
            let Some(kind) = kind else { continue };

            let (id, next_offset) =
                (self.server.inode_map.id(entry.ino()), entry.next_entry_cookie());
            if add(Entry { name, id, kind, next_offset }).is_break() {
                break;
            }
            is_empty = false;
        }
        Ok(())
    }
}

const ATTRIBUTES_LINUX_MIN: (u32, u32) = (6, 13);
const BUFFER_BYTES: usize = 4096;
