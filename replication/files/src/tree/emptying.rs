//! Empties a large file without a copy of its old bytes.
//!
//! A new, empty file takes its name, so the guard and the standby keep the old one as they keep any removed file. The node
//! and its handles move to the new file, so the service sees a truncation.

use rustix::fs::RenameFlags;
use rustix::io::Result;

use super::{Caller, New, Status, Tree};
use crate::nodes::{Name, NodeKind};

impl Tree {
    /// The name and status of a file that may be replaced instead of a truncation to `size`.
    pub(super) fn replaceable(&mut self, id: u64, size: u64) -> Option<(Name, Status)> {
        let status = self.status(id).ok().filter(|_| size == 0)?;

        let is_worthwhile = self.guard.old_bytes(status.inode, status.size) >= REPLACED_BYTES_MIN;
        let is_plain = status.kind() == NodeKind::File && status.links == 1;
        if !is_worthwhile || !is_plain || self.inode_map.is_full() || self.has_xattrs(id) {
            return None;
        }
        Some((self.nodes.name(id)?.clone(), status))
    }

    /// Call this before a truncation to `size`. If it changes nothing, the guard copies the bytes.
    pub(super) fn replace_if_emptied(&mut self, id: u64, size: u64) -> Result<()> {
        let Some((name, old)) = self.replaceable(id, size) else { return Ok(()) };

        let text = format!("{SPARE_PREFIX}{}", old.inode).into_bytes().into();
        let spare = Name { parent: name.parent, text };
        let owner = Caller { uid: old.uid, gid: old.gid, pid: 0, umask: 0 };
        let Ok((new_id, new)) = self.create(spare.clone(), New::Node(0), old.mode, owner) else {
            return Ok(());
        };

        // A new file can inherit a group or an ACL from its folder.
        let is_alike = (new.mode, new.uid, new.gid) == (old.mode, old.uid, old.gid)
            && !self.has_xattrs(new_id);
        let opened = self.open_file(new_id, true).ok().filter(|_| is_alike);
        let renamed =
            opened.filter(|_| self.rename(&spare, &name, RenameFlags::empty(), owner).is_ok());
        let Some((file, _)) = renamed else {
            let removed = self.remove(&spare, false);
            self.forget(new_id, 1);
            return removed;
        };

        // The old node now stands for the new file.
        self.add_name(id, NodeKind::File, name.clone(), 0);
        self.forget(new_id, 1);
        self.writeback.forget(new_id);
        self.inode_map.exchange(id, new_id);
        self.opened.replace(id, file.clone());

        // The service does not know of the new name, so it would never sync the folder.
        let synced =
            rustix::fs::fsync(&file).and_then(|()| rustix::fs::fsync(self.node_fd(name.parent)?));
        self.or_abandon(synced)
    }

    fn has_xattrs(&mut self, id: u64) -> bool {
        !self.xattr_names(id, true).is_ok_and(|names| names.is_empty())
    }
}

/// Fewer old bytes are copied.
const REPLACED_BYTES_MIN: u64 = 8 << 20;
/// The new file has this name for a moment. A power cut at that moment can leave it behind, empty.
pub(crate) const SPARE_PREFIX: &str = ".hedgerow-emptied-";
