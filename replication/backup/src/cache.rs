//! Keeps on this computer what each command would read again from a server: indexes, lists, and the files of backups.
//!
//! No file of a repository changes, so a copy is right while a listing shows that file. The cache mirrors the paths of
//! the repository, with a folder of pieces in place of each file. Each piece is verified like the server's answer, so
//! the cache needs no sync and no lock, and its errors are ignored.

use std::fs::{self, DirBuilder};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use crate::Result;
use crate::store::Entry;

/// The cache does not grow on a disk with less free space.
const FREE_BYTES_MIN: u64 = 512 << 20;

/// The cache of one repository. The default keeps nothing.
#[derive(Clone, Debug, Default)]
pub(crate) struct Cache(Option<PathBuf>);

impl Cache {
    /// The cache for the repository at `address`, in `folder`.
    pub(crate) fn new(folder: &Path, address: &Path) -> Self {
        // Another user could redirect the writes and removals of root with a link.
        let user = rustix::process::geteuid().as_raw();
        let is_own = |path: &Path| path.metadata().is_ok_and(|it| it.uid() == user);
        if !folder.parent().is_some_and(is_own) {
            return Self(None);
        }
        let name = blake3::hash(address.as_os_str().as_encoded_bytes()).to_hex();
        Self(Some(folder.join(&name[..32])))
    }

    /// A piece of a file from the cache, or else from `fetch`. None if `verify` refuses the fetched bytes.
    pub(crate) fn read_through<T>(
        &self,
        (file, piece): (&str, &str),
        fetch: impl FnOnce() -> Result<Vec<u8>>,
        verify: impl Fn(Vec<u8>) -> Option<T>,
    ) -> Result<Option<T>> {
        let Some(folder) = self.folder(file) else { return fetch().map(verify) };
        if let Some(value) = fs::read(folder.join(piece)).ok().and_then(&verify) {
            return Ok(Some(value));
        }
        let bytes = fetch()?;
        let value = verify(bytes.clone());
        if value.is_some() && has_space(&folder) {
            let made = DirBuilder::new().recursive(true).mode(0o700).create(&folder);
            let _ = made.and_then(|()| fs::write(folder.join(piece), bytes));
        }
        Ok(value)
    }

    pub(crate) fn has(&self, (file, piece): (&str, &str)) -> bool {
        self.folder(file).is_some_and(|it| it.join(piece).exists())
    }

    /// Forgets all that the sorted listing of a folder does not have.
    pub(crate) fn retain(&self, folder: &str, listed: &[Entry]) {
        let Some(known) = self.folder(folder).and_then(|it| it.read_dir().ok()) else { return };
        for entry in known.flatten() {
            let name = entry.file_name();
            if listed.binary_search_by(|it| it.name.as_str().cmp(&name.to_string_lossy())).is_err()
            {
                let _ = fs::remove_dir_all(entry.path());
            }
        }
    }

    pub(crate) fn clear(&self) {
        self.retain("", &[]);
    }

    fn folder(&self, path: &str) -> Option<PathBuf> {
        self.0.as_ref().map(|it| it.join(path))
    }
}

/// Names a piece by the size and the time of its file, so that a truncated or replaced file is read again.
pub(crate) fn stamp(bytes: Option<u64>, modified: Option<SystemTime>) -> String {
    let age = modified.and_then(|it| it.duration_since(SystemTime::UNIX_EPOCH).ok());
    format!("{}.{}", bytes.unwrap_or(0), age.unwrap_or_default().as_secs())
}

fn has_space(folder: &Path) -> bool {
    let disk = folder.ancestors().find_map(|it| rustix::fs::statvfs(it).ok());
    disk.is_some_and(|it| it.f_bavail.saturating_mul(it.f_frsize) >= FREE_BYTES_MIN)
}
