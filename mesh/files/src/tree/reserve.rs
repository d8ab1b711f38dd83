//! Keeps the blocks that a file system reserves for root. The server is root, so the kernel would give them to each
//! caller, and one service could stop the agent.

use rustix::fs::SeekFrom;
use rustix::io::{Errno, Result};

use super::{Caller, Status, Tree};

impl Tree {
    /// Fails if this many new bytes would take reserved blocks. The guard gives way first.
    pub(super) fn check_reserve(&mut self, caller: Caller, bytes: u64) -> Result<()> {
        self.guard.leave_space(bytes);
        self.check_guard()?;
        self.check_blocks(caller, bytes)
    }

    fn check_blocks(&self, caller: Caller, bytes: u64) -> Result<()> {
        if caller.uid == 0 {
            return Ok(());
        }
        let disk = rustix::fs::fstatvfs(&self.root)?;
        let has_reserve = disk.f_bfree > disk.f_bavail;
        match has_reserve && disk.f_bavail.saturating_mul(disk.f_frsize) < bytes {
            true => Err(Errno::NOSPC),
            false => Ok(()),
        }
    }

    /// The same check for a range of an open file. A database on a full disk can still overwrite its pages.
    pub(crate) fn check_range(
        &mut self,
        caller: Caller,
        id: u64,
        offset: u64,
        length: u64,
    ) -> Result<()> {
        // No state may give way for bytes that have their blocks already.
        if self.guard.lacking_bytes(length) == 0 && self.check_blocks(caller, length).is_ok() {
            return Ok(());
        }
        let fd = self.opened.file(id)?;
        let status = Status::of(&fd)?;
        // The kernel reports preallocated blocks as a hole.
        let allocated_end = match status.blocks.saturating_mul(512) >= status.size {
            true => status.size,
            false => rustix::fs::seek(&fd, SeekFrom::Hole(offset)).unwrap_or(0),
        };
        self.check_reserve(caller, length.saturating_sub(allocated_end.saturating_sub(offset)))
    }
}
