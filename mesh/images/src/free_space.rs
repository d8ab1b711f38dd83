//! Writes files so that the other programs of the board keep some space on the disk, and a share of its speed.

use std::fs::File;
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};

use hedgerow_sys::write_behind::WriteBehind;

use crate::ImageError;

/// The disk space that images leave free, bytes.
pub const RESERVED_BYTES: u64 = 64 * 1024 * 1024;
/// After this many written bytes, the space is measured again.
const MEASURE_EVERY: u64 = 16 * 1024 * 1024;
/// [`WriteBehind`] leaves up to this much of a file unwritten on a slow disk.
const TAIL_BYTES: u64 = 64 << 10;
/// The disk is synced when such tails add up to this. Each fsync and read of a service waits behind that sync.
const UNWRITTEN_BYTES_MAX: u64 = 8 << 20;

/// Checks the free space on the disk of a folder.
pub(crate) struct FreeSpace {
    folder: PathBuf,
    unmeasured: u64,
    write_behind: WriteBehind,
    unwritten: u64,
}

impl FreeSpace {
    /// Fails if the disk has no space for `bytes` more.
    pub(crate) fn of(folder: &Path, bytes: u64) -> Result<FreeSpace, ImageError> {
        let free_space = FreeSpace {
            folder: folder.to_owned(),
            unmeasured: 0,
            write_behind: WriteBehind::default(),
            unwritten: 0,
        };
        free_space.measure(bytes)?;
        Ok(free_space)
    }

    /// Fails if the disk has no space for `bytes` more.
    pub(crate) fn measure(&self, bytes: u64) -> Result<(), ImageError> {
        let disk = rustix::fs::statvfs(&self.folder)
            .map_err(ImageError::disk("measure the free space of", &self.folder))?;
        let free = disk.f_bavail.saturating_mul(disk.f_frsize);
        let needed = bytes.saturating_add(RESERVED_BYTES);
        if free < needed {
            return Err(ImageError::NoRoom { folder: self.folder.clone(), free, needed });
        }
        Ok(())
    }

    /// Copies all of `from`, and returns the number of bytes. `what` names the source in errors.
    pub(crate) fn copy(
        &mut self,
        what: &str,
        from: &mut impl Read,
        to: &mut File,
    ) -> Result<u64, ImageError> {
        self.copy_through(what, from, to, to)
    }

    /// As [`FreeSpace::copy`], for a file in an overlay. `on_disk` is the same file in the upper folder. [`WriteBehind`]
    /// needs that one, because an overlay does not pass `sync_file_range` on.
    pub(crate) fn copy_through(
        &mut self,
        what: &str,
        from: &mut impl Read,
        mut to: &File,
        on_disk: &File,
    ) -> Result<u64, ImageError> {
        let mut buffer = vec![0; 64 * 1024];
        let mut bytes = 0;
        loop {
            let read = match from.read(&mut buffer) {
                Ok(0) => break,
                Ok(read) => read,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                Err(error) => return Err(ImageError::damaged(what)(error)),
            };
            to.write_all(&buffer[..read])
                .and_then(|()| self.write_behind.after_append(on_disk, bytes..bytes + read as u64))
                .map_err(ImageError::disk("write into", &self.folder))?;
            bytes += read as u64;
            self.unmeasured += read as u64;
            if self.unmeasured >= MEASURE_EVERY {
                self.unmeasured = 0;
                self.measure(0)?;
            }
        }
        self.unwritten += bytes.min(TAIL_BYTES);
        if self.unwritten >= UNWRITTEN_BYTES_MAX {
            self.unwritten = 0;
            rustix::fs::syncfs(on_disk).map_err(ImageError::disk("write into", &self.folder))?;
        }
        Ok(bytes)
    }
}
