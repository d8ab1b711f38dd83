//! Notes: small metadata files that the agent keeps in the folder of a service.
//!
//! The notes are in that folder because earlier releases read them there, and an update can be rolled back. The service
//! can replace the notes, so they affect only its own data. Metadata that the service must not control is in
//! [`links`](super::links).

use std::io;
use std::path::Path;

use hedgerow_sys::beneath::{Folder, Refused};

/// No valid note is longer.
const NOTE_BYTES_MAX: u64 = 16 << 10;

/// The content of the note `name` in `folder`. Anything but a small plain file counts as no note.
pub(super) fn read(folder: &Path, name: &str) -> io::Result<Option<Vec<u8>>> {
    match Folder::open(folder).and_then(|folder| folder.read(name, NOTE_BYTES_MAX)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) if Refused::of(&error).is_some() => Ok(None),
        read => read.map(Some),
    }
}

/// Writes a note durably, in place of whatever has its name.
pub(super) fn write(folder: &Path, name: &str, bytes: &[u8]) -> io::Result<()> {
    let folder = Folder::open(folder)?;
    if folder.status(name).is_ok_and(|found| found.is_folder()) {
        folder.remove_tree(name)?;
    }
    folder.replace(name, bytes, 0o600)
}

/// Removes a note, if it is there.
pub(super) fn remove(folder: &Path, name: &str) -> io::Result<()> {
    match Folder::open(folder) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        folder => folder?.remove_tree(name),
    }
}
