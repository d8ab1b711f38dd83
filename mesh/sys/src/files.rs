//! Files that survive a power cut.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

/// The folder of container images in a data folder. The agent writes to it, and the shim makes it visible to the
/// container supervisor.
pub const IMAGES: &str = "images";

/// The folders of a data folder that services see and cannot change: the control socket, and released files.
pub const READ_ONLY: [&str; 2] = ["api", "files"];

/// Names in a data folder with this prefix belong to Hedgerow, also those of later releases. Services do not see them.
pub const RESERVED: &str = ".hedgerow";

/// Writes a whole file. After a crash, either the old file or the new one is there. In a folder that a service can
/// change, use [`Folder::replace`](crate::beneath::Folder::replace).
///
/// # Errors
/// Any step failed; the old file is untouched then.
pub fn write_durably(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let new = path.with_extension("tmp");
    let written = (|| {
        // A crash may have left the temporary file.
        let _ = fs::remove_file(&new);
        let mut file = OpenOptions::new().create_new(true).write(true).mode(0o600).open(&new)?;
        file.write_all(bytes)?;
        file.sync_all()?;
        fs::rename(&new, path)
    })();
    if written.is_err() {
        // On a full disk, the half-written file should not stay. An error changes nothing.
        let _ = fs::remove_file(&new);
    }
    written?;
    sync_folder(path)
}

/// Makes the directory entry of `path` durable.
///
/// # Errors
/// The folder cannot be opened or synced.
pub fn sync_folder(path: &Path) -> io::Result<()> {
    File::open(path.parent().unwrap_or(Path::new(".")))?.sync_all()
}
