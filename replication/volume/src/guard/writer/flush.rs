//! Makes the records of a generation durable, also from a thread that does not have the guard.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

/// The file of the open generation.
#[derive(Debug)]
pub(super) struct Records {
    pub(super) path: PathBuf,
    pub(super) file: File,
    /// The end of the last saved bytes.
    saved_to: AtomicU64,
    synced_to: AtomicU64,
    /// Whether a sync has failed. It is locked during a sync, because the kernel reports an error to only one caller.
    has_failed: Mutex<bool>,
}

/// Saved bytes that are not durable yet. See [`Guard::prepare_change`](super::Guard::prepare_change).
#[derive(Debug)]
#[must_use]
pub struct Flush {
    pub(super) records: Arc<Records>,
    pub(super) end: u64,
}

impl Flush {
    /// Waits for the disk. After an error, the guard leaves a gap at the change itself.
    pub fn run(self) {
        let _ = self.records.sync(self.end);
    }

    #[cfg(test)]
    pub(crate) fn is_done(&self) -> bool {
        self.records.synced_to() >= self.end
    }
}

impl Records {
    pub(super) fn new(path: PathBuf, file: File) -> Self {
        let (saved_to, synced_to, has_failed) = Default::default();
        Self { path, file, saved_to, synced_to, has_failed }
    }

    pub(super) fn on_saved(&self, end: u64) {
        self.saved_to.store(end, Ordering::SeqCst);
    }

    pub(super) fn saved_to(&self) -> u64 {
        self.saved_to.load(Ordering::SeqCst)
    }

    pub(super) fn synced_to(&self) -> u64 {
        self.synced_to.load(Ordering::SeqCst)
    }

    /// Makes the records before `end` durable. Callers that wait together share the next sync.
    pub(super) fn sync(&self, end: u64) -> io::Result<()> {
        if end <= self.synced_to() {
            return Ok(());
        }

        let mut has_failed = self.has_failed.lock().unwrap_or_else(PoisonError::into_inner);
        let (synced_to, saved_to) = (self.synced_to(), self.saved_to());
        if end <= synced_to {
            return Ok(());
        }
        if std::mem::replace(&mut *has_failed, true) {
            return Err(ErrorKind::Other.into());
        }

        self.file.sync_data()?;
        // The first copy also needs the name of its generation.
        if let (0, Some(folder)) = (synced_to, self.path.parent()) {
            File::open(folder)?.sync_all()?;
        }
        self.synced_to.store(saved_to, Ordering::SeqCst);
        *has_failed = false;
        Ok(())
    }
}
