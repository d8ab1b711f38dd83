//! Tells a fault of a disk from an error of one file or one process.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Write as _};
use std::path::Path;

use rustix::io::Errno;

use crate::os;

/// The name of the probe on a file system that has no files without names.
const PROBE: &str = ".hedgerow-probe";

/// Writes and syncs one block, and leaves no file. An error that says nothing about the disk counts as success.
pub fn probe(folder: &Path) -> io::Result<()> {
    let written = unnamed_file(folder).and_then(|mut file| {
        file.write_all(&[0xa5; 4096])?;
        file.sync_all()
    });
    written.or_else(|error| if is_disk_fault(&error) { Err(error) } else { Ok(()) })
}

fn unnamed_file(folder: &Path) -> io::Result<File> {
    match os::open_unnamed(folder) {
        Err(Errno::OPNOTSUPP) => {
            let path = folder.join(PROBE);
            let file = File::create_new(&path);
            // This also removes the file that a crash has left.
            let _ = fs::remove_file(&path);
            file
        }
        opened => Ok(opened?.into()),
    }
}

/// Whether an error is about the disk, and not about one file or this process.
pub fn is_disk_fault(error: &io::Error) -> bool {
    let faults = [Errno::IO, Errno::ROFS, os::DAMAGED, Errno::NODEV, Errno::NOTCONN];
    is_full(error.kind()) || Errno::from_io_error(error).is_some_and(|it| faults.contains(&it))
}

pub fn is_full(kind: ErrorKind) -> bool {
    matches!(kind, ErrorKind::StorageFull | ErrorKind::QuotaExceeded)
}
