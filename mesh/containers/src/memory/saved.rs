//! The folder with the memory images, in the state folder. The content is untrusted, because another board may have
//! written it.

#![warn(clippy::disallowed_methods)]

use std::io::{self, ErrorKind, Write};
use std::path::Path;

use hedgerow_sys::beneath::Folder;

use crate::volumes::state_folder;

pub(super) const MEMORY: &str = ".hedgerow-memory";
/// Marks the images as consistent with the files around them. No container name starts with a dot.
pub(super) const CONSISTENT: &str = ".whole";
/// The marker has one short entry for each container.
const MARKER_BYTES_MAX: u64 = 64 << 10;

/// The folder with the images of a container.
pub(super) fn images(service: &Path, container: &str) -> io::Result<Folder> {
    state_folder(service)?.make_folders(Path::new(MEMORY).join(container), 0o755)
}

/// The content of [`CONSISTENT`].
pub(super) fn mark(service: &Path) -> io::Result<Vec<u8>> {
    state_folder(service)?.folder(MEMORY)?.read(CONSISTENT, MARKER_BYTES_MAX)
}

pub(super) fn set_mark(service: &Path, text: &str) -> io::Result<()> {
    let folder = state_folder(service)?.folder(MEMORY)?;
    folder.remove_tree(CONSISTENT)?;
    folder.create(CONSISTENT, 0o644)?.write_all(text.as_bytes())
}

/// Invalidates the saved memory, so that the next start of the service does not restore it.
pub fn discard(service: &Path) -> io::Result<()> {
    match state_folder(service).and_then(|state| state.status(MEMORY)) {
        Ok(found) if found.is_folder() => {
            state_folder(service)?.folder(MEMORY)?.remove_tree(CONSISTENT)
        }
        Ok(_) => remove(service),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error),
    }
}

/// Removes all images.
pub(super) fn remove(service: &Path) -> io::Result<()> {
    state_folder(service)?.remove_tree(MEMORY)
}
