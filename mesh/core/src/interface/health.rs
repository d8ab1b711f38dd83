//! What a driver measures of its board. The core judges these values: see docs/design/health.md.

use core::time::Duration;

use serde::{Deserialize, Serialize};

/// The condition of this board. It holds until the next sample.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct HealthSample {
    /// The disks that the board uses.
    pub disks: Vec<DiskSample>,
    /// The part of the last seconds in which all tasks waited for memory, in thousandths.
    pub memory_stall_permille: u16,
}

/// The condition of one disk.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct DiskSample {
    /// The device and the mount point, for people. It is the same in each sample.
    pub name: String,
    /// Whether the disk holds the data folder. Only such a disk makes its board sick.
    pub is_essential: bool,
    /// How long requests have waited while none has completed. A busy disk is not stalled.
    pub stalled_for: Duration,
    /// The time that the disk has lately needed for one request, without the wait in its queue. Zero if it is idle.
    /// A large request counts as one for each 64 KiB.
    pub latency: Duration,
    /// The I/O errors since the driver started. A lack of space does not count.
    pub errors: u64,
    /// Whether the last write or fsync has failed.
    pub writes_fail: bool,
    /// Whether the file system is read-only.
    pub is_read_only: bool,
    /// The space that services can still use.
    pub free_bytes: u64,
    /// The size of the file system. Zero if it is unknown.
    pub total_bytes: u64,
    /// The instances that have their data on this disk, if it is not essential. Its fault concerns only them.
    #[doc(hidden)]
    #[serde(default)]
    pub instances: Vec<String>,
}

/// Why a board cannot do its work. Of several faults, the first one in this list is reported.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub enum HealthFault {
    /// A disk completes no request.
    Stalled,
    /// A disk is read-only.
    ReadOnly,
    /// Writes to a disk fail although it has space.
    Errors,
    /// A disk has no space.
    Full,
    /// The board has spent most of its time waiting for memory, for minutes.
    Memory,
}

impl HealthSample {
    /// A sample with these values.
    pub fn new(disks: Vec<DiskSample>, memory_stall_permille: u16) -> Self {
        Self { disks, memory_stall_permille }
    }
}

impl DiskSample {
    /// A healthy disk of unknown size.
    pub fn new(name: impl Into<String>, is_essential: bool) -> Self {
        Self { name: name.into(), is_essential, ..Self::default() }
    }
}
