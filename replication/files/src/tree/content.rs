//! Opens files, and changes their content.

use std::ops::Range;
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
    /// Counts a new handle. It shares the descriptor of the other handles, if that allows this access.
    pub(crate) fn open(&mut self, id: u64, access: AccessMode) -> Result<()> {
        if !self.opened.share(id, access) {
            // The kernel drops the pages of a mapping whose write fails. So an open on demand may use the reserve.
            if !self.opened.kernel_opens() {
                self.check_descriptors()?;
            }
            let (fd, status) = self.open_file(id, access != AccessMode::Read)?;
            self.opened.insert(id, access, fd, status.size);
        }
        Ok(())
    }

    /// The descriptor and the size of the file of a request. If the kernel opens files alone, this opens it on demand.
    pub(crate) fn file(&mut self, id: u64, access: AccessMode) -> Result<(Arc<OwnedFd>, u64)> {
        if self.opened.kernel_opens() {
            self.open(id, access)?;
        }
        self.opened.file_and_size(id)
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

    /// Writes to the backing file, and logs what that has changed. An error means that the write was refused as a whole.
    ///
    /// `unprivileged` is set if the write must clear the setuid and setgid bits.
    pub(crate) fn write(
        &mut self,
        id: u64,
        offset: u64,
        bytes: &[u8],
        unprivileged: Option<Caller>,
    ) -> Result<Outcome> {
        let (fd, size) = self.opened.file_and_size(id)?;
        self.before_change(id, &fd, size, offset..offset.saturating_add(bytes.len() as u64))?;

        // The log gets only the bytes that differ, so the old ones are read first, into a buffer that all writes share.
        let path = self.logged_path(id);
        let mut old = std::mem::take(&mut self.old);
        let overwrites = path.is_some() && offset < size;
        let old_length =
            if overwrites { read_old(&fd, offset, bytes.len(), &mut old) } else { Ok(0) };

        let Outcome { written, result } = write_all(&fd, offset, bytes);

        let end = offset + written as u64;
        let has_grown = end > size;
        let dirty = if has_grown { Dirty::Anything } else { Dirty::Overwritten };
        self.writeback.mark_content(id, dirty, &self.opened);
        if has_grown {
            self.opened.note_append(id, offset..end);
        }

        // A lack of space only shortens the write. After any other error, the content of the file is unknown.
        let is_exact = matches!(result, Ok(()) | Err(Errno::NOSPC | Errno::DQUOT | Errno::FBIG));
        match (Status::of(&fd), old_length) {
            (Ok(status), Ok(old_length)) if is_exact => {
                let write =
                    Written { offset, old: &old[..old_length], new: &bytes[..written], size };
                self.log_write(path.as_deref(), &write, &status);
                self.opened.set_size(id, status.size);
                self.verifier.after_change(status.inode, status.mtime_ns(), status.ctime_ns());

                // The setuid and setgid bits are cleared only if the file has any that this caller may not keep.
                if let Some(bits @ 1..) = unprivileged.map(|caller| caller.bits_to_clear(&status)) {
                    let _ = set_mode(&fd, status.mode & !bits);
                    self.log_metadata(id);
                }
            }
            // No record can describe what has happened, so the log is broken until the next state.
            (status, _) => {
                self.opened.set_size(id, status.map_or(u64::MAX, |status| status.size));
                self.journal.abandon();
            }
        }

        self.old = old;
        Ok(Outcome { written, result })
    }

    /// Logs the parts of a write that differ from the old bytes. Without a path, it only tells the next capture.
    fn log_write(&mut self, path: Option<&[u8]>, write: &Written<'_>, after: &Status) {
        let (inode, mtime_ns) = (after.inode, after.mtime_ns());
        let Some(path) = path else { return self.journal.append(&Change::Touch { inode }) };

        let ranges = differences(write.old, write.new);
        let end = ranges.last().map_or(0, |range| write.offset + range.end as u64);
        // Zeros behind the old end are no difference, so the ranges alone may give a file that is too short.
        let needs_size = after.size != write.size.max(end);
        if ranges.is_empty() && !needs_size {
            // Only the time has changed.
            self.journal.append(&Change::Stamp { path, stamp: after.stamp() });
        }

        if end > write.size {
            let logged_bytes = ranges.iter().map(|range| range.len() as u64).sum();
            self.journal.before_append(logged_bytes, after.size);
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
        let old_bytes = self.guard.old_bytes(self.inode_map.inode(id), old);
        self.journal.count_removed(old_bytes.saturating_sub(size));

        match retry_on_intr(|| rustix::fs::ftruncate(&fd, size)) {
            // The call was refused, so there is nothing to log.
            Err(error @ (Errno::FBIG | Errno::INVAL | Errno::PERM)) => Err(error),
            result => self.after_resize(id, &fd, result, None),
        }
    }

    /// Serves `fallocate`: reserves blocks, or makes a range read as zeros.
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

        let (fd, _) = self.file(id, AccessMode::Write)?;
        if !mode.contains(FallocateFlags::PUNCH_HOLE) {
            self.check_range(caller, id, offset, length)?;
        }

        let size = Status::of(&fd)?.size;
        let end = offset.saturating_add(length);
        let hole = mode.intersects(ZEROING).then_some(offset..end);
        let start = if hole.is_some() { offset } else { size };
        self.before_change(id, &fd, size, start..end)?;

        let result = retry_on_intr(|| rustix::fs::fallocate(&fd, mode, offset, length));
        // After an error the kernel keeps the old size, though the file may have grown partly.
        if result.is_err() && Status::of(&fd).is_ok_and(|status| status.size > size) {
            let _ = retry_on_intr(|| rustix::fs::ftruncate(&fd, size));
        }

        match result {
            // The call was refused, so there is nothing to log.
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
        hole: Option<Range<u64>>,
    ) -> Result<()> {
        self.writeback.mark_content(id, Dirty::Anything, &self.opened);
        let status = Status::of(fd);
        self.opened.set_size(id, status.map_or(u64::MAX, |status| status.size));
        let status = self.or_abandon(result.and(status))?;

        let (inode, size, mtime_ns) = (status.inode, status.size, status.mtime_ns());
        self.verifier.after_change(inode, mtime_ns, status.ctime_ns());

        let Some(path) = &self.logged_path(id) else {
            self.journal.append(&Change::Touch { inode });
            return Ok(());
        };
        self.journal.append(&Change::Resize { path, inode, size, mtime_ns });
        if let Some(hole) = hole.filter(|hole| hole.start < size) {
            let (offset, length) = (hole.start, hole.end.min(size) - hole.start);
            self.journal.append(&Change::Hole { path, inode, offset, length, mtime_ns });
        }
        Ok(())
    }
}

/// How far a write has come.
pub(crate) struct Outcome {
    pub(crate) written: usize,
    /// The error that has ended a short write.
    pub(crate) result: Result<()>,
}

/// What a write has done to the content of its file.
struct Written<'a> {
    offset: u64,
    /// The overwritten bytes. Shorter than `new` if the write extends the file.
    old: &'a [u8],
    new: &'a [u8],
    /// The size of the file before the write.
    size: u64,
}

fn read_old(fd: &OwnedFd, offset: u64, length: usize, old: &mut Vec<u8>) -> Result<usize> {
    old.resize(old.len().max(length), 0);
    crate::opened::read_at(fd, offset, &mut old[..length])
}

fn write_all(fd: &OwnedFd, offset: u64, bytes: &[u8]) -> Outcome {
    let mut written = 0;
    while written < bytes.len() {
        let at = offset + written as u64;
        match retry_on_intr(|| rustix::io::pwrite(fd, &bytes[written..], at)) {
            Ok(0) => return Outcome { written, result: Err(Errno::IO) },
            Ok(count) => written += count,
            Err(error) => return Outcome { written, result: Err(error) },
        }
    }
    Outcome { written, result: Ok(()) }
}

/// The modes of `fallocate` that change existing bytes.
pub(crate) const ZEROING: FallocateFlags =
    FallocateFlags::PUNCH_HOLE.union(FallocateFlags::ZERO_RANGE);
