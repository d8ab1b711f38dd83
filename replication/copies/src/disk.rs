//! The free space and the file system of a disk.

use std::io;
use std::ops::Add;
use std::path::Path;

use hedgerow_replication::SealedManifest;
use hedgerow_replication::manifest::Kind;
use hedgerow_sys::beneath::Folder;
use hedgerow_volume::state::{CHUNK, Totals};
use rustix::fs::{fstatfs, stat, statvfs};

/// The folder that a file system has at its top. No capture reads it, and no restore replaces it.
pub const LOST_AND_FOUND: &str = "lost+found";
/// A disk with less free space is nearly full, bytes. `status` warns at the same limit.
const FREE_BYTES_MIN: u64 = 100 << 20;
/// On a small disk, the limit is the disk size divided by this number.
const FREE_PART_MIN: u64 = 10;
/// Most file systems allocate in blocks of this size.
const BLOCK_BYTES: u64 = 4096;
/// A fold refuses to take the last 8 MiB of a disk, and its index grows.
pub const FOLD_RESERVE_BYTES: u64 = 10 << 20;
/// A state is unpacked only if the disk has this much extra free space, bytes.
pub(crate) const RESERVE_BYTES: u64 = 128 << 20;

/// File systems with hard links, modes and safe renames: ext4, XFS, btrfs, F2FS, ZFS, tmpfs and overlayfs.
const FILE_SYSTEMS: [u32; 7] =
    [0xEF53, 0x5846_5342, 0x9123_683E, 0xF2F5_2010, 0x2FC1_2FC1, 0x0102_1994, 0x794C_7630];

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

/// Whether the disk with this folder has less space than that. False if that cannot be found out.
pub fn lacks_space(folder: &Path, bytes: u64) -> bool {
    lacking_bytes(folder, bytes) > 0
}

/// How much of that space the disk with this folder lacks. 0 if that cannot be found out.
pub(crate) fn lacking_bytes(folder: &Path, bytes: u64) -> u64 {
    statvfs(folder).map_or(0, |disk| bytes.saturating_sub(disk.f_bavail * disk.f_frsize))
}

/// Whether the disk with this folder has hardly any space left. False if that cannot be found out.
pub fn is_nearly_full(folder: &Path) -> bool {
    lacks_space(folder, nearly_full_below(folder))
}

/// The free space below which the disk with this folder is nearly full.
pub(crate) fn nearly_full_below(folder: &Path) -> u64 {
    statvfs(folder)
        .map_or(0, |disk| FREE_BYTES_MIN.min(disk.f_blocks * disk.f_frsize / FREE_PART_MIN))
}

/// The free space that no history takes from other programs: a tenth of the disk, and more than on a nearly full one.
pub(crate) fn history_reserve(folder: &Path) -> u64 {
    const BYTES_MAX: u64 = 4 << 30;
    let tenth = statvfs(folder).map_or(0, |disk| disk.f_blocks * disk.f_frsize / FREE_PART_MIN);
    tenth.clamp(nearly_full_below(folder) * 3 / 2, BYTES_MAX)
}

/// Whether data can be in place on the disk with this folder.
pub(crate) fn has_suitable_file_system(folder: &Folder) -> io::Result<bool> {
    Ok(FILE_SYSTEMS.contains(&(i128::from(fstatfs(folder)?.f_type) as u32)))
}
