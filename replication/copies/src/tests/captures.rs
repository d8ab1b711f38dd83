//! Captures: when a service is paused, and when it continues.

use std::sync::{Arc, Mutex};

use hedgerow_replication::manifest::ManifestError;
use hedgerow_replication::store::StoreError;
use hedgerow_replication::{Store, StoreConfig};

use super::*;
use crate::error::CaptureFailure;
use crate::kept::emptied;
use crate::layout::STATES;
use crate::scans::{Freezer, Frozen};
use crate::storage::capture::capture_as;

/// A service that records what is done to it.
#[derive(Clone)]
struct Service {
    calls: Arc<Mutex<Vec<&'static str>>>,
    packs: PathBuf,
    stayed_frozen: bool,
    stays: bool,
    writes_state: bool,
}

impl Service {
    fn new(home: &Home) -> Self {
        let packs = home.0.join("copies/shop.0/states");
        Self { calls: Arc::default(), packs, stayed_frozen: true, stays: true, writes_state: false }
    }

    fn calls(&self) -> Vec<&'static str> {
        self.calls.lock().unwrap().clone()
    }

    /// Whether a state is in the store under its final name.
    fn is_durable(&self) -> bool {
        let Ok(mut files) = fs::read_dir(&self.packs) else { return false };
        files.any(|file| file.unwrap().file_name().to_string_lossy().ends_with(".pack"))
    }
}

impl Freezer for Service {
    fn open_files(&self) -> OpenFiles {
        OpenFiles::none()
    }

    fn shared_mappings(&self) -> Option<BTreeSet<u64>> {
        Some(BTreeSet::new())
    }

    fn writes_state(&self) -> bool {
        self.writes_state
    }

    fn freeze(&self) -> Result<Option<Box<dyn Frozen>>, FreezeError> {
        self.calls.lock().unwrap().push("freeze");
        Ok(Some(Box::new(self.clone())))
    }
}

impl Frozen for Service {
    fn stayed_frozen(&self) -> bool {
        self.stayed_frozen
    }

    fn stays(&self) -> bool {
        self.stays
    }

    fn thaw(&self) {
        let what = if self.is_durable() { "thaw after the disk" } else { "thaw" };
        self.calls.lock().unwrap().push(what);
    }
}

async fn capture(
    home: &Home,
    service: &Service,
    last: bool,
) -> (Result<Capture, CaptureFailure>, Vec<CheckpointId>) {
    let (_stores, queue) = stores(home);
    begin(&queue, &home.service(), 3, FRESH).await;
    fs::write(home.state().join("orders"), "twelve bytes").unwrap();
    let (folder, freezer) = (home.service(), service.clone());
    let result = on(&queue, move |worker| {
        capture_as(&mut worker.storage, &folder, (id(3, 1), None), last, &freezer)
    })
    .await;
    (result, stored_states(&queue).await)
}

#[tokio::test]
async fn a_service_continues_before_the_disk_is_waited_for() {
    let home = Home::new();
    let service = Service::new(&home);
    let (result, states) = capture(&home, &service, false).await;
    assert_eq!((result.unwrap().bytes, states), (12, vec![id(3, 1)]));
    assert_eq!(service.calls(), ["freeze", "thaw"]);
}

#[tokio::test]
async fn after_its_last_capture_a_service_stays_frozen_unless_it_was_thawed_meanwhile() {
    let home = Home::new();
    let service = Service::new(&home);
    capture(&home, &service, true).await.0.unwrap();
    assert_eq!(service.calls(), ["freeze"]);
    let home = Home::new();
    let service = Service { stays: false, ..Service::new(&home) };
    capture(&home, &service, true).await.0.unwrap();
    assert_eq!(service.calls(), ["freeze", "thaw after the disk"]);
}

#[tokio::test]
async fn a_service_that_was_not_frozen_all_the_time_is_not_captured() {
    for last in [false, true] {
        let home = Home::new();
        let service = Service { stayed_frozen: false, ..Service::new(&home) };
        let (result, states) = capture(&home, &service, last).await;
        assert!(matches!(result, Err(CaptureFailure::Changed(_))), "{result:?}");
        assert!(states.is_empty());
        assert!(service.calls().contains(&"thaw"));
    }
}

#[tokio::test]
async fn a_service_continues_after_a_capture_that_failed() {
    let home = Home::new();
    let (_stores, queue) = stores(&home);
    begin(&queue, &home.service(), 3, FRESH).await;
    fs::remove_dir_all(home.state()).unwrap();
    for last in [false, true] {
        let service = Service::new(&home);
        let (folder, freezer) = (home.service(), service.clone());
        let captured = on(&queue, move |worker| {
            capture_as(&mut worker.storage, &folder, (id(3, 1), None), last, &freezer)
        })
        .await;
        assert!(matches!(captured, Err(CaptureFailure::Capture(_))), "{captured:?}");
        assert_ne!(service.calls().last(), Some(&"freeze"));
    }
}

#[tokio::test]
async fn a_folder_of_another_epoch_is_not_captured_under_this_one() {
    let home = Home::new();
    let (_stores, queue) = stores(&home);
    begin(&queue, &home.service(), 3, FRESH).await;
    let captured = captured(&queue, &home.service(), id(4, 1)).await;
    assert!(matches!(captured, Err(CaptureFailure::OtherEpoch(Some(Epoch(3))))), "{captured:?}");
}

#[tokio::test]
async fn a_state_without_changes_is_not_stored_again() {
    let home = Home::new();
    let (_stores, queue) = stores(&home);
    begin(&queue, &home.service(), 3, FRESH).await;
    fs::write(home.state().join("orders"), "twelve bytes").unwrap();
    let capture = |seq: u64| {
        let (folder, skip_if) = (home.service(), Some(id(3, seq - 1)));
        on(&queue, move |worker| {
            capture_as(&mut worker.storage, &folder, (id(3, seq), skip_if), false, &NothingRuns)
        })
    };
    assert!(!capture(1).await.unwrap().unchanged);
    assert!(capture(2).await.is_ok_and(|capture| capture.unchanged && capture.bytes == 12));
    assert_eq!(stored_states(&queue).await, [id(3, 1)]);
    // The node no longer has the state that equals this capture.
    assert!(!capture(3).await.unwrap().unchanged);
    fs::write(home.state().join("orders"), "other  bytes").unwrap();
    assert!(!capture(4).await.unwrap().unchanged);
    assert_eq!(stored_states(&queue).await, [id(3, 1), id(3, 3), id(3, 4)]);
}

#[tokio::test]
async fn an_idle_service_is_not_frozen_unless_the_freeze_writes_its_state() {
    // The times of files prove nothing on tmpfs.
    const TMPFS: u64 = 0x0102_1994;
    let home = Home::new();
    let (_stores, queue) = stores(&home);
    begin(&queue, &home.service(), 3, FRESH).await;
    if rustix::fs::statfs(home.state()).unwrap().f_type as u64 == TMPFS {
        return skip("temporary files are on tmpfs");
    }
    let capture = async |seq: u64, last: bool, writes_state: bool| {
        let service = Service { writes_state, ..Service::new(&home) };
        let (folder, freezer, ids) =
            (home.service(), service.clone(), (id(3, seq), Some(id(3, 1))));
        let captured =
            on(&queue, move |worker| capture_as(&mut worker.storage, &folder, ids, last, &freezer));
        (captured.await.unwrap().unchanged, service.calls().contains(&"freeze"))
    };
    assert_eq!(capture(1, false, false).await, (false, true));
    for (last, writes_state) in [(true, false), (false, true)] {
        assert_eq!(capture(2, false, false).await, (true, true));
        assert_eq!(capture(3, false, false).await, (true, false));
        assert_eq!(capture(4, last, writes_state).await, (true, true));
    }
    capture(5, false, false).await;
    fs::write(home.state().join("orders"), "twelve bytes").unwrap();
    assert_eq!(capture(6, false, false).await, (false, true));
}

#[tokio::test]
async fn the_last_full_state_is_kept_until_an_operator_lets_it_go() {
    let home = Home::new();
    let (_stores, queue) = stores(&home);
    begin(&queue, &home.service(), 3, FRESH).await;
    let photo = |number: u32| home.state().join(format!("{number}.jpg"));
    let write = |count| (0..count).for_each(|number| fs::write(photo(number), "photo").unwrap());
    write(50);
    captured(&queue, &home.service(), id(3, 1)).await.unwrap();
    let store = home.0.join("copies/shop.0");
    let describe = || emptied::describe(&store, "shop", true);
    assert_eq!(describe(), None);
    // Most files are gone. Later writes of the service do not replace the protected state.
    for (seq, files) in [(2, 0), (3, 30), (4, 1), (5, 2), (6, 3)] {
        fs::remove_dir_all(home.state()).unwrap();
        fs::create_dir(home.state()).unwrap();
        write(files);
        captured(&queue, &home.service(), id(3, seq)).await.unwrap();
        on(&queue, move |worker| worker.keep(&[id(3, seq)])).await.unwrap();
    }
    assert_eq!(stored_states(&queue).await, [id(3, 1), id(3, 5), id(3, 6)]);
    let why = describe().unwrap();
    assert!(
        why.starts_with("most of its files or bytes are gone: it had 50 files")
            && why.contains("hedgerow restore shop --at 3.1"),
        "{why}"
    );
    fs::remove_file(store.join("full-state")).unwrap();
    on(&queue, |worker| worker.keep(&[id(3, 6)])).await.unwrap();
    assert_eq!(stored_states(&queue).await, [id(3, 5), id(3, 6)]);

    // After a restart of the agent, the store tells how much there was. The message ends when the files are back.
    write(50);
    captured(&queue, &home.service(), id(3, 7)).await.unwrap();
    on(&queue, |worker| worker.storage.catalog.size = None).await;
    fs::remove_dir_all(home.state()).unwrap();
    fs::create_dir(home.state()).unwrap();
    captured(&queue, &home.service(), id(3, 8)).await.unwrap();
    assert!(describe().is_some());
    write(50);
    captured(&queue, &home.service(), id(3, 9)).await.unwrap();
    assert_eq!(describe(), None);
}

#[test]
fn lasting_failures_have_the_texts_that_the_node_knows() {
    let too_large = || ManifestError::Header { why: "too many entries" };
    for (failure, start) in [
        (CaptureFailure::Manifest(too_large()), "the folder does not fit"),
        (CaptureFailure::Capture(too_large().into()), "the folder does not fit"),
        (CaptureFailure::Store(StoreError::DiskFull { path: String::new() }), "disk full"),
        (CaptureFailure::Store(StoreError::Stopped), "the store stopped writing"),
    ] {
        assert!(failure.to_string().starts_with(start), "{failure}");
    }
}

#[test]
fn a_store_writes_again_after_a_failed_sync() {
    let home = hedgerow_testkit::temp_dir();
    let (workers, _) = StoreWorkers::open(home.path()).unwrap();
    let queue = workers.of(&shop()).unwrap();
    let disk = hedgerow_replication::vfs::MemVfs::new(1);
    let mut store = Store::open(std::sync::Arc::new(disk.clone()), StoreConfig::default()).unwrap();
    disk.fail_sync_at_step(0);
    assert!(store.begin(STATES).is_err());
    assert!(store.is_stopped());
    queue.wait(|worker| worker.storage.manifests.store = Some(store)).unwrap();
    assert!(
        queue
            .wait(|worker| worker.storage.manifests.store().unwrap().begin(STATES).is_ok())
            .unwrap()
    );
}
