//! Knows which nodes the local disk has durably, so that their fsync needs no flush.
//!
//! After a crash, PostgreSQL syncs a thousand files that it has not changed. The server cannot know whether an earlier
//! process has left them unsynced. So after some such fsyncs, it syncs the whole file system once.
//!
//! A process below the mount can change a file, too. Only the change time (`ctime`) shows that.

use std::collections::HashMap;
use std::io;

use rustix::fs::{Mode, OFlags};

use crate::lock;
use crate::server::Server;
use crate::tree::Status;

/// A number that grows with each change.
pub(crate) type Version = u64;

pub(crate) struct Clean {
    now: Version,
    nodes: HashMap<u64, Node>,
    /// No node outside of `nodes` has a later change.
    others_changed: Version,
    /// A `syncfs` has covered all changes up to this one.
    all_synced: Version,
    /// The file system's time before that `syncfs`.
    all_synced_ns: i64,
    /// The fsyncs of nodes whose changes are unknown.
    unknown_fsyncs: u32,
}

#[derive(Clone, Copy, Default)]
struct Node {
    changed: Version,
    data_synced: Version,
    synced: Version,
    /// The change time before the last of these syncs.
    ctime_ns: i64,
}

impl Default for Clean {
    fn default() -> Self {
        // The first change stands for all that came before this server.
        let (nodes, all_synced, all_synced_ns, unknown_fsyncs) = Default::default();
        Self { now: 1, others_changed: 1, nodes, all_synced, all_synced_ns, unknown_fsyncs }
    }
}

impl Clean {
    /// Read this before a sync begins. The sync covers the changes up to that version.
    pub(crate) fn version(&self) -> Version {
        self.now
    }

    /// Call this after each change of the content, the attributes or the names of a node.
    pub(crate) fn on_change(&mut self, id: u64) {
        self.now += 1;
        self.node(id).changed = self.now;
    }

    pub(crate) fn is_clean(&self, id: u64, only_data: bool, ctime_ns: i64) -> bool {
        let unknown = Node { changed: self.others_changed, ..Node::default() };
        let node = self.nodes.get(&id).unwrap_or(&unknown);

        let synced = if only_data { node.data_synced } else { node.synced };
        let is_synced_alone = synced >= node.changed && ctime_ns == node.ctime_ns;
        is_synced_alone || (self.all_synced >= node.changed && ctime_ns < self.all_synced_ns)
    }

    /// Counts an fsync that needs a flush. Returns whether a `syncfs` would save many further ones.
    pub(crate) fn wants_syncfs(&mut self, id: u64) -> bool {
        let is_unknown = !self.nodes.contains_key(&id);
        self.unknown_fsyncs = self.unknown_fsyncs.saturating_add(is_unknown.into());
        is_unknown && self.unknown_fsyncs == UNKNOWN_FSYNCS_MAX
    }

    pub(crate) fn on_synced(&mut self, id: u64, only_data: bool, covered: Version, ctime_ns: i64) {
        let node = self.node(id);
        if std::mem::replace(&mut node.ctime_ns, ctime_ns) != ctime_ns {
            // An earlier sync was for other content.
            (node.data_synced, node.synced) = (0, 0);
        }

        node.data_synced = node.data_synced.max(covered);
        if !only_data {
            node.synced = node.synced.max(covered);
        }
    }

    fn on_syncfs(&mut self, covered: Version, began_ns: i64) {
        (self.all_synced, self.all_synced_ns) = (covered, began_ns);
    }

    fn node(&mut self, id: u64) -> &mut Node {
        if self.nodes.len() >= NODES_MAX && !self.nodes.contains_key(&id) {
            self.nodes.clear();
            self.others_changed = self.now;
        }
        self.nodes.entry(id).or_insert(Node { changed: self.others_changed, ..Node::default() })
    }
}

/// Makes all nodes clean that do not change meanwhile.
pub(crate) fn sync_file_system(server: &Server) -> io::Result<()> {
    let covered = lock(&server.writeback.clean).version();
    let root = server.backing.open_itself()?;
    if !COMPLETE_SYNCFS.contains(&(rustix::fs::fstatfs(&root)?.f_type as u32)) {
        return Err(io::ErrorKind::Unsupported.into());
    }
    let flags = OFlags::TMPFILE | OFlags::WRONLY | OFlags::CLOEXEC;
    let probe = rustix::fs::openat(&root, c".", flags, Mode::empty())?;
    let began_ns = Status::of(&probe)?.ctime_ns();
    rustix::fs::syncfs(&root)?;

    // `syncfs` also succeeds on a file system that has failed, and XFS may leave the data in the cache of the disk. The
    // fsync of a new file proves that the file system works, and flushes that cache.
    rustix::io::write(&probe, b"1")?;
    rustix::fs::fsync(&probe)?;

    lock(&server.writeback.clean).on_syncfs(covered, began_ns);
    Ok(())
}

/// The file systems whose `syncfs` is known to write everything: ext4, XFS, btrfs and F2FS.
const COMPLETE_SYNCFS: [u32; 4] = [0xef53, 0x5846_5342, 0x9123_683e, 0xf2f5_2010];
/// Beyond this, all nodes count as changed. The table takes about 1 MB.
const NODES_MAX: usize = 1 << 14;
/// `syncfs` also writes the data of other services, so a few flushes are cheaper.
const UNKNOWN_FSYNCS_MAX: u32 = 32;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sync_covers_only_the_changes_before_its_start() {
        let mut clean = Clean::default();
        let began = clean.version();
        clean.on_change(2);
        clean.on_synced(2, false, began, 5);
        clean.on_syncfs(began, 9);
        assert!(!clean.is_clean(2, true, 5) && clean.is_clean(3, false, 5));

        clean.on_synced(2, true, clean.version(), 5);
        assert!(clean.is_clean(2, true, 5) && !clean.is_clean(2, false, 5));
    }

    #[test]
    fn a_change_below_the_mount_is_not_clean() {
        let mut clean = Clean::default();
        clean.on_synced(2, false, clean.version(), 5);
        assert!(clean.is_clean(2, false, 5) && !clean.is_clean(2, false, 6));

        clean.on_syncfs(clean.version(), 9);
        assert!(clean.is_clean(3, false, 8) && !clean.is_clean(3, false, 9));
    }

    #[test]
    fn a_forgotten_change_is_not_clean() {
        let mut clean = Clean::default();
        clean.on_syncfs(clean.version(), 9);
        (0..=NODES_MAX as u64).for_each(|id| clean.on_change(id));
        assert!(!clean.is_clean(2, true, 5) && !clean.is_clean(NODES_MAX as u64, true, 5));
    }
}
