//! The few files and folders that have changed since the last sync.
//!
//! `syncfs` waits for the data of all services on the disk, and writes log segments that would never reach it otherwise.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// Open entries by inode, so that renames do not matter. `None`, the default, means that anything may have changed.
#[derive(Clone, Debug, Default)]
pub(super) struct Noted(Arc<Mutex<Option<Entries>>>);

type Entries = BTreeMap<u64, File>;

impl Noted {
    /// Whether further notes make no difference.
    pub(super) fn is_all(&self) -> bool {
        self.lock().is_none()
    }

    pub(super) fn add_all(&self) {
        *self.lock() = None;
    }

    pub(super) fn add(&self, inode: u64, open: impl FnOnce() -> io::Result<File>) {
        let mut noted = self.lock();
        let Some(entries) = noted.as_mut().filter(|it| !it.contains_key(&inode)) else { return };
        match open() {
            Ok(file) if entries.len() < NOTED_MAX => _ = entries.insert(inode, file),
            _ => *noted = None,
        }
    }

    /// An open descriptor would keep the space of a removed file in use.
    pub(super) fn close_removed(&self) {
        if let Some(entries) = &mut *self.lock() {
            entries.retain(|_, file| !file.metadata().is_ok_and(|it| it.nlink() == 0));
        }
    }

    /// `disk` is any open entry of the file system.
    pub(super) fn sync(&self, disk: &File) -> io::Result<()> {
        let mut noted = self.lock();
        match noted.take() {
            Some(entries) => entries.values().try_for_each(File::sync_all)?,
            None => rustix::fs::syncfs(disk)?,
        }
        *noted = Some(Entries::new());
        Ok(())
    }

    #[cfg(test)]
    pub(super) fn inodes(&self) -> Option<Vec<u64>> {
        Some(self.lock().as_ref()?.keys().copied().collect())
    }

    fn lock(&self) -> MutexGuard<'_, Option<Entries>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The most entries that are synced one by one. Each costs a flush of the disk's cache.
pub(crate) const NOTED_MAX: usize = 32;
