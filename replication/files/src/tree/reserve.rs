//! Keeps the blocks that a file system reserves for root. The server is root, so the kernel would give them to each
//! caller, and one service could stop the agent.

use std::time::{Duration, Instant};

use rustix::fs::{SeekFrom, StatVfs};
use rustix::io::{Errno, Result};

use super::{Caller, Status, Tree};

/// A recent look at the free space.
#[derive(Clone, Copy)]
pub(super) struct SpaceCheck {
    at: Instant,
    is_ample: bool,
}

impl Tree {
    /// Fails if this many new bytes would take reserved blocks. The guard gives way first.
    pub(super) fn check_reserve(&mut self, caller: Caller, bytes: u64) -> Result<()> {
        if bytes <= UNCHECKED_BYTES_MAX && self.has_ample_space() {
            return self.check_guard();
        }
        self.guard.leave_space(bytes);
        self.check_guard()?;
        self.check_blocks(caller, bytes)
    }

    /// Fails if the bytes fit only into the blocks that are reserved for root, and the caller is another user.
    fn check_blocks(&self, caller: Caller, bytes: u64) -> Result<()> {
        if caller.uid == 0 {
            return Ok(());
        }

        let disk = rustix::fs::fstatvfs(&self.root)?;
        let has_reserve = disk.f_bfree > disk.f_bavail;
        if has_reserve && free_bytes(&disk) < bytes { Err(Errno::NOSPC) } else { Ok(()) }
    }

    /// As [`Tree::check_reserve`], for a range of an open file. A database on a full disk can still overwrite its pages.
    pub(crate) fn check_range(
        &mut self,
        caller: Caller,
        id: u64,
        offset: u64,
        length: u64,
    ) -> Result<()> {
        if length <= UNCHECKED_BYTES_MAX && self.has_ample_space() {
            return Ok(());
        }
        if self.guard.lacking_bytes(length) == 0 && self.check_blocks(caller, length).is_ok() {
            return Ok(());
        }

        // No state may give way for bytes that have their blocks already.
        let fd = self.opened.file(id)?;
        let status = Status::of(&fd)?;
        // The kernel reports preallocated blocks as a hole.
        let is_fully_allocated = status.blocks.saturating_mul(512) >= status.size;
        let next_hole = || rustix::fs::seek(&fd, SeekFrom::Hole(offset)).unwrap_or(0);
        let allocated_end = if is_fully_allocated { status.size } else { next_hole() };

        let new_bytes = length.saturating_sub(allocated_end.saturating_sub(offset));
        self.check_reserve(caller, new_bytes)
    }

    /// Saves most writes a `statfs`. No disk takes [`AMPLE_BYTES`] of writes within [`VALID_FOR`].
    fn has_ample_space(&mut self) -> bool {
        if let Some(check) = self.space_check.filter(|check| check.at.elapsed() < VALID_FOR) {
            return check.is_ample;
        }

        let at = Instant::now();
        let free = rustix::fs::fstatvfs(&self.root).map_or(0, |disk| free_bytes(&disk));
        let is_ample = free >= AMPLE_BYTES + self.guard.reserved_bytes();
        self.space_check = Some(SpaceCheck { at, is_ample });
        is_ample
    }
}

/// The free space without the blocks that are reserved for root.
fn free_bytes(disk: &StatVfs) -> u64 {
    disk.f_bavail.saturating_mul(disk.f_frsize)
}

const AMPLE_BYTES: u64 = 256 << 20;
const VALID_FOR: Duration = Duration::from_millis(10);
/// A larger allocation is always checked.
const UNCHECKED_BYTES_MAX: u64 = 1 << 20;
