//! Creates, renames and removes folder entries.

use std::os::fd::OwnedFd;
use std::sync::Arc;

use hedgerow_replication::log::{Change, NewEntry};
use rustix::fs::{AtFlags, CWD, FileType, Mode, OFlags, RenameFlags};
use rustix::io::{Errno, Result};

use super::attributes::{set_mode, set_owner};
use super::caller::{SETGID, SETUID};
use super::{Caller, Status, Tree, proc_path, xattrs};
use crate::nodes::{Name, NodeKind};
use crate::opened::AccessMode;
use crate::writeback::Dirty;

#[derive(Clone, Copy)]
pub(crate) enum New<'a> {
    /// A file that is open afterwards.
    Open(AccessMode),
    Folder,
    Symlink(&'a [u8]),
    /// For `mknod`: the device number. The mode gives the file type.
    Node(u64),
}

/// An entry that is about to be unlinked.
struct Removal {
    id: u64,
    status: Status,
    /// Set only if the node has no other known name.
    fd: Option<Arc<OwnedFd>>,
}

impl Tree {
    /// Counts as a lookup, which the kernel must later release with `FORGET`.
    pub(crate) fn create(
        &mut self,
        name: Name,
        new: New<'_>,
        mode: u32,
        caller: Caller,
    ) -> Result<(u64, Status)> {
        self.check_length(&name)?;
        self.check_reserve(caller, u64::from(matches!(new, New::Folder | New::Symlink(_))))?;
        if matches!(new, New::Open(_)) {
            self.check_descriptors()?;
        }
        let parent = self.node_fd(name.parent)?;
        let inherits = xattrs::has_default_acl(&parent);
        let mode = caller.masked(mode, inherits);
        let opened = create_entry(&parent, &name.text, new, mode)?;
        let owned = chown_to_caller(&parent, &name.text, opened, mode, caller);
        let (fd, status, parent_status) = self.or_abandon(owned).inspect_err(|_| {
            let folder = matches!(new, New::Folder);
            let flags = if folder { AtFlags::REMOVEDIR } else { AtFlags::empty() };
            let _ = rustix::fs::unlinkat(&parent, &*name.text, flags);
        })?;
        let (id, parent) = (self.inode_map.id(status.inode), name.parent);
        self.writeback.note_change(id);
        if status.kind() == NodeKind::File {
            self.guard.created(status.inode);
            self.verifier.created(status.inode);
        }
        self.log_create(&name, &status, if let New::Symlink(target) = new { target } else { b"" });
        self.add_name(id, status.kind(), name, 1);
        if inherits {
            self.log_acls(id, &fd);
        }
        self.log_status(parent, &parent_status);
        if let New::Open(access) = new {
            self.opened.insert(id, access, Arc::new(fd), 0);
        }
        Ok((id, status))
    }

    /// Refuses a path that is too long for a manifest. Otherwise each capture would fail, and fsyncs would wait
    /// forever.
    fn check_length(&self, name: &Name) -> Result<()> {
        self.nodes.path_of(name).map(drop).ok_or(Errno::NAMETOOLONG)
    }

    fn log_create(&mut self, name: &Name, status: &Status, target: &[u8]) {
        let entry = match status.kind() {
            NodeKind::File => NewEntry::File,
            NodeKind::Folder => NewEntry::Folder,
            NodeKind::Symlink => NewEntry::Symlink(target),
            NodeKind::Whiteout => NewEntry::Whiteout,
            NodeKind::Special => return,
        };
        if let Some(path) = &self.logged_name(name) {
            let (inode, stamp) = (status.inode, status.stamp());
            self.journal.append(&Change::Create { path, inode, entry, stamp });
        }
    }

    /// Counts as one more lookup, which the kernel must later release with `FORGET`.
    pub(crate) fn link(&mut self, id: u64, name: Name) -> Result<(u64, Status)> {
        self.check_length(&name)?;
        let (fd, parent) = (self.node_fd(id)?, self.node_fd(name.parent)?);
        let from = self.logged_path(id);
        // This follows the link in `/proc`, and no other.
        let link = || {
            rustix::fs::linkat(CWD, proc_path(&fd), &parent, &*name.text, AtFlags::SYMLINK_FOLLOW)
        };
        self.change_metadata([id], |_| link())?;
        // A file without a name was not synced.
        self.writeback.mark(id, Dirty::Anything);
        let status = self.or_abandon(Status::of(&fd))?;
        if status.kind() == NodeKind::File && status.links > 1 {
            self.count_new_name(id);
        }
        if status.kind() != NodeKind::Special {
            match (&from, &self.logged_name(&name)) {
                (Some(from), Some(to)) => self.journal.append(&Change::Link { from, to }),
                (None, Some(to)) if status.links == 1 && !self.journal.is_broken() => {
                    self.log_unnamed(id, &fd, to).unwrap_or_else(|_| self.journal.abandon());
                }
                _ => self.journal.abandon(),
            }
        }
        self.log_metadata(name.parent);
        self.add_name(id, status.kind(), name, 1);
        Ok((id, status))
    }

    pub(crate) fn remove(&mut self, name: &Name, folder: bool) -> Result<()> {
        let removal = self.prepare_removal(name)?;
        let flags = if folder { AtFlags::REMOVEDIR } else { AtFlags::empty() };
        let parent = self.node_fd(name.parent)?;
        self.unlink_guarded(name, &removal.status, || {
            rustix::fs::unlinkat(&parent, &*name.text, flags)
        })?;
        if removal.status.kind() != NodeKind::Special
            && let Some(path) = &self.logged_name(name)
        {
            self.journal.append(&Change::Remove { path });
        }
        self.log_metadata(name.parent);
        self.finish_removal(removal, name);
        Ok(())
    }

    pub(crate) fn rename(
        &mut self,
        from: &Name,
        to: &Name,
        flags: RenameFlags,
        caller: Caller,
    ) -> Result<()> {
        if !(RenameFlags::EXCHANGE | RenameFlags::NOREPLACE | RenameFlags::WHITEOUT).contains(flags)
        {
            return Err(Errno::INVAL);
        }
        self.check_length(to)?;
        let moved = self.status_at(from)?;
        let (id, kind) = (self.inode_map.id(moved.inode), moved.kind());
        let other = match self.prepare_removal(to) {
            Err(Errno::NOENT) => None,
            found => Some(found?),
        };
        let (source, target) = (self.node_fd(from.parent)?, self.node_fd(to.parent)?);
        let rename = || rustix::fs::renameat_with(&source, &*from.text, &target, &*to.text, flags);
        let exchange = flags.contains(RenameFlags::EXCHANGE);
        let replaced = other.as_ref().filter(|other| !exchange && other.id != id);
        let exchanged = other.as_ref().filter(|_| exchange).map(|other| other.id);
        self.change_metadata([id].into_iter().chain(exchanged), |tree| match replaced {
            Some(replaced) => tree.unlink_guarded(to, &replaced.status, rename),
            None => rename(),
        })?;
        if other.as_ref().is_some_and(|other| other.id == id) {
            // Two names of one file: nothing has happened.
            return Ok(());
        }
        let is_logged = |kind| kind != NodeKind::Special;
        let target_logged = other.as_ref().is_some_and(|other| is_logged(other.status.kind()));
        self.log_rename((from, is_logged(kind)), (to, target_logged), exchange);
        if flags.contains(RenameFlags::WHITEOUT) {
            match chown_to_caller(&source, &from.text, None, 0, caller) {
                Ok((_, status, _)) => self.log_create(from, &status, b""),
                Err(_) => self.journal.abandon(),
            }
        }
        self.log_metadata(from.parent);
        if to.parent != from.parent {
            self.log_metadata(to.parent);
        }
        self.move_name(id, from, to);
        match other {
            Some(other) if exchange => self.move_name(other.id, to, from),
            Some(other) => self.finish_removal(other, to),
            None => {}
        }
        Ok(())
    }

    /// The flag beside each name says whether a copy of the state has an entry with that name.
    fn log_rename(&mut self, from: (&Name, bool), to: (&Name, bool), exchange: bool) {
        let (Some(source), Some(target)) = (&self.logged_name(from.0), &self.logged_name(to.0))
        else {
            return;
        };
        self.journal.append(&match (from.1, to.1) {
            (true, both) => Change::Rename { from: source, to: target, exchange: exchange && both },
            (false, true) if exchange => {
                Change::Rename { from: target, to: source, exchange: false }
            }
            (false, true) => Change::Remove { path: target },
            (false, false) => return,
        });
    }

    fn move_name(&mut self, id: u64, from: &Name, to: &Name) {
        if let Some(kind) = self.nodes.kind(id) {
            self.add_name(id, kind, to.clone(), 0);
            self.remove_name(id, from);
        }
    }

    fn prepare_removal(&mut self, name: &Name) -> Result<Removal> {
        let status = self.status_at(name)?;
        let id = self.inode_map.id(status.inode);
        let is_last = self.nodes.is_last_name(id, name);
        if is_last {
            self.check_descriptors()?;
        }
        let fd = if is_last { Some(self.node_fd(id)?) } else { None };
        Ok(Removal { id, status, fd })
    }

    fn finish_removal(&mut self, removal: Removal, name: &Name) {
        self.orphans.extend(removal.fd.map(|fd| (removal.id, fd)));
        self.remove_name(removal.id, name);
    }
}

/// The entry belongs to root at first, so it gets no setuid or setgid bit yet.
fn create_entry(parent: &OwnedFd, name: &[u8], new: New<'_>, mode: u32) -> Result<Option<OwnedFd>> {
    let permissions = Mode::from_raw_mode(mode & 0o1777);
    match new {
        New::Open(_) => {
            let flags = OFlags::RDWR | OFlags::CREATE | OFlags::EXCL | OFlags::NOATIME;
            return rustix::fs::openat(parent, name, flags | OFlags::CLOEXEC, permissions)
                .map(Some);
        }
        New::Folder => rustix::fs::mkdirat(parent, name, permissions)?,
        New::Symlink(target) => rustix::fs::symlinkat(target, parent, name)?,
        New::Node(device) => {
            rustix::fs::mknodat(parent, name, FileType::from_raw_mode(mode), permissions, device)?;
        }
    }
    Ok(None)
}

/// Makes the caller the owner of a new entry. Returns the descriptor, the entry's status and the parent's status.
pub(super) fn chown_to_caller(
    parent: &OwnedFd,
    name: &[u8],
    opened: Option<OwnedFd>,
    mode: u32,
    caller: Caller,
) -> Result<(OwnedFd, Status, Status)> {
    let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let fd = opened.map_or_else(|| rustix::fs::openat(parent, name, flags, Mode::empty()), Ok)?;
    let (mut status, parent_status) = (Status::of(&fd)?, Status::of(parent)?);
    let gid = if parent_status.mode & SETGID == 0 { caller.gid } else { parent_status.gid };
    if (status.uid, status.gid) != (caller.uid, gid) {
        set_owner(&fd, Some(caller.uid), Some(gid))?;
        status = Status::of(&fd)?;
    }
    let mut privileges = mode & (SETUID | SETGID);
    // Before Linux 6.0, the kernel leaves this check to the file system.
    if privileges & SETGID != 0 && !caller.may_keep_setgid(&status) {
        privileges &= !SETGID;
    }
    if privileges != 0 && status.kind() != NodeKind::Folder {
        set_mode(&fd, status.mode | privileges)?;
        status = Status::of(&fd)?;
    }
    Ok((fd, status, parent_status))
}
