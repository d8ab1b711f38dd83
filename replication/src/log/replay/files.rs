//! The files that a replay keeps open, so that a write costs one system call.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::fs::{File, Permissions};
use std::io;
use std::os::unix::fs::{FileExt, PermissionsExt};

use hedgerow_sys::beneath::{Access, Folder, Status};
use rustix::fs::{FallocateFlags, Timespec, Timestamps};
use rustix::io::Errno;

use super::os;
use super::rights::{parent_of, with_rights};

/// Open files whose times are not set yet.
#[derive(Default)]
pub(super) struct Files {
    /// By device and inode, so that a file with several names has one time.
    open: BTreeMap<(u64, u64), Open>,
    /// Names of open files.
    names: BTreeMap<Vec<u8>, (u64, u64)>,
}

struct Open {
    file: File,
    mode: u32,
    mtime_ns: i64,
}

impl Files {
    /// The plain file at `path`. It gets the time `mtime_ns` when it is closed.
    pub(super) fn open(&mut self, root: &Folder, path: &[u8], mtime_ns: i64) -> io::Result<&File> {
        let key = match self.names.get(path) {
            Some(key) => *key,
            None => self.find(root, path)?,
        };

        let open = self.open.get_mut(&key).expect("only open files have names");
        open.mtime_ns = mtime_ns;
        Ok(&open.file)
    }

    fn find(&mut self, root: &Folder, path: &[u8]) -> io::Result<(u64, u64)> {
        if self.open.len().max(self.names.len()) >= OPEN_MAX {
            self.close_all()?;
        }

        let pinned = with_rights(root, &[path], || root.pin(os(path)))?;
        let key = (pinned.status().device, pinned.status().inode);
        if let Entry::Vacant(slot) = self.open.entry(key) {
            let file = with_rights(root, &[path], || pinned.open(Access::Write))?;
            slot.insert(Open { mode: Status::of(&file)?.mode, file, mtime_ns: 0 });
        }

        self.names.insert(path.to_vec(), key);
        Ok(key)
    }

    /// Call this before `path` is removed or replaced. A removed file keeps its blocks while it is open.
    pub(super) fn close_path(&mut self, root: &Folder, path: &[u8]) -> io::Result<()> {
        self.names.clear();
        match with_rights(root, parent_of(path).as_slice(), || root.status(os(path))) {
            Ok(status) => self.close(&status),
            // Either the path does not exist, or the change itself will report the error.
            Err(_) => Ok(()),
        }
    }

    /// Closes this file, if it is open.
    pub(super) fn close(&mut self, file: &Status) -> io::Result<()> {
        let key = (file.device, file.inode);
        let Some(open) = self.open.remove(&key) else { return Ok(()) };
        self.names.retain(|_, other| *other != key);
        open.close()
    }

    pub(super) fn close_all(&mut self) -> io::Result<()> {
        self.names.clear();
        std::mem::take(&mut self.open).into_values().try_for_each(Open::close)
    }
}

impl Open {
    fn close(self) -> io::Result<()> {
        // An unprivileged write clears setuid and setgid, so restore them. If the original file lost them, the log has
        // a record of that.
        if self.mode & 0o6000 != 0 {
            self.file.set_permissions(Permissions::from_mode(self.mode))?;
        }

        let time = Timespec {
            tv_sec: self.mtime_ns.div_euclid(1_000_000_000),
            tv_nsec: self.mtime_ns.rem_euclid(1_000_000_000) as _,
        };
        let times = Timestamps { last_access: time, last_modification: time };
        Ok(rustix::fs::futimens(&self.file, &times)?)
    }
}

/// Makes a part of a file read as zeros. Its size stays.
pub(super) fn punch(file: &File, offset: u64, length: u64) -> io::Result<()> {
    let end = offset.saturating_add(length).min(Status::of(file)?.len);
    if end <= offset {
        return Ok(());
    }

    let hole = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
    match rustix::fs::fallocate(file, hole, offset, end - offset) {
        Err(Errno::NOTSUP | Errno::NOSYS) => {}
        punched => return Ok(punched?),
    }

    // This file system has no holes.
    let zeros = vec![0; ZEROS_BYTES];
    let write =
        |at: u64| file.write_all_at(&zeros[..(end - at).min(ZEROS_BYTES as u64) as usize], at);
    (offset..end).step_by(ZEROS_BYTES).try_for_each(write)
}

/// The maximum number of files that are open at once: well below the usual limit of 1,024 descriptors.
const OPEN_MAX: usize = 128;
/// This many zeros are written at once where the file system has no holes.
const ZEROS_BYTES: usize = 64 << 10;
