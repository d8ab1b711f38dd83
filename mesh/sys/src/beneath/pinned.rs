//! A handle to a file system object that is not open for I/O.

#![allow(clippy::disallowed_methods, reason = "the paths here name a descriptor of this process")]

use std::fs::File;
use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::path::PathBuf;

use rustix::fs::{AtFlags, CWD, Mode, OFlags, Timestamps};
use rustix::io::Errno;

use super::{Folder, Links, Refused, Status, owner};

/// A descriptor with `O_PATH`. Whatever happens to the name, it refers to the object that [`Pinned::status`] describes.
///
/// To open the object or to change its mode, `/proc` must be mounted.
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
    /// Writing, from the start of the file. The file is not truncated.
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

    /// The metadata of the object at the time when it was found.
    pub fn status(&self) -> &Status {
        &self.status
    }

    /// A path that leads to this exact object while the handle lives, as the source or the target of a bind mount. Only
    /// this process can use the path.
    pub fn proc_path(&self) -> PathBuf {
        proc_path(self.fd.as_fd())
    }

    /// Opens the object, if it is a regular file. Fails with `WouldBlock` if a process holds a file lease
    /// (`F_SETLEASE`) on it.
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

    /// Converts the handle of a folder. No link is followed in the result.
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
