//! Something that is held, but not open.

#![allow(clippy::disallowed_methods, reason = "the paths here name a descriptor of this process")]

use std::fs::File;
use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::path::PathBuf;

use rustix::fs::{AtFlags, CWD, Mode, OFlags, Timestamps};
use rustix::io::Errno;

use super::{Folder, Links, Refused, Status, owner};

/// A descriptor with `O_PATH`. Whatever happens to its name, it stays the thing that [`Pinned::status`] describes.
///
/// To open it or to change its mode, `/proc` must be mounted.
#[derive(Debug)]
pub struct Pinned {
    fd: OwnedFd,
    status: Status,
}

/// What an open file is for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Access {
    /// Reading.
    Read,
    /// Writing, at first at its start. The content stays.
    Write,
    /// Both.
    ReadWrite,
    /// Writing at its end.
    Append,
}

impl Pinned {
    pub(super) fn new(fd: OwnedFd) -> io::Result<Pinned> {
        Ok(Pinned { status: Status::of(&fd)?, fd })
    }

    /// What it was when it was found.
    pub fn status(&self) -> &Status {
        &self.status
    }

    /// A path that leads to this exact thing while the handle lives, as the source or the target of a bind mount. Only
    /// this process can use it.
    pub fn proc_path(&self) -> PathBuf {
        proc_path(self.fd.as_fd())
    }

    /// Opens it, if it is a plain file. If a process holds a lease on the file, it fails with `WouldBlock`.
    pub fn open(&self, access: Access) -> io::Result<File> {
        if !self.status.is_file() {
            return Err(Refused::NotPlain.into());
        }
        let access = match access {
            Access::Read => OFlags::RDONLY,
            Access::Write => OFlags::WRONLY,
            Access::ReadWrite => OFlags::RDWR,
            Access::Append => OFlags::WRONLY | OFlags::APPEND,
        };
        let flags = access | OFlags::NONBLOCK | OFlags::CLOEXEC;
        through_proc(rustix::fs::open(self.proc_path(), flags, Mode::empty())).map(File::from)
    }

    /// The folder that it is. No link is followed in it.
    pub fn into_folder(self) -> io::Result<Folder> {
        if !self.status.is_folder() {
            return Err(Errno::NOTDIR.into());
        }
        Ok(Folder { fd: self.fd, links: Links::Refused })
    }

    /// Changes its owner; `None` leaves a number as it is.
    pub fn set_owner(&self, uid: Option<u32>, gid: Option<u32>) -> io::Result<()> {
        let (uid, gid) = owner(uid, gid);
        Ok(rustix::fs::chownat(&self.fd, c"", uid, gid, AtFlags::EMPTY_PATH)?)
    }

    /// Changes its mode.
    pub fn set_mode(&self, mode: u32) -> io::Result<()> {
        through_proc(rustix::fs::chmod(self.proc_path(), Mode::from_raw_mode(mode)))
    }

    /// Changes its times.
    pub fn set_times(&self, times: &Timestamps) -> io::Result<()> {
        through_proc(rustix::fs::utimensat(CWD, self.proc_path(), times, AtFlags::empty()))
    }
}

impl AsFd for Pinned {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.fd.as_fd()
    }
}

pub(super) fn proc_path(fd: BorrowedFd<'_>) -> PathBuf {
    format!("/proc/self/fd/{}", fd.as_raw_fd()).into()
}

/// A pinned file cannot be missing. After `NotFound`, the caller would wrongly consider it deleted.
fn through_proc<T>(result: rustix::io::Result<T>) -> io::Result<T> {
    result.map_err(|error| match error {
        Errno::NOENT => io::Error::new(io::ErrorKind::Unsupported, "/proc is missing: mount it"),
        error => error.into(),
    })
}
