//! Makes a running service pause for a capture.

use std::collections::BTreeSet;
use std::fmt::Debug;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc as sync};

use hedgerow_copies::error::FreezeError;
use hedgerow_copies::scans::{Freezer, Frozen};
use hedgerow_core::service::order::Instance;
use hedgerow_replication::capture::{OpenFiles, shared_mappings};
use hedgerow_shim::handle::START_WAIT;
use hedgerow_shim::tree;

use super::workers::{Order, Worker, Workers};

/// A backend's own method to freeze a service. Without one, the shim freezes the service.
pub(super) trait Pause: Debug + Send + Sync {
    /// As [`Freezer::freeze`]. `stays` is true as long as the service must not continue after the capture.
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

impl OneFreezer {
    /// The processes that can write to the state at this moment. `None` if they are unknown.
    fn writers(&self) -> Option<Vec<i32>> {
        let Some(Worker { shared, .. }) = self.workers.launched(&self.instance) else {
            return Some(Vec::new());
        };
        if shared.pause.get().is_some_and(|pause| pause.writes_on_demand()) {
            return Some(Vec::new());
        }
        let alive = tree::below(shared.shim()?).ok()?.into_iter().filter(|it| !it.is_dead());
        Some(alive.map(|process| process.pid.as_raw_nonzero().get()).collect())
    }
}

impl Freezer for OneFreezer {
    fn open_files(&self) -> OpenFiles {
        self.writers().map_or(OpenFiles::Unknown, OpenFiles::of)
    }

    fn shared_mappings(&self) -> Option<BTreeSet<u64>> {
        shared_mappings(self.writers()?)
    }

    fn writes_state(&self) -> bool {
        self.workers.launched(&self.instance).is_some_and(|it| it.shared.pause.get().is_some())
    }

    fn freeze(&self) -> Result<Option<Box<dyn Frozen>>, FreezeError> {
        let Some(worker) = self.workers.launched(&self.instance) else { return Ok(None) };
        if let Some(pause) = worker.shared.pause.get() {
            return pause.clone().freeze(self.stays.clone());
        }
        let (answer, frozen) = sync::sync_channel(1);
        if !worker.send(Order::Freeze(answer)) {
            return Err(FreezeError::Busy);
        }
        match frozen.recv_timeout(START_WAIT) {
            Ok(Ok(stayed_frozen)) => {
                let stays = self.stays.clone();
                Ok(Some(Box::new(FrozenProcess { worker, stayed_frozen, stays })))
            }
            Ok(Err(why)) => Err(why),
            // The instance ended before it could be asked.
            Err(sync::RecvTimeoutError::Disconnected) => Ok(None),
            Err(sync::RecvTimeoutError::Timeout) => {
                // If the freeze completes later, the thread of the instance finds no waiting caller, and resumes the
                // service.
                Err(FreezeError::Timeout)
            }
        }
    }
}

struct FrozenProcess {
    worker: Worker,
    stayed_frozen: Arc<AtomicBool>,
    stays: Arc<AtomicBool>,
}

impl Frozen for FrozenProcess {
    fn stayed_frozen(&self) -> bool {
        self.stayed_frozen.load(Ordering::Acquire)
    }

    fn stays(&self) -> bool {
        self.stays.load(Ordering::Acquire)
    }

    fn thaw(&self) {
        self.worker.send(Order::Thaw);
    }
}
