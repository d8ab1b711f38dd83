//! Finds another name of a file whose known names were all removed.
//!
//! The search reads the entire backing folder, but is rare: the file must have a hard link that was never looked up,
//! and must change after the removal.

use std::collections::HashMap;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;

use hedgerow_replication::path::PATH_BYTES_MAX;
use rustix::fs::{AtFlags, Dir, FileType, Mode, OFlags, ResolveFlags};
use rustix::io::{Errno, Result};

use super::{Status, Tree};
use crate::nodes::{Name, NodeKind, ROOT};

impl Tree {
    /// Whether the node has a known name afterwards.
    pub(super) fn find_name(&mut self, id: u64) -> Result<bool> {
        if self.nameless.contains(&id) {
            return Ok(false);
        }
        let status = self.status(id)?;
        let may_have_name = status.links > 0 && status.kind() != NodeKind::Folder;
        let Some(path) = (if may_have_name { self.search(|it| it == status.inode)? } else { None })
        else {
            self.nameless.insert(id);
            return Ok(false);
        };
        // Look up each component. Release the parent's lookup once the child holds a reference to the parent.
        let mut at = ROOT;
        for text in path.split(|&byte| byte == b'/') {
            let found = self.lookup(Name { parent: at, text: text.into() });
            if at != ROOT {
                self.forget(at, 1);
            }
            at = found?.0;
        }
        self.forget(at, 1);
        if at == id { Ok(true) } else { Err(Errno::STALE) }
    }

    /// For each inode with several names, how many it has besides the first. A count may be too low.
    pub(super) fn count_extra_names(&self) -> HashMap<u64, u32> {
        let mut inodes = Vec::new();
        let _ = self.search(|inode| {
            inodes.push(inode);
            inodes.len() == COUNTED_MAX
        });
        inodes.sort_unstable();
        let linked = inodes.chunk_by(|a, b| a == b).filter(|same| same.len() > 1);
        linked.map(|same| (same[0], same.len() as u32 - 1)).collect()
    }

    fn search(&self, mut is_wanted: impl FnMut(u64) -> bool) -> Result<Option<Vec<u8>>> {
        // Each path ends with a slash, or is empty.
        let mut pending = vec![Vec::new()];
        while let Some(folder) = pending.pop() {
            let here = [&folder[..], b"."].concat();
            let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
            let resolve = ResolveFlags::BENEATH | ResolveFlags::NO_SYMLINKS | ResolveFlags::NO_XDEV;
            let here = OsStr::from_bytes(&here);
            let mut entries =
                Dir::new(rustix::fs::openat2(&self.root, here, flags, Mode::empty(), resolve)?)?;
            while let Some(entry) = entries.read().transpose()? {
                let name = entry.file_name().to_bytes();
                let mut kind = entry.file_type();
                if kind == FileType::Unknown {
                    let stat = rustix::fs::statat(entries.fd()?, name, AtFlags::SYMLINK_NOFOLLOW)?;
                    kind = FileType::from_raw_mode(Status::from(stat).mode);
                }
                if kind != FileType::Directory && is_wanted(entry.ino()) {
                    return Ok(Some([&folder, name].concat()));
                }
                if kind == FileType::Directory && name != b"." && name != b".." {
                    if folder.len() + name.len() > PATH_BYTES_MAX || pending.len() == PENDING_MAX {
                        return Err(Errno::NAMETOOLONG);
                    }
                    pending.push([&folder, name, b"/"].concat());
                }
            }
        }
        Ok(None)
    }
}

/// The search fails if more folders are pending. A capture of a new state is then cheaper.
const PENDING_MAX: usize = 1 << 16;
/// The most names that are counted. A state cannot have more.
const COUNTED_MAX: usize = 1 << 22;
