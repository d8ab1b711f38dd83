//! Pauses containers for a capture that includes their memory.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use hedgerow_containers::memory::freeze::{self, Frozen};
use hedgerow_copies::error::FreezeError;
use hedgerow_copies::scans::{self, Frozen as _};

use super::super::freezer::Pause;
use super::super::worker::Thread;
use super::super::workers::locked;

#[derive(Debug)]
pub(super) struct WithMemory {
    /// The folder of the service.
    folder: PathBuf,
    /// Set as long as the containers are paused. After the last capture of a planned move, that is until they are killed.
    paused: Mutex<Option<Frozen>>,
    /// Tells the health checks to wait.
    is_frozen: Arc<AtomicBool>,
}

impl WithMemory {
    /// Makes each capture of the thread's service include its memory.
    pub(super) fn set(thread: &Thread, folder: &Path) {
        let (folder, is_frozen) = (folder.to_owned(), thread.shared.is_frozen.clone());
        let new = Self { folder, paused: Mutex::default(), is_frozen };
        let _first = thread.shared.pause.set(Arc::new(new));
    }
}

impl Pause for WithMemory {
    fn freeze(
        self: Arc<Self>,
        stays: Arc<AtomicBool>,
    ) -> Result<Option<Box<dyn scans::Frozen>>, FreezeError> {
        if !locked(&self.paused).as_ref().is_some_and(Frozen::lasts) {
            self.is_frozen.store(true, Ordering::Release);
            let paused = Frozen::new(&self.folder).inspect_err(|_| self.release());
            *locked(&self.paused) = Some(paused.map_err(|error| match error {
                freeze::FreezeError::BeingStarted => FreezeError::BeingStarted,
                error => FreezeError::Containers(error.into()),
            })?);
        }
        Ok(Some(Box::new(Held { pause: self, stays })))
    }

    fn release(&self) {
        locked(&self.paused).take();
        self.is_frozen.store(false, Ordering::Release);
    }
}

struct Held {
    pause: Arc<WithMemory>,
    stays: Arc<AtomicBool>,
}

impl scans::Frozen for Held {
    fn stayed_frozen(&self) -> bool {
        locked(&self.pause.paused).as_ref().is_some_and(Frozen::lasts)
    }

    fn stays(&self) -> bool {
        self.stays.load(Ordering::Acquire)
    }

    fn thaw(&self) {
        self.pause.release();
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        if !self.stays() {
            self.thaw();
        }
    }
}
