//! Marks the trial of an update. Its base may be the only way back, so the guard refuses a change that it cannot save.
//!
//! The mark is an empty file in the folder of the guard. A refusal makes it read-only, which needs no free space. The mark
//! is not synced: a power cut fails the trial, and each start sets or removes it again.

use std::fs::{self, File, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use super::found;

/// Call this before the file server of the new version starts, or before its first cut. Without the folder of a guard, it does nothing.
pub fn begin(guard: &Path) -> io::Result<()> {
    end(guard)?;
    found(File::create(guard.join(MARK))).map(drop)
}

/// Lets older states give way to the service again.
pub fn end(guard: &Path) -> io::Result<()> {
    found(fs::remove_file(guard.join(MARK))).map(drop)
}

/// Whether the guard has refused a change. The new version may ignore that error, but it must not pass.
pub fn is_out_of_space(guard: &Path) -> bool {
    fs::metadata(guard.join(MARK)).is_ok_and(|mark| mark.permissions().readonly())
}

/// Forgets the refusal in an earlier trial. Its way back stays protected.
pub fn reset(guard: &Path) {
    // After an error, that refusal fails the next trial too.
    let _ = fs::set_permissions(guard.join(MARK), Permissions::from_mode(0o600));
}

pub(crate) fn is_open(guard: &Path) -> bool {
    guard.join(MARK).exists()
}

/// What a guard knows about the trial in which it has started.
#[derive(Debug)]
pub(super) struct Trial {
    /// The most that the index needs for what the trial can write.
    index_bytes: u64,
    pub(super) saved_bytes: u64,
    pub(super) is_out_of_space: bool,
}

impl Trial {
    pub(super) fn new(free_bytes: u64) -> Self {
        let index_bytes = free_bytes / DATA_PER_INDEX_BYTE;
        Self { index_bytes, saved_bytes: 0, is_out_of_space: false }
    }

    /// The free space that the way back needs: it copies the saved bytes into the packs, and indexes all changes.
    pub(super) fn reserved_bytes(&self) -> u64 {
        self.saved_bytes + self.index_bytes + RESERVED_BYTES_MIN
    }

    pub(super) fn refuse(&mut self, guard: &Path) {
        self.is_out_of_space = true;
        // Without this, only the errors of its writes can fail the new version.
        let _ = fs::set_permissions(guard.join(MARK), Permissions::from_mode(0o400));
    }
}

const MARK: &str = "trial";
const DATA_PER_INDEX_BYTE: u64 = 32;
const RESERVED_BYTES_MIN: u64 = crate::fold::STAGE_RESERVE_BYTES + (4 << 20);
