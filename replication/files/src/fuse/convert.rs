//! Conversions between the types of `fuser` and the types of the tree.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use fuser::{
    FileAttr, FileType, Generation, INodeNo, Mode, OpenAccMode, OpenFlags, Owner, ReplyAttr,
    ReplyEmpty, ReplyEntry, Request, TimeOrNow,
};
use rustix::fs::{Timespec, UTIME_NOW};
use rustix::io::{Errno, Result};

use crate::nodes::Name;
use crate::opened::AccessMode;
use crate::tree::{Caller, Status};

pub(crate) fn errno(error: Errno) -> fuser::Errno {
    // After `ENOSYS`, the kernel never sends this kind of request again, and treats each later fsync as successful.
    let error = if error == Errno::NOSYS { Errno::IO } else { error };
    fuser::Errno::from_i32(error.raw_os_error())
}

pub(super) fn named(parent: INodeNo, name: &OsStr) -> Name {
    Name { parent: parent.0, text: name.as_bytes().into() }
}

pub(super) fn creator(request: &Request, owner: Owner, umask: Mode) -> Caller {
    Caller { uid: owner.uid, gid: owner.gid, pid: request.pid(), umask: umask.bits().into() }
}

pub(super) fn caller(request: &Request) -> Caller {
    let (uid, gid) = (request.uid().unwrap_or(u32::MAX), request.gid().unwrap_or(u32::MAX));
    Caller { uid, gid, pid: request.pid(), umask: 0 }
}

pub(super) fn access_mode(flags: OpenFlags) -> AccessMode {
    match flags.acc_mode() {
        OpenAccMode::O_RDONLY => AccessMode::Read,
        OpenAccMode::O_WRONLY => AccessMode::Write,
        OpenAccMode::O_RDWR => AccessMode::ReadWrite,
    }
}

pub(super) fn done(reply: ReplyEmpty) -> impl FnOnce(Result<()>) {
    |result| match result {
        Ok(()) => reply.ok(),
        Err(error) => reply.error(errno(error)),
    }
}

pub(super) fn entry(reply: ReplyEntry) -> impl FnOnce(Result<(u64, Status)>) {
    |result| match result {
        Ok((id, status)) => reply.entry(&CACHE_TTL, &attributes(id, &status), Generation(0)),
        Err(error) => reply.error(errno(error)),
    }
}

/// Replies with a negative entry. The kernel caches this reply, but would not cache an error.
pub(super) fn no_entry(reply: ReplyEntry) {
    reply.entry(&CACHE_TTL, &attributes(0, &Status::default()), Generation(0));
}

pub(super) fn status(id: u64, reply: ReplyAttr) -> impl FnOnce(Result<Status>) {
    move |result| match result {
        Ok(status) => reply.attr(&CACHE_TTL, &attributes(id, &status)),
        Err(error) => reply.error(errno(error)),
    }
}

pub(super) fn attributes(id: u64, status: &Status) -> FileAttr {
    FileAttr {
        ino: INodeNo(id),
        size: status.size,
        blocks: status.blocks,
        atime: system_time(status.atime),
        mtime: system_time(status.mtime),
        ctime: system_time(status.ctime),
        crtime: UNIX_EPOCH,
        kind: kind(rustix::fs::FileType::from_raw_mode(status.mode)),
        perm: (status.mode & 0o7777) as u16,
        nlink: status.links,
        uid: status.uid,
        gid: status.gid,
        rdev: status.special as u32,
        blksize: status.block_bytes,
        flags: 0,
    }
}

pub(super) fn kind(kind: rustix::fs::FileType) -> FileType {
    use rustix::fs::FileType as Backing;
    match kind {
        Backing::RegularFile | Backing::Unknown => FileType::RegularFile,
        Backing::Directory => FileType::Directory,
        Backing::Symlink => FileType::Symlink,
        Backing::Fifo => FileType::NamedPipe,
        Backing::Socket => FileType::Socket,
        Backing::CharacterDevice => FileType::CharDevice,
        Backing::BlockDevice => FileType::BlockDevice,
    }
}

/// The type and the permissions in one number, as in `st_mode`.
pub(super) fn raw_mode(kind: FileType, permissions: Mode) -> u32 {
    use rustix::fs::FileType as Backing;
    let kind = match kind {
        FileType::RegularFile => Backing::RegularFile,
        FileType::Directory => Backing::Directory,
        FileType::Symlink => Backing::Symlink,
        FileType::NamedPipe => Backing::Fifo,
        FileType::Socket => Backing::Socket,
        FileType::CharDevice => Backing::CharacterDevice,
        FileType::BlockDevice => Backing::BlockDevice,
    };
    kind.as_raw_mode() | u32::from(permissions.bits())
}

pub(super) fn system_time((seconds, nanoseconds): (i64, u32)) -> SystemTime {
    let duration = Duration::from_secs(seconds.unsigned_abs());
    let time = if seconds < 0 {
        UNIX_EPOCH.checked_sub(duration)
    } else {
        UNIX_EPOCH.checked_add(duration)
    };
    time.and_then(|time| time.checked_add(Duration::from_nanos(nanoseconds.into())))
        .unwrap_or(UNIX_EPOCH)
}

pub(super) fn timespec(time: TimeOrNow) -> Timespec {
    let TimeOrNow::SpecificTime(time) = time else {
        return Timespec { tv_sec: 0, tv_nsec: UTIME_NOW };
    };
    let nanoseconds = match time.duration_since(UNIX_EPOCH) {
        Ok(after) => after.as_nanos() as i128,
        Err(before) => -(before.duration().as_nanos() as i128),
    };
    Timespec {
        tv_sec: nanoseconds.div_euclid(1_000_000_000) as i64,
        tv_nsec: nanoseconds.rem_euclid(1_000_000_000) as _,
    }
}

/// How long the kernel caches names and attributes. Each change passes through the kernel, so the cache is never stale.
pub(super) const CACHE_TTL: Duration = Duration::from_secs(365 * 24 * 3600);
