//! The backing folder: finds its inodes, changes them, and logs each change.
//!
//! The server is root, and the service may be hostile. So each system call here takes a descriptor and at most one path
//! component, and follows no symlink. The kernel checks the caller's permissions before it sends a request.

mod attributes;
mod caller;
mod content;
mod emptying;
mod entries;
mod guarded;
mod inode_map;
mod reserve;
mod search;
mod unnamed;
mod xattrs;

use std::collections::{HashMap, HashSet};
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::sync::Arc;

use hedgerow_replication::log::{Change, is_lost_and_found};
use hedgerow_sys::beneath::Folder;
use hedgerow_volume::guard::Guard;
use hedgerow_volume::volume::Verifier;
use rustix::fs::{AtFlags, Mode, OFlags};
use rustix::io::{Errno, Result};
use rustix::process::{Resource, getrlimit};

pub(crate) use self::attributes::{NewAttributes, Status};
pub(crate) use self::caller::Caller;
pub(crate) use self::content::{Outcome, ZEROING};
pub(crate) use self::emptying::SPARE_PREFIX;
pub(crate) use self::entries::New;
pub(crate) use self::inode_map::InodeMap;
use crate::journal::Journal;
use crate::nodes::{Name, NodeKind, Nodes, ROOT};
use crate::opened::{Listings, Opened};
use crate::writeback::{Dirty, Writeback};

pub(crate) struct Tree {
    pub(crate) journal: Journal,
    pub(crate) guard: Guard,
    pub(crate) verifier: Arc<Verifier>,
    pub(crate) inode_map: InodeMap,
    pub(crate) writeback: Arc<Writeback>,
    nodes: Nodes,
    opened: Arc<Opened>,
    listings: Arc<Listings>,
    root: Arc<OwnedFd>,
    device: u64,
    /// A cache of recently used folders.
    folders: HashMap<u64, Arc<OwnedFd>>,
    /// Nodes that have lost their last known name, until the kernel forgets them. Until then, their numbers are not reused.
    orphans: HashMap<u64, Arc<OwnedFd>>,
    /// Orphans that have no hard link anywhere in the backing folder.
    nameless: HashSet<u64>,
    /// Removed files to which the guard has made a link.
    only_in_guard: HashSet<u64>,
    /// By inode, how many names a file has here besides its first. Counted when the guard first needs it.
    extra_names: Option<HashMap<u64, u32>>,
    /// A reused buffer for the bytes that a write overwrites.
    old: Vec<u8>,
    space_check: Option<reserve::SpaceCheck>,
}

impl Tree {
    pub(crate) fn new(
        backing: &Folder,
        opened: Arc<Opened>,
        listings: Arc<Listings>,
        mut journal: Journal,
        guard: &std::path::Path,
    ) -> io::Result<Tree> {
        let root = Arc::new(OwnedFd::from(backing.open_itself()?));
        let status = Status::of(&root)?;

        // The verifier reads the generation that the guard begins.
        let started = Guard::start(guard.to_owned());
        let verifier = Arc::new(Verifier::start(guard));
        let guard = started.with_state_folder(backing.open_itself()?);
        journal.set_in_place(guard.is_on());

        Ok(Tree {
            journal,
            guard,
            verifier,
            inode_map: InodeMap::new(status.inode),
            writeback: Arc::default(),
            nodes: Nodes::new(),
            opened,
            listings,
            root,
            device: status.device,
            folders: HashMap::new(),
            orphans: HashMap::new(),
            nameless: HashSet::new(),
            only_in_guard: HashSet::new(),
            extra_names: None,
            old: Vec::new(),
            space_check: None,
        })
    }

    /// Wraps each operation that may append to the log.
    pub(crate) fn change<T>(&mut self, act: impl FnOnce(&mut Tree) -> T) -> T {
        let result = act(self);
        self.journal.report_if_flushed();
        result
    }

    /// The kernel must later forget each node that this returns.
    pub(crate) fn lookup(&mut self, name: Name) -> Result<(u64, Status)> {
        let status = self.status_at(&name)?;
        let id = self.inode_map.id(status.inode);

        // The inodes of another file system or subvolume may have the same numbers.
        let is_foreign = status.kind() == NodeKind::Folder && status.device != self.device;
        if id == ROOT || is_foreign {
            return Err(Errno::XDEV);
        }

        self.add_name(id, status.kind(), name, 1);
        Ok((id, status))
    }

    /// Returns descriptors that the caller closes without the lock: that frees the blocks of removed files.
    pub(crate) fn forget(&mut self, id: u64, lookups: u64) -> Vec<Arc<OwnedFd>> {
        let freed = self.nodes.forget(id, lookups);
        self.drop_nodes(&freed)
    }

    pub(crate) fn status(&mut self, id: u64) -> Result<Status> {
        let fd = self.node_fd(id)?;
        self.visible_status(id, &fd)
    }

    pub(crate) fn read_link(&mut self, id: u64) -> Result<Vec<u8>> {
        Ok(rustix::fs::readlinkat(self.node_fd(id)?, c"", [])?.into_bytes())
    }

    /// A new descriptor, for a listing.
    pub(crate) fn open_folder(&mut self, id: u64) -> Result<OwnedFd> {
        self.check_descriptors()?;
        open_folder(&*self.node_fd(id)?, b".")
    }

    /// Call this before a descriptor is kept for the service. The service's own limit does not count mappings or other
    /// processes.
    fn check_descriptors(&self) -> Result<()> {
        let kept = self.opened.count() + self.listings.count() + self.orphans.len();
        let allowed = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
        if kept as u64 + RESERVED_DESCRIPTORS < allowed { Ok(()) } else { Err(Errno::NFILE) }
    }

    /// Uses no descriptor, so the flusher thread, which has its own descriptor table, may call this.
    pub(crate) fn known_path(&self, id: u64) -> Option<Vec<u8>> {
        self.nodes.path(id)
    }

    fn add_name(&mut self, id: u64, kind: NodeKind, name: Name, uses: u64) {
        self.nodes.add_name(id, kind, name, uses);
        self.orphans.remove(&id);
        self.nameless.remove(&id);
        self.only_in_guard.remove(&id);
    }

    fn remove_name(&mut self, id: u64, name: &Name) {
        let freed = self.nodes.remove_name(id, name);
        self.drop_nodes(&freed);
    }

    fn drop_nodes(&mut self, freed: &[u64]) -> Vec<Arc<OwnedFd>> {
        let mut fds = Vec::new();
        for id in freed {
            self.nameless.remove(id);
            let status = self.orphans.get(id).and_then(|fd| self.visible_status(*id, fd).ok());
            if status.is_some_and(|orphan| orphan.links == 0) {
                self.writeback.forget(*id);
            }

            self.only_in_guard.remove(id);
            fds.extend(self.opened.forget(*id));
            fds.extend(self.folders.remove(id).into_iter().chain(self.orphans.remove(id)));
        }
        fds
    }

    fn status_at(&mut self, name: &Name) -> Result<Status> {
        if matches!(&*name.text, b"" | b"." | b"..") || name.text.contains(&b'/') {
            return Err(Errno::INVAL);
        }

        let parent = self.node_fd(name.parent)?;
        rustix::fs::statat(&parent, &*name.text, AtFlags::SYMLINK_NOFOLLOW).map(Status::from)
    }

    /// Returns a descriptor of a node, possibly with `O_PATH`.
    fn node_fd(&mut self, id: u64) -> Result<Arc<OwnedFd>> {
        // Go up to the nearest node that has a descriptor.
        let mut missing = Vec::new();
        let mut at = id;
        let mut fd = loop {
            match self.cached_fd(at) {
                Some(fd) => break fd,
                None if missing.len() == DEPTH_MAX => return Err(Errno::NAMETOOLONG),
                None => missing.push(at),
            }
            at = self.nodes.name(at).ok_or(Errno::STALE)?.parent;
        };

        // Go down again one name at a time, so that no symlink is followed.
        for id in missing.into_iter().rev() {
            let name = &*self.nodes.name(id).ok_or(Errno::STALE)?.text;
            if self.nodes.kind(id) != Some(NodeKind::Folder) {
                let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
                fd = Arc::new(rustix::fs::openat(&fd, name, flags, Mode::empty())?);
                continue;
            }

            fd = Arc::new(open_folder(&fd, name)?);
            if self.folders.len() == FOLDERS_MAX {
                self.folders.clear();
            }
            self.folders.insert(id, fd.clone());
        }
        Ok(fd)
    }

    fn cached_fd(&self, id: u64) -> Option<Arc<OwnedFd>> {
        if id == ROOT {
            return Some(self.root.clone());
        }
        let cached = self.folders.get(&id).or_else(|| self.orphans.get(&id));
        cached.cloned().or_else(|| self.opened.file(id).ok())
    }

    /// The path under which a change of this node is logged. None: the change gets no record. If the change needs a
    /// record, the log is then marked as broken.
    fn logged_path(&mut self, id: u64) -> Option<Vec<u8>> {
        if self.journal.is_broken() || self.nodes.kind(id) == Some(NodeKind::Special) {
            return None;
        }

        // A node that has lost its last known name may still have a hard link elsewhere.
        if id != ROOT && self.nodes.name(id).is_none() {
            match self.find_name(id) {
                Ok(true) => {}
                Ok(false) => return None,
                Err(_) => return self.loggable(None),
            }
        }

        let mut path = self.nodes.path(id);
        // The log ignores changes in `lost+found`, but a state may have a hard link to the file elsewhere.
        if path.as_deref().is_some_and(is_lost_and_found) && !self.has_one_name(id) {
            path = self.nodes.other_paths(id).find(|path| !is_lost_and_found(path));
        }
        self.loggable(path)
    }

    fn has_one_name(&mut self, id: u64) -> bool {
        self.status(id).is_ok_and(|status| status.links == 1 || status.kind() == NodeKind::Folder)
    }

    /// As [`Tree::logged_path`], for a name.
    fn logged_name(&mut self, name: &Name) -> Option<Vec<u8>> {
        self.loggable(self.nodes.path_of(name))
    }

    /// Marks the log as broken if a change that needs a record has no path.
    fn loggable(&mut self, path: Option<Vec<u8>>) -> Option<Vec<u8>> {
        if path.is_none() {
            self.journal.abandon();
        }
        path
    }

    /// Logs the mode, the owner and the time that a node has now.
    fn log_metadata(&mut self, id: u64) {
        match self.status(id) {
            Ok(status) => self.log_status(id, &status),
            Err(_) => self.journal.abandon(),
        }
    }

    fn log_status(&mut self, id: u64, status: &Status) {
        self.writeback.mark(id, Dirty::Anything);
        match self.logged_path(id) {
            Some(_) if status.is_split_in_copies() => self.journal.abandon(),
            Some(path) => {
                self.journal.append(&Change::Stamp { path: &path, stamp: status.stamp() })
            }
            None => self.journal.count(),
        }
    }

    /// Marks the log as broken on an error. Use this when the backing folder has changed already, so that the log
    /// cannot be exact.
    fn or_abandon<T>(&mut self, result: Result<T>) -> Result<T> {
        result.inspect_err(|_| self.journal.abandon())
    }
}

fn open_folder(parent: &OwnedFd, name: &[u8]) -> Result<OwnedFd> {
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    rustix::fs::openat(parent, name, flags | OFlags::NOATIME, Mode::empty())
}

/// A path to this exact inode. If the inode is a symlink, the path does not follow it.
fn proc_path(fd: &OwnedFd) -> String {
    format!("/proc/self/fd/{}", fd.as_raw_fd())
}

/// Retries a call with a path, because many calls refuse a descriptor with `O_PATH`. The variants with a path are
/// slower.
fn or_by_path<T>(
    direct: Result<T>,
    fd: &OwnedFd,
    by_path: impl FnOnce(String) -> Result<T>,
) -> Result<T> {
    match direct {
        Err(Errno::BADF) => by_path(proc_path(fd)),
        result => result,
    }
}

const FOLDERS_MAX: usize = 256;
/// The descriptors that are reserved for the folder cache, the log, the connections and the requests in progress.
const RESERVED_DESCRIPTORS: u64 = FOLDERS_MAX as u64 + 128;
const DEPTH_MAX: usize = 1 << 16;
