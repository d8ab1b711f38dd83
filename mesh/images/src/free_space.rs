//! Keeps images from filling the disk, because the other programs of the board need some space.

use std::fs::File;
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};

use crate::ImageError;

/// The disk space that images leave free, bytes.
pub const RESERVED_BYTES: u64 = 64 * 1024 * 1024;
/// After this many written bytes, the space is measured again.
const MEASURE_EVERY: u64 = 16 * 1024 * 1024;

/// Checks the free space on the disk of a folder.
pub(crate) struct FreeSpace {
    folder: PathBuf,
    unmeasured: u64,
}

impl FreeSpace {
    /// Fails if the disk has no space for `bytes` more.
    pub(crate) fn of(folder: &Path, bytes: u64) -> Result<FreeSpace, ImageError> {
        let free_space = FreeSpace { folder: folder.to_owned(), unmeasured: 0 };
        free_space.measure(bytes)?;
        Ok(free_space)
    }

    fn measure(&self, bytes: u64) -> Result<(), ImageError> {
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
        let mut buffer = vec![0; 64 * 1024];
        let mut bytes = 0;
        loop {
            let read = match from.read(&mut buffer) {
                Ok(0) => return Ok(bytes),
                Ok(read) => read,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                Err(error) => return Err(ImageError::damaged(what)(error)),
            };
            to.write_all(&buffer[..read]).map_err(ImageError::disk("write into", &self.folder))?;
            bytes += read as u64;
            self.unmeasured += read as u64;
            if self.unmeasured >= MEASURE_EVERY {
                self.unmeasured = 0;
                self.measure(0)?;
            }
        }
    }
}
