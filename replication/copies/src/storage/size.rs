//! The disk space that a standby needs to start a service. The start writes the files beside the copy in the store.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Add;
use std::path::Path;

use hedgerow_replication::log::{Change, LogError, for_each_change, segments};
use hedgerow_replication::manifest::Kind;
use hedgerow_replication::{CkptId, SealedManifest};
use hedgerow_volume::state::{CHUNK, Totals, View as _};
use rustix::fs::{stat, statvfs};

use super::store_worker::{StoreWorker, ckpt, lacks_space};

/// Most file systems allocate in blocks of this size.
const BLOCK_BYTES: u64 = 4096;
/// So much of a log is read for an estimate. Transfers and takeovers wait meanwhile.
const SAMPLE_BYTES: u64 = 8 << 20;
/// A fold refuses to take the last 8 MiB of a disk, and its index grows.
pub const FOLD_RESERVE_BYTES: u64 = 10 << 20;

/// An amount of disk space.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Space {
    pub bytes: u64,
    pub inodes: u64,
}

/// A file system, and what this process may still write to it.
#[derive(Clone, Copy, Debug)]
pub struct Disk {
    pub device: u64,
    pub free: Space,
}

impl Space {
    /// What a state takes as plain files. Holes take nothing.
    pub(crate) fn of(state: &SealedManifest) -> Self {
        let content = state.chunks().map(|(_, len)| u64::from(len).next_multiple_of(BLOCK_BYTES));
        let folders = state.entries.iter().filter(|it| it.kind == Kind::Folder);
        let bytes = content.chain(folders.map(|_| BLOCK_BYTES)).sum();
        Self { bytes, inodes: state.entries.len() as u64 }
    }

    /// An estimate for a state in place: each entry wastes half a block.
    pub(crate) fn of_totals(totals: &Totals) -> Self {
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
    pub fn of(folder: &Path) -> Option<Self> {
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
    /// What a takeover would still write: the newest state, unless plain files have it, and the log after it.
    pub fn space_to_start(&mut self) -> Space {
        let Some((id, size)) = self.newest_size() else { return Space::default() };
        let all = size.space;
        let root = self.kept_root(id).ok().flatten();
        let is_renamed = root.is_some()
            && self.in_place.state.as_ref().is_none_or(|state| self.can_be_live(state));
        let written = if is_renamed { all } else { Space::default() };
        let inbox = self.log_folder().inbox();
        let log = log_bytes(&inbox, ckpt(id));
        let (changed, cut) = root.map_or((0, 0), |root| {
            let size_of = |path: &[u8]| Some(root.node(root.resolve(path).ok()??).ok()??.size);
            replaced_bytes(&inbox, ckpt(id), log, &size_of)
        });
        // A fold stages each changed chunk. It keeps the old bytes of changed and of cut chunks for the state.
        let folded = changed.min(all.bytes) + changed.saturating_add(cut).min(all.bytes);
        Space {
            bytes: all.bytes.saturating_sub(written.bytes) + log + folded,
            inodes: all.inodes.saturating_sub(written.inodes),
        }
    }

    /// Whether the disk has the most that [`Self::space_to_start`] can give. This reads no log.
    pub(crate) fn has_ample_space_to_start(&mut self) -> bool {
        let Some((id, size)) = self.newest_size() else { return true };
        let log = log_bytes(&self.log_folder().inbox(), ckpt(id));
        !lacks_space(self.folder(), 3 * size.space.bytes + log + FOLD_RESERVE_BYTES)
    }
}

/// The length of the received log after a state.
fn log_bytes(inbox: &Path, state: CkptId) -> u64 {
    let all = segments(inbox).unwrap_or_default();
    all.iter().filter(|(base, _)| *base >= state).map(|(_, len)| len).sum()
}

/// What the log after a state does to the files of that state: the size of the chunks that it writes, and of what it
/// cuts off or makes a hole of. For a long log, it is an estimate. `size_of` gives the size of a path in the state.
fn replaced_bytes(
    inbox: &Path,
    state: CkptId,
    log_bytes: u64,
    size_of: &dyn Fn(&[u8]) -> Option<u64>,
) -> (u64, u64) {
    let (mut chunks, mut created) = (BTreeSet::new(), BTreeSet::new());
    let (mut cut, mut holes) = (BTreeMap::new(), 0_u64);
    let (mut read, mut last) = (0_u64, 0);
    let ended = for_each_change(inbox, state, None, |at, change| {
        read += at.offset.saturating_sub(std::mem::replace(&mut last, at.offset));
        match change {
            _ if read > SAMPLE_BYTES => return Err(None::<LogError>),
            Change::Create { inode, .. } => created.extend([inode]),
            Change::Write { inode, offset, bytes, .. } if !created.contains(&inode) => {
                let end = (offset + bytes.len() as u64).div_ceil(CHUNK);
                chunks.extend((offset / CHUNK..end).map(|index| (inode, index)));
            }
            Change::Resize { path, inode, size, .. } if !created.contains(&inode) => {
                let most: &mut u64 = cut.entry(inode).or_default();
                *most = size_of(path).unwrap_or(0).saturating_sub(size).max(*most);
            }
            Change::Hole { inode, length, .. } if !created.contains(&inode) => {
                holes = holes.saturating_add(length);
            }
            _ => {}
        }
        Ok(())
    });
    let count = chunks.len() as u64;
    let count = if matches!(ended, Err(None)) { count * log_bytes.max(read) / read } else { count };
    (count * CHUNK, cut.into_values().fold(holes, u64::saturating_add))
}

#[cfg(test)]
mod tests {
    use hedgerow_replication::log::Writer;

    use super::*;

    #[test]
    fn a_small_write_changes_a_whole_chunk_once_and_a_truncation_all_that_it_cuts() {
        let (inbox, id) = (hedgerow_testkit::temp_dir(), CkptId { epoch: 1, seq: 1 });
        let mut log = Writer::new(inbox.path()).unwrap();
        log.cut(id);
        for offset in [0, 100, 9 * CHUNK - 1] {
            log.append(&Change::Write { path: b"a", inode: 9, offset, bytes: b"xy", mtime_ns: 1 });
        }
        for size in [400_000, 300_000, 2_000_000] {
            log.append(&Change::Resize { path: b"a", inode: 9, size, mtime_ns: 1 });
        }
        log.flush().unwrap();
        assert_eq!(replaced_bytes(inbox.path(), id, 0, &|_| Some(1_000_000)), (3 * CHUNK, 700_000));
    }
}
