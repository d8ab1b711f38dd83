//! Extended attributes, including ACLs. The backing file system keeps an ACL consistent with the mode.

use std::os::fd::OwnedFd;

use hedgerow_replication::log::{Change, is_copied_xattr};
use hedgerow_replication::manifest::XATTRS_MAX;
use rustix::fs::XattrFlags;
use rustix::io::{Errno, Result};

use super::attributes::set_mode;
use super::caller::SETGID;
use super::{Caller, Status, Tree, or_by_path};
use crate::writeback::Dirty;

impl Tree {
    /// Returns the length of the value. An empty `into` only queries the length.
    pub(crate) fn xattr(&mut self, id: u64, name: &[u8], into: &mut [u8]) -> Result<usize> {
        read(&*self.node_fd(id)?, name, into)
    }

    /// The NUL-terminated names of the attributes.
    pub(crate) fn xattr_names(&mut self, id: u64, for_root: bool) -> Result<Vec<u8>> {
        let fd = self.node_fd(id)?;
        let mut all = vec![0; BYTES_MAX];
        let length = or_by_path(rustix::fs::flistxattr(&fd, &mut all[..]), &fd, |path| {
            rustix::fs::listxattr(path, &mut all[..])
        })?;
        let names = all[..length].split_inclusive(|&byte| byte == 0);
        Ok(names
            .filter(|name| for_root || !name.starts_with(b"trusted."))
            .flatten()
            .copied()
            .collect())
    }

    /// Without a value, this removes the attribute.
    pub(crate) fn set_xattr(
        &mut self,
        id: u64,
        name: &[u8],
        value: Option<(&[u8], XattrFlags)>,
        caller: Caller,
    ) -> Result<()> {
        self.change_metadata([id], |tree| tree.change_xattr(id, name, value, caller))
    }

    fn change_xattr(
        &mut self,
        id: u64,
        name: &[u8],
        value: Option<(&[u8], XattrFlags)>,
        caller: Caller,
    ) -> Result<()> {
        let fd = self.node_fd(id)?;
        match value {
            Some((value, flags)) => {
                self.check_xattr_limit(id, name)?;
                or_by_path(rustix::fs::fsetxattr(&fd, name, value, flags), &fd, |path| {
                    rustix::fs::setxattr(path, name, value, flags)
                })?;
            }
            None => or_by_path(rustix::fs::fremovexattr(&fd, name), &fd, |path| {
                rustix::fs::removexattr(path, name)
            })?,
        }
        self.writeback.mark(id, Dirty::Anything);
        let status = self.or_abandon(Status::of(&fd))?;
        match is_copied_xattr(name).then(|| self.logged_path(id)).flatten() {
            Some(_) if status.is_split_in_copies() => self.journal.abandon(),
            Some(path) => {
                let value = value.map(|(value, _)| value);
                self.journal.append(&Change::Xattr { path: &path, name, value });
            }
            None => self.journal.count(),
        }
        if name == ACCESS_ACL && value.is_some() {
            // As with `chmod`, the setgid bit stays only if the caller is root or in the file's group.
            if status.mode & SETGID != 0 && !caller.may_keep_setgid(&status) {
                let _ = set_mode(&fd, status.mode & !SETGID);
            }
            self.log_metadata(id);
        }
        Ok(())
    }

    /// Refuses more attributes than a manifest allows. Otherwise each capture would fail, and fsyncs would wait
    /// forever.
    fn check_xattr_limit(&mut self, id: u64, name: &[u8]) -> Result<()> {
        if !is_copied_xattr(name) {
            return Ok(());
        }
        let names = self.xattr_names(id, true)?;
        let others = names.split(|&byte| byte == 0).filter(|it| *it != name && is_copied_xattr(it));
        if others.count() < XATTRS_MAX { Ok(()) } else { Err(Errno::NOSPC) }
    }

    /// Logs the ACLs that a new entry has inherited.
    pub(super) fn log_acls(&mut self, id: u64, fd: &OwnedFd) {
        let Some(path) = &self.logged_path(id) else { return };
        self.log_xattrs(path, fd, [ACCESS_ACL, DEFAULT_ACL]);
    }

    /// Logs those of the attributes `names` that the entry has.
    pub(super) fn log_xattrs<'a>(
        &mut self,
        path: &[u8],
        fd: &OwnedFd,
        names: impl IntoIterator<Item = &'a [u8]>,
    ) {
        let mut value = vec![0; BYTES_MAX];
        for name in names {
            match read(fd, name, &mut value) {
                Ok(length) => {
                    self.journal.append(&Change::Xattr {
                        path,
                        name,
                        value: Some(&value[..length]),
                    });
                }
                Err(Errno::NODATA | Errno::OPNOTSUPP) => {}
                Err(_) => self.journal.abandon(),
            }
        }
    }
}

/// Whether the folder has a default ACL, which replaces the umask.
pub(super) fn has_default_acl(folder: &OwnedFd) -> bool {
    read(folder, DEFAULT_ACL, &mut []).is_ok_and(|length| length > 0)
}

fn read(fd: &OwnedFd, name: &[u8], into: &mut [u8]) -> Result<usize> {
    if into.is_empty() {
        let length = rustix::fs::fgetxattr_query(fd, name);
        return or_by_path(length, fd, |path| rustix::fs::getxattr_query(path, name));
    }
    or_by_path(rustix::fs::fgetxattr(fd, name, &mut *into), fd, |path| {
        rustix::fs::getxattr(path, name, into)
    })
}

pub(super) const ACCESS_ACL: &[u8] = b"system.posix_acl_access";
const DEFAULT_ACL: &[u8] = b"system.posix_acl_default";
/// The kernel's limit for a value, and for a list of names.
const BYTES_MAX: usize = 64 << 10;
