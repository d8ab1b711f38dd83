//! The disk space that a standby needs to start a service. The start writes the files beside the copy in the store.

use std::ops::Add;
use std::path::Path;

use hedgerow_replication::SealedManifest;
use hedgerow_replication::log::segments;
use hedgerow_replication::manifest::Kind;
use hedgerow_volume::state::{CHUNK, Totals};
use rustix::fs::{stat, statvfs};

use super::store_worker::{StoreWorker, ckpt};

/// Most file systems allocate in blocks of this size.
const BLOCK_BYTES: u64 = 4096;

/// An amount of disk space.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Space {
    pub(crate) bytes: u64,
    pub(crate) inodes: u64,
}

/// A file system, and what this process may still write to it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Disk {
    pub(crate) device: u64,
    pub(crate) free: Space,
}

impl Space {
    /// What a state takes as plain files. Holes take nothing.
    pub(super) fn of(state: &SealedManifest) -> Self {
        let content = state.chunks().map(|(_, len)| u64::from(len).next_multiple_of(BLOCK_BYTES));
        let folders = state.entries.iter().filter(|it| it.kind == Kind::Folder);
        let bytes = content.chain(folders.map(|_| BLOCK_BYTES)).sum();
        Self { bytes, inodes: state.entries.len() as u64 }
    }

    /// An estimate for a state in place: each entry wastes half a block.
    pub(super) fn of_totals(totals: &Totals) -> Self {
        let content = totals.bytes.min(totals.chunks * CHUNK);
        Self { bytes: content + totals.entries * BLOCK_BYTES / 2, inodes: totals.entries }
    }
}

impl Add for Space {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self { bytes: self.bytes + other.bytes, inodes: self.inodes + other.inodes }
    }
}

impl Disk {
    /// The disk on which `folder` is, or would be made. None if it does not report its size.
    pub(crate) fn of(folder: &Path) -> Option<Self> {
        let (found, disk) =
            folder.ancestors().find_map(|it| stat(it).ok().zip(statvfs(it).ok()))?;
        let is_root = rustix::process::geteuid().is_root();
        let blocks = if is_root { disk.f_bfree } else { disk.f_bavail };
        // Some file systems have no fixed number of inodes.
        let inodes = if disk.f_files == 0 { u64::MAX } else { disk.f_favail };
        let free = Space { bytes: blocks.saturating_mul(disk.f_frsize), inodes };
        (disk.f_blocks > 0).then_some(Self { device: found.st_dev, free })
    }
}

impl StoreWorker {
    /// What a takeover would still write: the newest state, unless plain files or a snapshot have it, and the log after it.
    pub(crate) fn space_to_start(&mut self) -> Space {
        let Some((id, size)) = self.newest_size() else { return Space::default() };
        let all = size.space;
        let is_renamed = self.kept_root(id).is_ok_and(|it| it.is_some())
            && self.in_place.state.as_ref().is_none_or(|state| self.can_be_live(state));
        let written = match &self.mirror {
            _ if is_renamed => all,
            Some(mirror) => mirror.space(),
            None if self.snapshot_state().is_some() => all,
            None => Space::default(),
        };
        let log = segments(&self.log_folder().inbox()).unwrap_or_default();
        let log: u64 = log.iter().filter(|(base, _)| *base >= ckpt(id)).map(|(_, len)| len).sum();
        Space {
            bytes: all.bytes.saturating_sub(written.bytes) + log,
            inodes: all.inodes.saturating_sub(written.inodes),
        }
    }
}
