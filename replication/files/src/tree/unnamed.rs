//! Files that begin without a name (`O_TMPFILE`).
//!
//! Records name paths, so such a file is logged as a whole when it gets its first name. Most never get one.

use std::os::fd::OwnedFd;
use std::sync::Arc;

use hedgerow_replication::log::{Change, NewEntry, is_copied_xattr};
use rustix::fs::{Mode, OFlags};
use rustix::io::{Errno, Result};

use super::entries::chown_to_caller;
use super::{Caller, Status, Tree, xattrs};
use crate::nodes::ROOT;
use crate::opened::{AccessMode, read_at};
use crate::trim::differences;

impl Tree {
    /// Opens a new file. Counts as a lookup, which the kernel must later release with `FORGET`.
    pub(crate) fn create_unnamed(
        &mut self,
        parent: u64,
        access: AccessMode,
        mode: u32,
        caller: Caller,
    ) -> Result<(u64, Status)> {
        self.check_descriptors()?;
        let parent = self.node_fd(parent)?;
        let mode = caller.masked(mode, xattrs::has_default_acl(&parent));
        let flags = OFlags::TMPFILE | OFlags::RDWR | OFlags::NOATIME | OFlags::CLOEXEC;
        let fd = rustix::fs::openat(&parent, c".", flags, Mode::from_raw_mode(mode & 0o1777))?;
        let (fd, status, _) = chown_to_caller(&parent, b"", Some(fd), mode, caller)?;
        let (id, fd) = (self.inode_map.id(status.inode), Arc::new(fd));
        self.guard.created(status.inode);
        self.verifier.created(status.inode);
        self.nodes.add_unnamed(id);
        self.orphans.insert(id, fd.clone());
        self.opened.insert(id, access, fd, 0);
        Ok((id, status))
    }

    /// Logs a file that has just got its first name, `to`. After an error, the log is not exact.
    pub(super) fn log_unnamed(&mut self, id: u64, fd: &OwnedFd, to: &[u8]) -> Result<()> {
        let status = Status::of(fd)?;
        if status.size > LOGGED_BYTES_MAX {
            return Err(Errno::FBIG);
        }
        let (inode, size, stamp) = (status.inode, status.size, status.stamp());
        let mtime_ns = stamp.mtime_ns;
        // A standby may get only some of the records. It must never have a part of the file under the real name.
        let temporary = format!(".hedgerow-unnamed-{inode}-{}-{}", status.ctime.0, status.ctime.1);
        let path = temporary.as_bytes();
        self.journal.append(&Change::Create { path, inode, entry: NewEntry::File, stamp });
        if xattrs::has_default_acl(&self.root) {
            // The copy has inherited the ACL of the wrong folder.
            self.journal.append(&Change::Xattr { path, name: xattrs::ACCESS_ACL, value: None });
        }
        let mut piece = vec![0; PIECE_BYTES.min(size as usize)];
        for start in (0..size).step_by(PIECE_BYTES) {
            let length = read_at(fd, start, &mut piece)?;
            for range in differences(&[], &piece[..length]) {
                let (offset, bytes) = (start + range.start as u64, &piece[range]);
                self.journal.append(&Change::Write { path, inode, offset, bytes, mtime_ns });
            }
        }
        self.journal.append(&Change::Resize { path, inode, size, mtime_ns });
        let names = self.xattr_names(id, true)?;
        self.log_xattrs(
            path,
            fd,
            names.split(|&byte| byte == 0).filter(|name| !name.is_empty() && is_copied_xattr(name)),
        );
        self.journal.append(&Change::Rename { from: path, to, exchange: false });
        self.log_metadata(ROOT);
        Ok(())
    }
}

/// All other changes wait while a file is logged. A larger file breaks the log, so that a state carries it.
const LOGGED_BYTES_MAX: u64 = 64 << 20;
const PIECE_BYTES: usize = 256 << 10;
