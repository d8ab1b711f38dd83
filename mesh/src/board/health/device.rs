//! The kernel's counters for a block device and its file system. Reading them needs no root, and does not touch the disk.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use hedgerow_sys::mounts::Entry;
use rustix::fs::{Dev, major, minor};

use super::stall::Requests;
use super::text;

/// A block device in `/sys`.
#[derive(Debug)]
pub(crate) struct Device {
    /// The whole disk: its partitions share its queue and its wear.
    disk: PathBuf,
    /// Does not exist for other file systems.
    ext4: PathBuf,
}

impl Device {
    /// The device that holds `folder`. `root` holds `proc` and `sys`. Blocks.
    pub(crate) fn of(root: &Path, folder: &Path) -> Option<Self> {
        let id = fs::metadata(folder).ok()?.dev() as Dev;
        let by_number = root.join(format!("sys/dev/block/{}:{}", major(id), minor(id)));
        let device = if by_number.exists() { by_number } else { mounted(root, folder)? };
        let device = fs::canonicalize(device).ok()?;
        let ext4 = root.join("sys/fs/ext4").join(device.file_name()?);
        let disk = if device.join("partition").exists() { device.join("..") } else { device };
        Some(Self { disk, ext4 })
    }

    /// Each device that is hardware, and so no loop device or logical volume.
    pub(super) fn all_physical(root: &Path) -> Vec<Self> {
        let all = fs::read_dir(root.join("sys/block")).into_iter().flatten().flatten();
        let physical = all.map(|entry| entry.path()).filter(|disk| disk.join("device").exists());
        physical.map(|disk| Self { ext4: disk.clone(), disk }).collect()
    }

    pub(super) fn path(&self) -> &Path {
        &self.disk
    }

    /// The fields that the kernel describes in `Documentation/block/stat.rst`.
    pub(crate) fn statistics(&self) -> Vec<u64> {
        text(self.disk.join("stat")).split_whitespace().map_while(|it| it.parse().ok()).collect()
    }

    /// None if the kernel does not count them.
    pub(super) fn requests(&self) -> Option<Requests> {
        let fields = self.statistics();
        // Reads, writes, discards and flushes. Old kernels lack the last two.
        let completed: u64 =
            [0, 4, 11, 15].into_iter().filter_map(|at: usize| fields.get(at)).sum();
        let (in_flight, busy_ms) = (*fields.get(8)?, *fields.get(9)?);
        let is_counted = completed > 0 && number(&self.disk.join("queue/iostats")) != Some(0);
        let sectors = fields.get(2)?.saturating_add(*fields.get(6)?);
        is_counted.then_some(Requests { completed, in_flight, busy_ms, sectors })
    }

    /// The errors since the file system was last checked.
    pub(super) fn errors(&self) -> u64 {
        number(&self.ext4.join("errors_count")).unwrap_or(0)
    }

    /// Grows when the file system logs something, such as a failed write of any program. None: it has no such counter.
    pub(super) fn messages(&self) -> Option<u64> {
        ["warning_count", "msg_count"].into_iter().map(|it| number(&self.ext4.join(it))).sum()
    }
}

/// btrfs reports a virtual device number. Its mount entry names the real device.
fn mounted(root: &Path, folder: &Path) -> Option<PathBuf> {
    let mount = Entry::holding(root.join("proc/self/mounts"), &fs::canonicalize(folder).ok()?)?;
    let source = root.join("dev").join(mount.source.strip_prefix("/dev").ok()?);
    let source = fs::canonicalize(&source).unwrap_or(source);
    Some(root.join("sys/class/block").join(source.file_name()?))
}

fn number(file: &Path) -> Option<u64> {
    text(file).trim().parse().ok()
}
