//! Whether the root key in a data folder has a copy. The root key can make new keys for operators, so it alone counts.

use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use hedgerow_sys::files::write_durably;

use super::facts::outlives_power_cut;
use super::home::{FEDERATION, Home, KeyFile};

/// An operator who has copied the keys by hand creates this file, so its content does not matter.
const MARK: &str = ".hedgerow-keys-saved";

impl Home {
    /// Whether this folder has the root key of a mesh, and knows of no copy. Backups do not hold the key of a federation.
    pub(crate) fn has_only_root_key(&self) -> bool {
        self.key_path(KeyFile::Root).exists()
            && !self.path().join(MARK).exists()
            && !self.path().ends_with(FEDERATION)
    }

    /// Records that `folder` has a copy of the keys. Returns false, and records nothing, if that copy would be lost
    /// with this folder or at a reboot.
    ///
    /// # Errors
    /// One of the folders cannot be used.
    #[doc(hidden)]
    pub fn record_key_copy(&self, folder: &Path, is_remote: bool) -> io::Result<bool> {
        if !is_remote && (disk_of(folder)? == disk_of(self.path())? || !outlives_power_cut(folder))
        {
            return Ok(false);
        }
        write_durably(&self.path().join(MARK), format!("{}\n", folder.display()).as_bytes())?;
        Ok(true)
    }
}

/// Identifies the disk of a folder. The partitions of one disk are the same, such as the boot partition of an SD card.
fn disk_of(folder: &Path) -> io::Result<PathBuf> {
    let device = folder.metadata()?.dev();
    let (major, minor) = (rustix::fs::major(device), rustix::fs::minor(device));
    let link = PathBuf::from(format!("/sys/dev/block/{major}:{minor}"));
    let mut disk = link.canonicalize().unwrap_or(link);
    if disk.join("partition").exists() {
        disk.pop();
    }
    Ok(disk)
}
