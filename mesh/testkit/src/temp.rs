//! Temporary folders on a disk. A board whose data folder is in memory neither votes nor stores service data.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;

pub use tempfile::TempDir;

/// The system's folder for temporary files, or `/var/tmp` if that folder is a tmpfs.
pub fn temp_root() -> PathBuf {
    const TMPFS_MAGIC: rustix::fs::FsWord = 0x0102_1994;
    let default = std::env::temp_dir();
    let is_tmpfs = rustix::fs::statfs(&default).is_ok_and(|it| it.f_type == TMPFS_MAGIC);
    if is_tmpfs { "/var/tmp".into() } else { default }
}

/// A new folder in [`temp_root`]. Services of other users can enter it. It is removed when the value is dropped.
pub fn temp_dir() -> TempDir {
    let mut builder = tempfile::Builder::new();
    builder.prefix("hedgerow-test-").permissions(Permissions::from_mode(0o755));
    builder.tempdir_in(temp_root()).unwrap()
}
