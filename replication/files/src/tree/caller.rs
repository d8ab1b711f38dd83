//! The credentials of the process that sent a request.

use super::Status;
use crate::nodes::NodeKind;

#[derive(Clone, Copy)]
pub(crate) struct Caller {
    pub(crate) uid: u32,
    pub(crate) gid: u32,
    /// The thread that waits for the reply, or 0.
    pub(crate) pid: u32,
    /// Only set for a request that creates an entry.
    pub(crate) umask: u32,
}

impl Caller {
    /// The mode of a new entry. A default ACL of its folder replaces the umask.
    pub(super) fn masked(self, mode: u32, inherits_acl: bool) -> u32 {
        if inherits_acl { mode } else { mode & !(self.umask & 0o777) }
    }

    /// The bits of its mode that a file loses when this caller writes to it without privileges.
    pub(super) fn bits_to_clear(self, file: &Status) -> u32 {
        if file.kind() == NodeKind::Folder {
            return 0;
        }
        let runs_as_group = file.mode & 0o010 != 0;
        let setgid = file.mode & SETGID != 0 && (runs_as_group || !self.may_keep_setgid(file));
        file.mode & SETUID | if setgid { SETGID } else { 0 }
    }

    /// Whether the caller is root, or in the group of the file.
    pub(super) fn may_keep_setgid(self, file: &Status) -> bool {
        if self.uid == 0 || self.gid == file.gid {
            return true;
        }
        // A request has only the primary group.
        let status = std::fs::read(format!("/proc/{}/status", self.pid)).unwrap_or_default();
        let status = String::from_utf8_lossy(&status);
        let groups = status.lines().find_map(|line| line.strip_prefix("Groups:"));
        groups.unwrap_or_default().split_whitespace().any(|group| group.parse() == Ok(file.gid))
    }
}

pub(super) const SETUID: u32 = 0o4000;
pub(super) const SETGID: u32 = 0o2000;
