//! A folder that no path can escape from.
//!
//! The kernel resolves every path as for a program that has this folder as its root: links and `..` stay inside. Layers need
//! that, because they write through links such as `lib -> usr/lib` all the time.

#![warn(clippy::disallowed_methods)]

use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io;
use std::os::fd::{BorrowedFd, OwnedFd};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::{Component, Path, PathBuf};

use hedgerow_sys::beneath::Folder;
use rustix::fs::{AtFlags, Dir, Mode, OFlags};
use rustix::io::Errno;

/// The deepest nesting of folders that a layer can remove. Each level needs an open file and some of the stack.
const DEPTH_MAX: u32 = 256;
const FOLDER: OFlags = OFlags::DIRECTORY.union(OFlags::CLOEXEC);

/// The folder.
pub(crate) struct Tree(Folder);

impl Tree {
    pub(crate) fn open(folder: &Path) -> io::Result<Tree> {
        Folder::open_root(folder).map(Tree)
    }

    pub(crate) fn of(folder: Folder) -> Tree {
        Tree(folder.into_root())
    }

    /// Opens a plain file to read it.
    pub(crate) fn file(&self, path: &Path) -> io::Result<File> {
        self.0.file(path)
    }

    /// The bytes of an entry, if it exists.
    pub(crate) fn size(&self, path: &Path) -> Option<u64> {
        self.0.status(path).ok().map(|status| status.len)
    }

    /// Opens a folder.
    pub(crate) fn folder(&self, path: &Path) -> rustix::io::Result<OwnedFd> {
        self.0.folder(path).and_then(|folder| folder.open_itself()).map(Into::into).map_err(errno)
    }

    /// Opens a folder for `*at` calls, and creates the missing folders of its path.
    pub(crate) fn make_folder(&self, path: &Path) -> rustix::io::Result<OwnedFd> {
        self.0.make_folders(path, 0o755).map(Into::into).map_err(errno)
    }
}

fn errno(error: io::Error) -> Errno {
    Errno::from_io_error(&error).unwrap_or(Errno::INVAL)
}

/// Folder and name of an entry. `..` at the top stays at the top, as in a root folder. The top itself is `.`.
pub(crate) fn split(path: &[u8]) -> (PathBuf, OsString) {
    let mut clean = PathBuf::new();
    for part in Path::new(OsStr::from_bytes(path)).components() {
        match part {
            Component::Normal(name) => clean.push(name),
            Component::ParentDir => _ = clean.pop(),
            Component::RootDir | Component::CurDir | Component::Prefix(_) => {}
        }
    }
    let name = clean.file_name().map_or_else(|| ".".into(), OsStr::to_owned);
    clean.pop();
    (clean, name)
}

/// Removes entries from a folder, except the entries of the current layer.
pub(crate) struct Removal<'a> {
    /// Whether an entry stays, together with its parent folders. The arguments are the folder's inode and the entry's
    /// name.
    keep: &'a dyn Fn(u64, &OsStr) -> bool,
    depth: u32,
}

impl<'a> Removal<'a> {
    pub(crate) fn except(keep: &'a dyn Fn(u64, &OsStr) -> bool) -> Removal<'a> {
        Removal { keep, depth: 0 }
    }

    /// Removes `name` from `folder`, with all that is in it.
    pub(crate) fn name(&self, folder: BorrowedFd<'_>, name: &OsStr) -> rustix::io::Result<()> {
        let kept = (self.keep)(rustix::fs::fstat(folder)?.st_ino, name);
        #[expect(clippy::disallowed_methods, reason = "a single name, which is not followed")]
        match rustix::fs::openat(folder, name, FOLDER | OFlags::NOFOLLOW, Mode::empty()) {
            Ok(inner) => self.all(inner)?,
            Err(Errno::NOENT) => return Ok(()),
            Err(Errno::NOTDIR | Errno::LOOP) if kept => return Ok(()),
            Err(Errno::NOTDIR | Errno::LOOP) => {
                return rustix::fs::unlinkat(folder, name, AtFlags::empty());
            }
            Err(error) => return Err(error),
        }
        if kept {
            return Ok(());
        }
        match rustix::fs::unlinkat(folder, name, AtFlags::REMOVEDIR) {
            // The folder contains an entry that is kept.
            Err(Errno::NOTEMPTY) => Ok(()),
            result => result,
        }
    }

    /// Removes all that is in `folder`.
    pub(crate) fn all(&self, folder: OwnedFd) -> rustix::io::Result<()> {
        if self.depth == DEPTH_MAX {
            return Err(Errno::NAMETOOLONG);
        }
        let inner = Removal { keep: self.keep, depth: self.depth + 1 };
        let mut names = Dir::new(folder)?;
        while let Some(entry) = names.read() {
            let name = OsString::from_vec(entry?.file_name().to_bytes().to_vec());
            if name != "." && name != ".." {
                inner.name(names.fd()?, &name)?;
            }
        }
        Ok(())
    }
}

/// Removes a folder, however deep it is.
pub(crate) fn remove_all(path: &Path) -> io::Result<()> {
    Folder::open(path.parent().unwrap_or(path))?.remove_tree(path.file_name().unwrap_or_default())
}
