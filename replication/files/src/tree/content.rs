//! Opens files, and changes their content.

use std::os::fd::OwnedFd;
use std::sync::Arc;

use hedgerow_replication::log::Change;
use rustix::fs::{FallocateFlags, Mode, OFlags};
use rustix::io::{Errno, Result, retry_on_intr};

use super::attributes::set_mode;
use super::{Caller, Status, Tree, proc_path};
use crate::nodes::NodeKind;
use crate::opened::AccessMode;
use crate::trim::differences;
use crate::writeback::Dirty;

impl Tree {
    pub(crate) fn open(&mut self, id: u64, access: AccessMode) -> Result<()> {
        if !self.opened.share(id, access) {
            self.check_descriptors()?;
            let (fd, status) = self.open_file(id, access != AccessMode::Read)?;
            self.opened.insert(id, access, fd, status.size);
        }
        Ok(())
    }

    /// A new descriptor of a node. None: nothing of the node has to survive a power cut.
    pub(crate) fn open_to_sync(&mut self, id: u64) -> Result<Option<Arc<OwnedFd>>> {
        let (fd, status) = match self.nodes.kind(id) {
            Some(NodeKind::Special) => return Ok(None),
            Some(NodeKind::Folder) => (Arc::new(self.open_folder(id)?), self.status(id)?),
            _ => self.open_file(id, false)?,
        };
        Ok((status.links > 0).then_some(fd))
    }

    /// Ignores the caller's flags: the kernel turns `O_APPEND` into offsets, and `O_SYNC` into fsyncs.
    pub(crate) fn open_file(&mut self, id: u64, writable: bool) -> Result<(Arc<OwnedFd>, Status)> {
        let access = if writable { OFlags::RDWR } else { OFlags::RDONLY };
        let flags = access | OFlags::NOATIME | OFlags::NONBLOCK | OFlags::CLOEXEC;
        let pinned = self.node_fd(id)?;
        let status = self.visible_status(id, &pinned)?;
        // A process that was in the folder before the mount can put a device there.
        if status.kind() != NodeKind::File || self.inode_map.id(status.inode) != id {
            return Err(Errno::STALE);
        }
        Ok((Arc::new(rustix::fs::open(proc_path(&pinned), flags, Mode::empty())?), status))
    }

    /// Returns how many bytes were written, and the error after a short write.
    pub(crate) fn write(
        &mut self,
        id: u64,
        offset: u64,
        bytes: &[u8],
        unprivileged: Option<Caller>,
    ) -> (usize, Result<()>) {
        let (fd, size) = match self.opened.file_and_size(id) {
            Ok(found) => found,
            Err(error) => return (0, Err(error)),
        };
        let changed = offset..offset.saturating_add(bytes.len() as u64);
        if let Err(error) = self.before_change(id, &fd, size, changed) {
            return (0, Err(error));
        }

        let path = self.logged_path(id);
        let mut old = std::mem::take(&mut self.old);
        let overwrites = path.is_some() && offset < size;
        let old_length =
            if overwrites { read_old(&fd, offset, bytes.len(), &mut old) } else { Ok(0) };
        let (written, result) = write_all(&fd, offset, bytes);
        let end = offset + written as u64;
        let dirty = if end > size { Dirty::Anything } else { Dirty::Overwritten };
        self.writeback.mark_content(id, dirty, &self.opened);
        if end > size {
            self.opened.note_append(id, offset..end);
        }
        let clean = matches!(result, Ok(()) | Err(Errno::NOSPC | Errno::DQUOT | Errno::FBIG));
        match (Status::of(&fd), old_length) {
            (Ok(status), Ok(old_length)) if clean => {
                let write =
                    Written { offset, old: &old[..old_length], new: &bytes[..written], size };
                self.log_write(path.as_deref(), &write, &status);
                self.opened.set_size(id, status.size);
                self.verifier.after_change(status.inode, status.mtime_ns(), status.ctime_ns());
                if let Some(bits @ 1..) = unprivileged.map(|caller| caller.bits_to_clear(&status)) {
                    let _ = set_mode(&fd, status.mode & !bits);
                    self.log_metadata(id);
                }
            }
            (status, _) => {
                self.opened.set_size(id, status.map_or(u64::MAX, |status| status.size));
                self.journal.abandon();
            }
        }
        self.old = old;
        (written, result)
    }

    fn log_write(&mut self, path: Option<&[u8]>, write: &Written<'_>, after: &Status) {
        let (inode, mtime_ns) = (after.inode, after.mtime_ns());
        let Some(path) = path else { return self.journal.append(&Change::Touch { inode }) };
        let ranges = differences(write.old, write.new);
        let end = ranges.last().map_or(0, |range| write.offset + range.end as u64);
        let needs_size = after.size != write.size.max(end);
        if ranges.is_empty() && !needs_size {
            self.journal.append(&Change::Stamp { path, stamp: after.stamp() });
        }
        if end > write.size {
            self.journal.before_append(ranges.iter().map(|it| it.len() as u64).sum(), after.size);
        }
        for range in ranges {
            let (offset, bytes) = (write.offset + range.start as u64, &write.new[range]);
            self.journal.append(&Change::Write { path, inode, offset, bytes, mtime_ns });
        }
        // The resize is logged last. Otherwise, a log that ends before the writes would leave zeros instead of the
        // data.
        if needs_size {
            self.journal.append(&Change::Resize { path, inode, size: after.size, mtime_ns });
        }
    }

    pub(super) fn resize(&mut self, id: u64, size: u64) -> Result<()> {
        let fd = match self.opened.writable(id) {
            Some(fd) => fd,
            None => self.open_file(id, true)?.0,
        };
        let old = Status::of(&fd)?.size;
        self.before_change(id, &fd, old, old.min(size)..old.max(size))?;
        match retry_on_intr(|| rustix::fs::ftruncate(&fd, size)) {
            Err(error @ (Errno::FBIG | Errno::INVAL | Errno::PERM)) => Err(error),
            result => self.after_resize(id, &fd, result, None),
        }
    }

    pub(crate) fn allocate(
        &mut self,
        id: u64,
        offset: u64,
        length: u64,
        mode: u32,
        caller: Caller,
    ) -> Result<()> {
        let mode = FallocateFlags::from_bits_retain(mode);
        if !(ZEROING | FallocateFlags::KEEP_SIZE).contains(mode) {
            return Err(Errno::OPNOTSUPP);
        }
        if !mode.contains(FallocateFlags::PUNCH_HOLE) {
            self.check_range(caller, id, offset, length)?;
        }
        let fd = self.opened.file(id)?;
        let hole = mode.intersects(ZEROING).then_some((offset, length));
        let size = Status::of(&fd)?.size;
        let start = if hole.is_some() { offset } else { size };
        self.before_change(id, &fd, size, start..offset.saturating_add(length))?;
        let result = retry_on_intr(|| rustix::fs::fallocate(&fd, mode, offset, length));
        // After an error the kernel keeps the old size, though the file may have grown partly.
        if result.is_err() && Status::of(&fd).is_ok_and(|status| status.size > size) {
            let _ = retry_on_intr(|| rustix::fs::ftruncate(&fd, size));
        }
        match result {
            Err(error @ (Errno::OPNOTSUPP | Errno::INVAL | Errno::PERM)) => Err(error),
            // The time may have changed, and also the size if the truncation failed.
            Err(error @ (Errno::NOSPC | Errno::DQUOT | Errno::FBIG)) if hole.is_none() => {
                self.after_resize(id, &fd, Ok(()), None).and(Err(error))
            }
            result => self.after_resize(id, &fd, result, hole),
        }
    }

    /// Logs the size that the file has now, and the range that has become zeros.
    fn after_resize(
        &mut self,
        id: u64,
        fd: &OwnedFd,
        result: Result<()>,
        hole: Option<(u64, u64)>,
    ) -> Result<()> {
        self.writeback.mark_content(id, Dirty::Anything, &self.opened);
        let status = Status::of(fd);
        self.opened.set_size(id, status.map_or(u64::MAX, |status| status.size));
        let status = self.or_abandon(result.and(status))?;
        let (inode, size, mtime_ns) = (status.inode, status.size, status.mtime_ns());
        self.verifier.after_change(inode, status.mtime_ns(), status.ctime_ns());
        let Some(path) = &self.logged_path(id) else {
            self.journal.append(&Change::Touch { inode });
            return Ok(());
        };
        self.journal.append(&Change::Resize { path, inode, size, mtime_ns });
        if let Some((offset, length)) = hole.filter(|(offset, _)| *offset < size) {
            let length = length.min(size - offset);
            self.journal.append(&Change::Hole { path, inode, offset, length, mtime_ns });
        }
        Ok(())
    }
}

struct Written<'a> {
    offset: u64,
    /// The overwritten bytes. Shorter than `new` if the write extends the file.
    old: &'a [u8],
    new: &'a [u8],
    /// The size of the file before the write.
    size: u64,
}

fn read_old(fd: &OwnedFd, offset: u64, length: usize, old: &mut Vec<u8>) -> Result<usize> {
    if old.len() < length {
        old.resize(length, 0);
    }
    crate::opened::read_at(fd, offset, &mut old[..length])
}

fn write_all(fd: &OwnedFd, offset: u64, bytes: &[u8]) -> (usize, Result<()>) {
    let mut done = 0;
    while done < bytes.len() {
        match retry_on_intr(|| rustix::io::pwrite(fd, &bytes[done..], offset + done as u64)) {
            Ok(0) => return (done, Err(Errno::IO)),
            Ok(count) => done += count,
            Err(error) => return (done, Err(error)),
        }
    }
    (done, Ok(()))
}

/// The modes of `fallocate` that change existing bytes.
pub(crate) const ZEROING: FallocateFlags =
    FallocateFlags::PUNCH_HOLE.union(FallocateFlags::ZERO_RANGE);
