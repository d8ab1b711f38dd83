//! Tells the [guard](hedgerow_volume::guard) of each change that destroys bytes, and hides its links from the service.

use std::ops::Range;
use std::os::fd::OwnedFd;
use std::sync::Arc;

use hedgerow_replication::CkptId;
use hedgerow_replication::log::Change;
use hedgerow_volume::guard::Flush;
use rustix::io::{Errno, Result};

use super::{Status, Tree};
use crate::nodes::{Name, NodeKind};
use crate::truncation::SLICE_BYTES;

impl Tree {
    /// Begins the segment of a state, whose bytes the guard protects from now on.
    pub(crate) fn cut(&mut self, id: CkptId) {
        self.guard.cut();
        self.journal.set_in_place(self.guard.is_on());
        self.journal.cut(id);
    }

    /// The file, and the range that the guard should save in slices before a truncation to `size`.
    pub(crate) fn begin_truncation(
        &mut self,
        id: u64,
        size: u64,
    ) -> Option<(Arc<OwnedFd>, Range<u64>)> {
        let cut = size..self.status(id).ok()?.size;
        let is_short = cut.end.saturating_sub(size) <= SLICE_BYTES;
        if is_short || self.replaceable(id, size).is_some() {
            return None;
        }

        let (file, _) = self.open_file(id, false).ok()?;
        Some((file, self.guard.begin_truncation(self.inode_map.inode(id), cut)?))
    }

    /// A cut may have come since the last slice, so the guard needs the present size.
    pub(crate) fn save_slice(&mut self, id: u64, file: &OwnedFd, slice: Range<u64>) {
        if let Ok(status) = Status::of(file) {
            // The truncation itself reports a refusal.
            let _ = self.before_change(id, file, status.size, slice);
        }
    }

    /// Lets the guard save the old bytes of an open file ahead of a write. Run the result without the lock.
    pub(crate) fn prepare_write(&mut self, id: u64, range: Range<u64>) -> Option<Flush> {
        let (file, size) = self.opened.file_and_size(id).ok()?;
        self.guard.prepare_change(file, self.inode_map.inode(id), size, range)
    }

    /// Call this before `range` of a file of `size` bytes changes. The guard saves the old bytes that kept states need.
    pub(super) fn before_change(
        &mut self,
        id: u64,
        fd: &OwnedFd,
        size: u64,
        range: Range<u64>,
    ) -> Result<()> {
        self.note_change(id, fd, range.clone());
        self.guard.before_change(fd, self.inode_map.inode(id), size, range);
        self.check_guard()
    }

    /// Fails if the change would cost a trial its way back.
    pub(super) fn check_guard(&mut self) -> Result<()> {
        if self.guard.allows_change() { Ok(()) } else { Err(Errno::NOSPC) }
    }

    /// Tells the verifier. If it finds an edit behind the mount, the log makes the next scan read the whole file.
    pub(super) fn note_change(&mut self, id: u64, fd: &OwnedFd, range: Range<u64>) {
        let inode = self.inode_map.inode(id);
        // The time of a folder changes with its entries.
        if self.nodes.kind(id) != Some(NodeKind::Folder)
            && self.verifier.before_change(fd, inode, range)
        {
            self.journal.append(&Change::Touch { inode });
        }
    }

    /// Runs `act`, which sets the change time of these nodes, and changes no content. A scan reads all of a file whose time the
    /// verifier cannot explain, and then takes old damage for a write.
    pub(super) fn change_metadata<T>(
        &mut self,
        ids: impl IntoIterator<Item = u64>,
        act: impl FnOnce(&mut Self) -> Result<T>,
    ) -> Result<T> {
        let (ids, mut files) = (Vec::from_iter(ids), Vec::new());
        for id in ids.iter().copied() {
            if self.nodes.kind(id) == Some(NodeKind::File)
                && let Ok(fd) = self.node_fd(id)
            {
                self.note_change(id, &fd, 0..0);
                files.push(fd);
            }
        }

        let result = act(self);

        // On ext4, the fsync of a renamed file also makes its new name durable. Programs rely on that.
        ids.into_iter().for_each(|id| self.writeback.note_change(id));
        for status in files.iter().flat_map(|fd| Status::of(fd)) {
            self.verifier.after_change(status.inode, status.mtime_ns(), status.ctime_ns());
        }
        result
    }

    /// Runs `act`, which takes `name` away from the entry with this status.
    pub(super) fn unlink_guarded(
        &mut self,
        name: &Name,
        status: &Status,
        act: impl FnOnce() -> Result<()>,
    ) -> Result<()> {
        let parent = self.node_fd(name.parent)?;
        let id = self.inode_map.id(status.inode);
        let is_file = status.kind() == NodeKind::File;

        if is_file
            && status.links > 1
            && self.is_last_here(name, status.inode)
            && let Ok((fd, ..)) = self.open_file(id, false)
        {
            // Its other names are outside. It can change through them, so a link would not keep its bytes.
            self.before_change(id, &fd, status.size, 0..status.size)?;
        }

        let is_last = is_file && status.links == 1;
        let is_linked = is_last && self.guard.before_removal(&parent, &name.text, status.inode);
        if !is_linked {
            self.check_guard()?;
            return self.change_metadata((status.links > 1).then_some(id), |_| act());
        }

        // The guard's link keeps the file. For the service, it must look removed.
        act().inspect_err(|_| self.guard.removal_failed(status.inode))?;
        self.journal.count_removed(status.size);
        if self.nodes.kind(id).is_some() {
            self.only_in_guard.insert(id);
        }
        Ok(())
    }

    pub(super) fn count_new_name(&mut self, id: u64) {
        if let Some(extra) = &mut self.extra_names {
            *extra.entry(self.inode_map.inode(id)).or_default() += 1;
        }
    }

    /// Counts the removal of one of several names. Returns whether a guarded folder has no other one. A wrong yes only
    /// costs a copy.
    fn is_last_here(&mut self, name: &Name, inode: u64) -> bool {
        let may_be_last =
            self.guard.is_on() && self.nodes.is_last_name(self.inode_map.id(inode), name);
        if may_be_last && self.extra_names.is_none() {
            self.extra_names = Some(self.count_extra_names());
        }

        let Some(extra) = &mut self.extra_names else { return false };
        let Some(count) = extra.remove(&inode) else { return may_be_last };
        extra.extend((count > 1).then(|| (inode, count - 1)));
        false
    }

    /// The status of a node as the service must see it. SQLite, for example, checks whether its file was removed.
    pub(super) fn visible_status(&self, id: u64, fd: &OwnedFd) -> Result<Status> {
        let status = Status::of(fd)?;
        Ok(if self.only_in_guard.contains(&id) { Status { links: 0, ..status } } else { status })
    }
}
