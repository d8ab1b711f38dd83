//! Two boards, each with real stores and a real swarm on the loopback interface.

mod aside;
mod bulk;
mod captures;
mod deltas;
mod folders;
mod given;
mod in_place;
mod legacy;
mod older;
mod outdated;
mod places;
mod recorder;
mod removals;
mod scrub;
mod transfer;
mod undo;
mod unsynced;

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use hedgerow_core::base::id::Epoch;
use hedgerow_core::interface::io::{Begin, Capture};
use hedgerow_core::service::order::Instance;
use hedgerow_core::state::table::CheckpointId;
use hedgerow_core::trust::record::Name;
use hedgerow_replication::capture::OpenFiles;
use hedgerow_testkit::{TempDir, random_bytes, skip};

use crate::error::{CaptureFailure, FreezeError};
use crate::folder;
use crate::queue::{Queue, StoreWorkers};
use crate::scans::{Freezer, Frozen};
use crate::storage::capture::capture_as;
use crate::worker::StoreWorker;
use crate::worker::start::{self, Begun};

/// The first start of a service.
const FRESH: Begin = Begin::Empty { anew: true };
/// The restart of a service that syncs its files itself.
const RESUME: Begin = Begin::GoOn { after_power_cut: None };

/// A data folder that is deleted after the test.
struct Home(PathBuf, #[expect(dead_code, reason = "its end deletes the folder")] TempDir);

impl Home {
    fn new() -> Self {
        Self::of(hedgerow_testkit::temp_dir())
    }

    fn below(disk: &Path) -> Self {
        Self::of(tempfile::tempdir_in(disk).unwrap())
    }

    fn of(folder: TempDir) -> Self {
        Self(folder.path().to_owned(), folder)
    }

    fn service(&self) -> PathBuf {
        self.0.join("services/shop")
    }

    fn state(&self) -> PathBuf {
        self.service().join("state")
    }
}

/// The file `orders` in each folder that is set aside for this reason, oldest first.
fn set_aside(home: &Home, reason: &str) -> Vec<String> {
    let all = crate::aside::entries(&home.0);
    let all = all.iter().filter(|entry| entry.note.why.reason == reason);
    all.map(|entry| fs::read_to_string(entry.path().join("orders")).unwrap()).collect()
}

pub(crate) fn shop() -> Instance {
    Instance { service: Name::capped("shop"), ordinal: 0 }
}

fn id(epoch: u64, seq: u64) -> CheckpointId {
    CheckpointId { epoch: Epoch(epoch), seq }
}

/// A service that does not run.
struct NothingRuns;

impl Freezer for NothingRuns {
    fn open_files(&self) -> OpenFiles {
        OpenFiles::none()
    }

    fn shared_mappings(&self) -> Option<BTreeSet<u64>> {
        Some(BTreeSet::new())
    }

    fn writes_state(&self) -> bool {
        false
    }

    fn freeze(&self) -> Result<Option<Box<dyn Frozen>>, FreezeError> {
        Ok(None)
    }
}

/// Runs a job on the thread of a store.
async fn on<T: Send + 'static>(
    queue: &Queue,
    work: impl FnOnce(&mut StoreWorker) -> T + Send + 'static,
) -> T {
    queue.run(work).await.unwrap()
}

pub(crate) async fn begin(queue: &Queue, service: &Path, epoch: u64, how: Begin) -> Begun {
    let service = service.to_owned();
    fs::create_dir_all(&service).unwrap();
    on(queue, move |worker| start::begin(worker, &service, "state", Epoch(epoch), how))
        .await
        .unwrap()
}

async fn captured(
    queue: &Queue,
    service: &Path,
    id: CheckpointId,
) -> Result<Capture, CaptureFailure> {
    let service = service.to_owned();
    on(queue, move |worker| {
        capture_as(&mut worker.storage, &service, (id, None), false, &NothingRuns)
    })
    .await
}

async fn stored_states(queue: &Queue) -> Vec<CheckpointId> {
    on(queue, |worker| worker.storage.stored_states().unwrap()).await
}

/// A board without a network.
fn stores(home: &Home) -> (StoreWorkers, Queue) {
    let (store_workers, _held) = StoreWorkers::open(&home.0).unwrap();
    let queue = store_workers.of(&shop()).unwrap();
    (store_workers, queue)
}
