//! The names in the folder of a store, `copies/NAME.ORDINAL`. See `docs/design/volumes.md`.

use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use hedgerow_core::base::id::Epoch;
use hedgerow_files::wire::Control;
use hedgerow_shim::file_server::{SEGMENTS, SOCKET};
use hedgerow_sys::beneath::Folder;
use hedgerow_sys::files::{sync_folder, write_durably};

/// The name of the one instance in each store.
pub(crate) const STATES: &str = "states";
/// The name in the folder of the store. The store skips names that begin with a dot.
const LOG: &str = ".log";
/// The name in the folder of the history.
pub(crate) const RECORDING: &str = "recording";
/// The name in the folder of the store. The store skips names that begin with a dot.
pub(crate) const VOLUME: &str = ".in-place";
/// The index and the packs.
pub(crate) const INDEX: &str = "index";
pub(crate) const LIMBO: &str = "limbo";
/// The folder of the volume, while it is private.
pub const FOLDER: &str = "folder";
/// Hard links to the files of a removed service. They become the folder only in a store that is set aside too, because a
/// fold would write through them.
pub(crate) const LINKED: &str = "linked";
/// A file server guards the kept states if this folder exists.
pub(crate) const GUARD: &str = "guard";
/// The store of manifests, once a root was kept.
pub(crate) const STORE: &str = "store";
/// This file names the live folder, relative to the folder of the service.
pub const LIVE: &str = "live";
/// This file names the entry that is set aside and has the same files as the folder.
pub(crate) const SHARED: &str = "shared";
/// This file names the last boot in which the head was compared with the folder. Without it, all files are read.
pub(crate) const CHECKED: &str = "checked";

/// Where an instance has its log on this board.
#[derive(Clone, Debug)]
pub struct LogFolder(PathBuf);

impl LogFolder {
    pub fn in_store(store: &Path) -> Self {
        Self(store.join(LOG))
    }

    pub fn path(&self) -> &Path {
        &self.0
    }

    /// The folder with the log segments that the file server of this board writes.
    pub fn segments(&self) -> PathBuf {
        self.0.join(SEGMENTS)
    }

    /// The folder with the log segments that other boards have sent.
    pub fn inbox(&self) -> PathBuf {
        self.0.join("inbox")
    }

    /// The folder in which the file server saves old content.
    pub fn guard(&self) -> PathBuf {
        self.0.with_file_name(hedgerow_volume::guard::FOLDER)
    }

    /// The folder with the segments that are kept as history. It exists only while the service wants them.
    pub(crate) fn history(&self) -> PathBuf {
        self.0.with_file_name(VOLUME).join(hedgerow_volume::guard::HISTORY)
    }

    /// The folder with the segment that the [recorder](crate::site::recorder) writes.
    pub(crate) fn recording(&self) -> PathBuf {
        self.history().join(RECORDING)
    }

    /// Where the file server listens.
    pub(crate) fn socket(&self) -> PathBuf {
        self.0.join(SOCKET)
    }

    /// Connects to the file server, for a capture. None if there is no server.
    pub(crate) fn control(&self) -> io::Result<Option<Control>> {
        match Control::connect(self.socket()) {
            Err(error) if is_absent(&error) => Ok(None),
            connected => connected.map(Some),
        }
    }
}

/// Whether this error of a connection means that no file server runs.
pub(crate) fn is_absent(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::ConnectionRefused)
}

/// The folder with all files of the volume. `store` is `copies/VOLUME.ORDINAL`.
pub fn home(store: &Path) -> PathBuf {
    store.join(VOLUME)
}

/// The folder that a store of manifests opens.
pub fn store_root(store: &Path) -> PathBuf {
    let hidden = home(store).join(STORE);
    if hidden.exists() && !store.join(STATES).exists() { hidden } else { store.to_owned() }
}

/// Makes the next scan of the volume read all files. This works on a full disk, too.
pub(crate) fn remove_checked(store: &Path) -> io::Result<()> {
    let home = Folder::open(home(store))?;
    home.remove_tree(CHECKED)?;
    home.sync()
}

/// The file with the last epoch in which the service has started without a file server.
const OFF: &str = "off";

impl LogFolder {
    /// Durably records a start without a file server. Only the first call of an epoch writes. Blocks.
    pub fn record_off(&self, epoch: Epoch) -> io::Result<()> {
        if self.last_off() == Some(epoch) {
            return Ok(());
        }
        DirBuilder::new().recursive(true).mode(0o700).create(self.path())?;
        sync_folder(self.path())?;
        write_durably(&self.path().join(OFF), epoch.0.to_string().as_bytes())
    }

    /// The last epoch with such a start. An unreadable record counts for all epochs.
    pub(crate) fn last_off(&self) -> Option<Epoch> {
        match fs::read_to_string(self.path().join(OFF)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            read => Some(Epoch(read.ok().and_then(|text| text.parse().ok()).unwrap_or(u64::MAX))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_start_without_a_file_server_is_recorded_or_fails() {
        let store = tempfile::tempdir().unwrap();
        let folder = LogFolder::in_store(store.path());
        assert_eq!(folder.last_off(), None);
        folder.record_off(Epoch(3)).unwrap();
        // This blocks the temporary file of each further write.
        fs::create_dir(folder.path().join("off.tmp")).unwrap();
        folder.record_off(Epoch(3)).unwrap();
        folder.record_off(Epoch(4)).unwrap_err();
        assert_eq!(folder.last_off(), Some(Epoch(3)));
        fs::write(folder.path().join(OFF), "damaged").unwrap();
        assert_eq!(folder.last_off(), Some(Epoch(u64::MAX)));
    }
}
