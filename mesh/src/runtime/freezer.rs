//! Makes a running service stand still for a capture.

use std::fmt::Debug;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc as sync};

use hedgerow_core::service::order::Instance;
use hedgerow_replication::capture::OpenFiles;
use hedgerow_shim::handle::START_WAIT;
use hedgerow_shim::tree;

use super::workers::{Order, Worker, Workers};
use crate::copies::capture::{FreezeError, Freezer, Frozen};

/// A runtime's own way to hold a service still. Without one, the shim freezes the service.
pub(super) trait Pause: Debug + Send + Sync {
    /// As [`Freezer::freeze`]. `stays` is true as long as the service must not go on after the capture.
    fn freeze(
        self: Arc<Self>,
        stays: Arc<AtomicBool>,
    ) -> Result<Option<Box<dyn Frozen>>, FreezeError>;

    /// The service need not stay frozen.
    fn release(&self) {}

    /// Whether the service writes only when it is frozen.
    fn writes_on_demand(&self) -> bool {
        false
    }
}

pub(super) struct OneFreezer {
    pub(super) workers: Workers,
    pub(super) instance: Instance,
    pub(super) stays: Arc<AtomicBool>,
}

impl Freezer for OneFreezer {
    fn open_files(&self) -> OpenFiles {
        let Some(Worker { shared, .. }) = self.workers.launched(&self.instance) else {
            return OpenFiles::none();
        };
        if shared.pause.get().is_some_and(|pause| pause.writes_on_demand()) {
            return OpenFiles::none();
        }
        let processes = shared.shim().and_then(|shim| tree::below(shim).ok());
        processes.map_or(OpenFiles::Unknown, |processes| {
            let alive = processes.iter().filter(|process| !process.is_dead());
            OpenFiles::of(alive.map(|process| process.pid.as_raw_nonzero().get()))
        })
    }

    fn freeze(&self) -> Result<Option<Box<dyn Frozen>>, FreezeError> {
        let Some(worker) = self.workers.launched(&self.instance) else { return Ok(None) };
        if let Some(pause) = worker.shared.pause.get() {
            return pause.clone().freeze(self.stays.clone());
        }
        let (answer, stands) = sync::sync_channel(1);
        if !worker.tell(Order::Freeze(answer)) {
            return Err(FreezeError::Busy);
        }
        match stands.recv_timeout(START_WAIT) {
            Ok(Ok(still)) => {
                let stays = self.stays.clone();
                Ok(Some(Box::new(StandsStill { worker, still, stays })))
            }
            Ok(Err(why)) => Err(why),
            // The instance ended before it could be asked.
            Err(sync::RecvTimeoutError::Disconnected) => Ok(None),
            Err(sync::RecvTimeoutError::Timeout) => {
                // If it is frozen after all, its thread finds no waiting caller, and lets it go on.
                Err(FreezeError::Timeout)
            }
        }
    }
}

struct StandsStill {
    worker: Worker,
    still: Arc<AtomicBool>,
    stays: Arc<AtomicBool>,
}

impl Frozen for StandsStill {
    fn still(&self) -> bool {
        self.still.load(Ordering::Acquire)
    }

    fn stays(&self) -> bool {
        self.stays.load(Ordering::Acquire)
    }

    fn thaw(&self) {
        self.worker.tell(Order::Thaw);
    }
}
