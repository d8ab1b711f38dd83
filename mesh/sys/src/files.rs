//! Files that survive a power cut.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

/// The folder of container images in a data folder. The agent fills it, and the shim shows it to the supervisor.
pub const IMAGES: &str = "images";

/// Writes a whole file. After a crash, either the old file or the new one is there.
///
/// # Errors
/// Any step failed; the old file is untouched then.
pub fn write_durably(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let new = path.with_extension("tmp");
    let written = (|| {
        // A crash may have left it. A service may write into its folder, and put a link here.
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

/// Makes the name of `path` durable.
///
/// # Errors
/// The folder cannot be opened or synced.
pub fn sync_folder(path: &Path) -> io::Result<()> {
    File::open(path.parent().unwrap_or(Path::new(".")))?.sync_all()
}
