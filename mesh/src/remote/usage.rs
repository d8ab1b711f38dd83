//! The answer to the remote task `GetUsage`: what takes the space of a board's disk.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// The disk with the data folder of one board. All figures are bytes.
#[doc(hidden)]
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
#[cfg_attr(not(feature = "orders"), expect(unreachable_pub, reason = "only `orders` exports it"))]
pub struct BoardUsage {
    pub disk_bytes: u64,
    pub free_bytes: u64,
    pub images_bytes: u64,
    pub set_aside_bytes: u64,
    /// What `prune` would remove: the data that is set aside, and some images.
    pub prunable_bytes: u64,
    pub further_disks: Vec<DiskUsage>,
    pub instances: Vec<InstanceUsage>,
}

/// A disk that services name in their setting `disk`.
#[doc(hidden)]
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
#[cfg_attr(not(feature = "orders"), expect(unreachable_pub, reason = "only `orders` exports it"))]
pub struct DiskUsage {
    /// Its mount point.
    pub path: String,
    pub is_missing: bool,
    pub disk_bytes: u64,
    pub free_bytes: u64,
    pub set_aside_bytes: u64,
}

/// What a board has of one instance.
#[doc(hidden)]
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
#[cfg_attr(not(feature = "orders"), expect(unreachable_pub, reason = "only `orders` exports it"))]
pub struct InstanceUsage {
    pub instance: String,
    /// `active`, `standby` or `other`.
    pub role: String,
    /// The mount point of its further disk. None: it uses the data folder.
    pub disk: Option<String>,
    /// Its present files.
    pub data_bytes: u64,
    /// Whether they are on another disk. Only that board knows it.
    #[serde(skip)]
    pub is_on_other_disk: bool,
    /// Its stored states and old logs. None: there are too many files to count.
    pub history_bytes: Option<u64>,
    /// The part of each volume in `data_bytes`. A service without containers has one, with the name of its state folder.
    pub volumes: BTreeMap<String, u64>,
}
