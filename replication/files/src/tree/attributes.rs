//! Modes, owners, times and sizes.

use std::os::fd::OwnedFd;

use hedgerow_replication::log::Stamp;
use rustix::fs::{
    AtFlags, CWD, Gid, Mode, Stat, StatxFlags, Timespec, Timestamps, UTIME_OMIT, Uid,
};
use rustix::io::{Errno, Result};

use super::{Caller, Tree, or_by_path};
use crate::nodes::NodeKind;

/// The result of `stat`, in types that are the same on all processors.
#[derive(Clone, Copy, Default)]
pub(crate) struct Status {
    pub(crate) device: u64,
    pub(crate) inode: u64,
    pub(crate) mode: u32,
    pub(crate) links: u32,
    pub(crate) uid: u32,
    pub(crate) gid: u32,
    pub(crate) special: u64,
    pub(crate) size: u64,
    pub(crate) blocks: u64,
    pub(crate) block_bytes: u32,
    pub(crate) atime: (i64, u32),
    pub(crate) mtime: (i64, u32),
    pub(crate) ctime: (i64, u32),
}

impl From<Stat> for Status {
    #[allow(clippy::unnecessary_cast, reason = "the types differ between processors")]
    fn from(stat: Stat) -> Status {
        Status {
            device: stat.st_dev as u64,
            inode: stat.st_ino as u64,
            mode: stat.st_mode as u32,
            links: stat.st_nlink as u32,
            uid: stat.st_uid,
            gid: stat.st_gid,
            special: stat.st_rdev as u64,
            size: stat.st_size as u64,
            blocks: stat.st_blocks as u64,
            block_bytes: stat.st_blksize as u32,
            atime: (stat.st_atime as i64, stat.st_atime_nsec as u32),
            mtime: (stat.st_mtime as i64, stat.st_mtime_nsec as u32),
            ctime: (stat.st_ctime as i64, stat.st_ctime_nsec as u32),
        }
    }
}

impl Status {
    pub(crate) fn of(fd: &OwnedFd) -> Result<Status> {
        rustix::fs::fstat(fd).map(Status::from)
    }

    pub(super) fn kind(&self) -> NodeKind {
        NodeKind::of(self.mode, self.special)
    }

    pub(super) fn mtime_ns(&self) -> i64 {
        self.mtime.0.saturating_mul(1_000_000_000).saturating_add(self.mtime.1.into())
    }

    pub(crate) fn ctime_ns(&self) -> i64 {
        self.ctime.0.saturating_mul(1_000_000_000).saturating_add(self.ctime.1.into())
    }

    pub(super) fn stamp(&self) -> Stamp {
        Stamp { mode: self.mode & 0o7777, uid: self.uid, gid: self.gid, mtime_ns: self.mtime_ns() }
    }

    /// Whether this is a symlink or whiteout with hard links. A copy has a separate entry for each name, so one record
    /// cannot change them all.
    pub(super) fn is_split_in_copies(&self) -> bool {
        self.links > 1 && matches!(self.kind(), NodeKind::Symlink | NodeKind::Whiteout)
    }
}

/// The attributes of one `setattr` request.
pub(crate) struct NewAttributes {
    pub(crate) mode: Option<u32>,
    pub(crate) uid: Option<u32>,
    pub(crate) gid: Option<u32>,
    pub(crate) size: Option<u64>,
    pub(crate) atime: Option<Timespec>,
    pub(crate) mtime: Option<Timespec>,
    pub(crate) drops_privileges: bool,
    pub(crate) caller: Caller,
}

impl Tree {
    /// The birth time is None if the backing file system keeps none.
    pub(crate) fn status_and_birth(&mut self, id: u64) -> Result<(Status, Option<(i64, u32)>)> {
        let fd = self.node_fd(id)?;
        let birth = rustix::fs::statx(&fd, c"", AtFlags::EMPTY_PATH, StatxFlags::BTIME)
            .ok()
            .filter(|found| found.stx_mask & StatxFlags::BTIME.bits() != 0)
            .map(|found| (found.stx_btime.tv_sec, found.stx_btime.tv_nsec));
        Ok((self.visible_status(id, &fd)?, birth))
    }

    pub(crate) fn set_attributes(&mut self, id: u64, new: &NewAttributes) -> Result<Status> {
        if let Some(size) = new.size {
            self.replace_if_emptied(id, size)?;
            self.resize(id, size)?;
        }

        let fd = self.node_fd(id)?;
        self.note_change(id, &fd, 0..0);

        // If opens are not seen, anybody whom the mode lets write may have the file open.
        let may_have_writer = self.opened.writable(id).is_some()
            || (self.opened.kernel_opens()
                && Status::of(&fd).is_ok_and(|status| status.mode & WRITABLE_BY_OTHERS != 0));
        // Each step is atomic, so the logged attributes are exact even if a later step fails.
        let result = apply(&fd, new, may_have_writer);

        let status = self.or_abandon(self.visible_status(id, &fd))?;
        self.log_status(id, &status);
        self.verifier.after_change(status.inode, status.mtime_ns(), status.ctime_ns());
        result.map(|()| status)
    }
}

fn apply(fd: &OwnedFd, new: &NewAttributes, may_have_writer: bool) -> Result<()> {
    let sets_owner = new.uid.is_some() || new.gid.is_some();
    let sets_times = new.atime.is_some() || new.mtime.is_some();

    // The kernel sends an empty request before a write or a `fallocate` that must clear the setuid and setgid bits, and
    // for a `chown` without an owner.
    let is_empty = !sets_owner && !sets_times && new.mode.is_none() && new.size.is_none();
    let clears_bits = new.mode.is_none() && (new.drops_privileges || is_empty);
    let cleared = if clears_bits { new.caller.bits_to_clear(&Status::of(fd)?) } else { 0 };

    // The kernel has checked no permission for such a `chown`.
    let needs_ownership = is_empty && cleared != 0 && !may_have_writer;
    if needs_ownership && ![0, Status::of(fd)?.uid].contains(&new.caller.uid) {
        return Err(Errno::PERM);
    }

    // A change of the owner clears bits of the mode, so it comes first.
    if sets_owner || is_empty {
        set_owner(fd, new.uid, new.gid)?;
    }
    if let Some(mode) = new.mode {
        set_mode(fd, mode)?;
    } else if cleared != 0 {
        set_mode(fd, Status::of(fd)?.mode & !cleared)?;
    }

    if sets_times {
        let omit = Timespec { tv_sec: 0, tv_nsec: UTIME_OMIT };
        let times = Timestamps {
            last_access: new.atime.unwrap_or(omit),
            last_modification: new.mtime.unwrap_or(omit),
        };
        or_by_path(rustix::fs::futimens(fd, &times), fd, |path| {
            rustix::fs::utimensat(CWD, path, &times, AtFlags::empty())
        })?;
    }
    Ok(())
}

/// Also clears the setuid and setgid bits of a file.
pub(super) fn set_owner(fd: &OwnedFd, uid: Option<u32>, gid: Option<u32>) -> Result<()> {
    let is_valid = |id: &u32| *id != u32::MAX;
    let (uid, gid) =
        (uid.filter(is_valid).map(Uid::from_raw), gid.filter(is_valid).map(Gid::from_raw));
    rustix::fs::chownat(fd, c"", uid, gid, AtFlags::EMPTY_PATH)
}

pub(super) fn set_mode(fd: &OwnedFd, mode: u32) -> Result<()> {
    let mode = Mode::from_raw_mode(mode & 0o7777);
    or_by_path(rustix::fs::fchmod(fd, mode), fd, |path| rustix::fs::chmod(path, mode))
}

/// The group bits also show the mask of an ACL.
const WRITABLE_BY_OTHERS: u32 = 0o022;
