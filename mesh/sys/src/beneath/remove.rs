//! Removes an untrusted directory tree. The tree may have any depth, and folders without write permission.

use std::ffi::{OsStr, OsString};
use std::io::{self, ErrorKind};

use super::Folder;

/// Removes `name` from `parent`.
pub(super) fn tree(parent: &Folder, name: &OsStr) -> io::Result<()> {
    let Some((top, _)) = remove_or_enter(parent, name)? else { return Ok(()) };
    let mut removal = Removal { top: &top, moved_up: Vec::new() };
    removal.empty(&top, 0)?;
    while let Some(name) = removal.moved_up.pop() {
        removal.remove(&top, &name, 0)?;
    }
    parent.remove_folder(name)
}

struct Removal<'a> {
    top: &'a Folder,
    /// Folders that were too deep, and were moved to the top folder.
    moved_up: Vec<OsString>,
}

impl Removal<'_> {
    fn empty(&mut self, folder: &Folder, depth: u32) -> io::Result<()> {
        folder.list()?.try_for_each(|name| self.remove(folder, &name?, depth))
    }

    fn remove(&mut self, folder: &Folder, name: &OsStr, depth: u32) -> io::Result<()> {
        let Some((inner, inode)) = remove_or_enter(folder, name)? else { return Ok(()) };
        if depth == DEPTH_MAX {
            let moved_up = OsString::from(format!(".hedgerow-removed-{inode}"));
            folder.rename(name, self.top, &moved_up)?;
            self.moved_up.push(moved_up);
            return Ok(());
        }
        self.empty(&inner, depth + 1)?;
        folder.remove_folder(name)
    }
}

/// Removes `name`, unless it is a folder with content. That one is returned with its inode number, ready to be emptied.
fn remove_or_enter(folder: &Folder, name: &OsStr) -> io::Result<Option<(Folder, u64)>> {
    let removed = match folder.remove_file(name) {
        // At a mount point, this fails with a different error than at a non-empty folder.
        Err(error) if error.kind() == ErrorKind::IsADirectory => folder.remove_folder(name),
        removed => removed,
    };
    match removed.as_ref().map_err(io::Error::kind) {
        Ok(()) | Err(ErrorKind::NotFound) => return Ok(None),
        Err(ErrorKind::DirectoryNotEmpty | ErrorKind::AlreadyExists) => {}
        // A read-only file system returns this error even if the name does not exist.
        Err(ErrorKind::ReadOnlyFilesystem) if !folder.has(name) => return Ok(None),
        Err(_) => return removed.map(|()| None),
    }
    let inner = folder.pin(name)?;
    let status = *inner.status();
    if status.is_folder() && status.mode & 0o700 != 0o700 {
        // If this fails, the next step returns the relevant error.
        let _ = inner.set_mode(status.mode | 0o700);
    }
    Ok(Some((inner.into_folder()?, status.inode)))
}

/// How many nested folders are open at once. Each needs two descriptors and some of the stack.
const DEPTH_MAX: u32 = 32;
