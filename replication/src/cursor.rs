//! Walks the entries of a folder that a service can change.
//!
//! No symlink in the path of an entry is followed. The parent of the last entry stays open, so its other entries need
//! no further `open`.

#![warn(clippy::disallowed_methods)]

use std::ffi::OsStr;
use std::io::{self, ErrorKind};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use hedgerow_sys::beneath::{Folder, Refused, Status};

use crate::path::RelPath;

/// The root of a state, and the folder in it that was used last.
pub(crate) struct Cursor {
    root: Folder,
    /// The path of the root, for messages.
    shown: PathBuf,
    last: Option<(Vec<u8>, Folder)>,
}

/// A name in an open folder. The empty name is the folder itself.
pub(crate) struct EntryRef<'a> {
    pub(crate) folder: &'a Folder,
    pub(crate) name: &'a OsStr,
    /// The full path, for messages.
    pub(crate) shown: PathBuf,
}

impl Cursor {
    pub(crate) fn new(root: Folder, shown: &Path) -> Self {
        Self { root, shown: shown.to_owned(), last: None }
    }

    /// The root itself.
    pub(crate) fn top(&self) -> EntryRef<'_> {
        EntryRef { folder: &self.root, name: OsStr::new(""), shown: self.shown.clone() }
    }

    /// The full path of an entry, for messages.
    pub(crate) fn shown(&self, path: &RelPath) -> PathBuf {
        path.under(&self.shown)
    }

    /// Opens the parent of an entry. The entry itself need not exist.
    pub(crate) fn at<'a>(&'a mut self, path: &'a RelPath) -> io::Result<EntryRef<'a>> {
        let (shown, bytes) = (self.shown(path), path.as_bytes());
        let (parent, name) = match bytes.iter().rposition(|&byte| byte == b'/') {
            Some(slash) => (&bytes[..slash], &bytes[slash + 1..]),
            None => (&[][..], bytes),
        };
        Ok(EntryRef { folder: self.open(parent)?, name: OsStr::from_bytes(name), shown })
    }

    /// Opens the folder that has this name now; `None` is the root.
    pub(crate) fn enter(&mut self, folder: Option<&RelPath>) -> io::Result<EntryRef<'_>> {
        let Some(path) = folder else { return Ok(self.top()) };
        self.last = None;
        let shown = self.shown(path);
        Ok(EntryRef { folder: self.open(path.as_bytes())?, name: OsStr::new(""), shown })
    }

    fn open(&mut self, path: &[u8]) -> io::Result<&Folder> {
        let last = self.last.take().filter(|(last, _)| last == path);
        if path.is_empty() {
            return Ok(&self.root);
        }
        let last = match last {
            Some(last) => last,
            None => (path.to_vec(), self.root.folder(OsStr::from_bytes(path))?),
        };
        Ok(&self.last.insert(last).1)
    }
}

impl EntryRef<'_> {
    pub(crate) fn status(&self) -> io::Result<Status> {
        self.folder.status(self.name)
    }

    /// A path for the system calls that take no folder descriptor. The call must not follow a symlink in the last
    /// component.
    pub(crate) fn proc_path(&self) -> PathBuf {
        self.folder.proc_path().join(self.name)
    }
}

/// Whether the error means that an entry has vanished, or that a folder in its path was replaced.
pub(crate) fn is_gone(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory)
        || Refused::of(error) == Some(Refused::Link)
}
