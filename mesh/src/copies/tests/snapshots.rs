//! State folders that are subvolumes. This needs root and btrfs-progs; elsewhere the tests say that they were skipped.

use std::ops::Deref;
use std::os::unix::fs::{FileExt, PermissionsExt};

use hedgerow_core::base::bounded::{List, Text};
use hedgerow_core::service::spec::{
    Commit, Engine, Later, Limits, OnIsolation, Replicate, Restart, ServiceSpec,
};
use hedgerow_replication::btrfs::{Image, support};
use rustix::mount::{
    MountFlags, MountPropagationFlags, UnmountFlags, mount, mount_change, unmount as unmount_disk,
};
use rustix::thread::UnshareFlags;

use super::*;

/// A data folder whose image is unmounted after the test.
pub(super) struct Board(Home);

impl Deref for Board {
    type Target = Home;

    fn deref(&self) -> &Home {
        &self.0
    }
}

impl Drop for Board {
    fn drop(&mut self) {
        unmount(self);
    }
}

/// A data folder in which images can be mounted. Only this test and its threads see them, so they are gone when it is
/// killed. None, with a message, if this board mounts nothing.
pub(super) fn with_mounts() -> Option<Board> {
    let home = Home::new();
    if let Err(why) = support(&home.0) {
        skip(&why.to_string());
        return None;
    }
    hedgerow_shim::contain::unshare(UnshareFlags::NEWNS).unwrap();
    mount_change("/", MountPropagationFlags::PRIVATE | MountPropagationFlags::REC).unwrap();
    Some(Board(home))
}

fn spec_with(engine: Engine) -> ServiceSpec {
    ServiceSpec {
        name: Text::capped("kv"),
        command: List::capped([Text::capped("./kv")]),
        state: Some(Text::capped("state")),
        on_isolation: OnIsolation::default(),
        ports: List::new(),
        replicate: Replicate { every_ms: 1000, commit: Commit::Async, commit_timeout_ms: 0 },
        classes: List::new(),
        labels: List::new(),
        restart: Restart { max: 3, within_ms: 60_000 },
        limits: Limits::default(),
        env: List::new(),
        later: Later { engine, ..Later::default() },
    }
}

async fn refresh_snapshot(queue: &Queue, engine: Engine) {
    on(queue, move |worker| {
        (worker.engine, worker.refresh_at) = (engine, None);
        worker.prepare_takeover(&spec_with(engine));
        worker.end_snapshot_job(false);
    })
    .await;
}

/// A standby with the state 3.1, which has a large file that says `old`, and with a snapshot of that.
pub(super) async fn standby(home: &Home) -> (StoreWorkers, Queue) {
    let (store_workers, queue) = stores(home);
    let active = Home::new();
    fs::create_dir_all(active.state()).unwrap();
    assert_eq!(begin(&queue, &active.service(), 3, FRESH).await, Begun::Ready);
    fs::write(active.state().join("orders"), "old").unwrap();
    fs::write(active.state().join("large"), random_bytes(1, 3 << 20)).unwrap();
    captured(&queue, &active.service(), id(3, 1)).await.unwrap();
    refresh_snapshot(&queue, Engine::Snapshots).await;
    (store_workers, queue)
}

fn orders(home: &Home) -> String {
    fs::read_to_string(home.state().join("orders")).unwrap()
}

fn snapshots(home: &Home) -> Vec<String> {
    let all = fs::read_dir(home.service().join(".hedgerow-snapshots")).unwrap();
    let mut all: Vec<String> = all.map(|e| e.unwrap().file_name().into_string().unwrap()).collect();
    all.sort();
    all
}

fn unmount(home: &Home) {
    let [image, folder] =
        [".hedgerow-image", ".hedgerow-snapshots"].map(|name| home.service().join(name));
    let closed = Image::close(&image, &folder);
    assert!(std::thread::panicking() || closed.is_ok(), "{closed:?}");
}

#[tokio::test]
async fn a_standby_starts_from_its_snapshot_and_copies_by_snapshots_from_then_on() {
    let Some(home) = with_mounts() else { return };
    let (workers, queue) = standby(&home).await;
    assert_eq!(snapshots(&home), ["3.1"]);
    assert_eq!(begin(&queue, &home.service(), 4, Begin::From(id(3, 1))).await, Begun::Ready);
    assert!(home.state().is_symlink());
    assert_eq!(orders(&home), "old");

    // The same state is not stored again.
    let service = home.service();
    let skip_if = Some(id(3, 1));
    let same = on(&queue, move |worker| {
        capture_as(worker, &service, (id(4, 1), skip_if), false, &NothingRuns)
    });
    assert!(same.await.unwrap().unchanged);

    let large = fs::OpenOptions::new().write(true).open(home.state().join("large")).unwrap();
    large.write_all_at(b"new", 1 << 20).unwrap();
    fs::write(home.state().join("orders"), "newer").unwrap();
    let captured = captured(&queue, &home.service(), id(4, 2)).await.unwrap();
    assert_eq!((captured.unchanged, captured.bytes), (false, (3 << 20) + 5));
    assert_eq!(snapshots(&home), ["4.2", "live"]);

    // The board loses power. Its image is mounted again.
    drop((large, queue, workers));
    unmount(&home);
    folders::reboot(&home);
    let (_stores, queue) = stores(&home);
    let committed = Begin::GoOn { after_power_cut: Some(id(4, 2)) };
    assert_eq!(begin(&queue, &home.service(), 4, committed).await, Begun::Ready);
    assert_eq!(orders(&home), "newer");
    assert_eq!(fs::read(home.state().join("large")).unwrap()[1 << 20..][..3], *b"new");
}

#[tokio::test]
async fn what_a_subvolume_holds_is_set_aside_like_a_folder() {
    let Some(home) = with_mounts() else { return };
    let (_stores, queue) = standby(&home).await;
    assert_eq!(begin(&queue, &home.service(), 4, Begin::From(id(3, 1))).await, Begun::Ready);
    fs::write(home.state().join("orders"), "alone").unwrap();
    folder::preserve::Superseded::Split.note(&home.service(), Epoch(4)).unwrap();
    assert_eq!(begin(&queue, &home.service(), 6, Begin::From(id(3, 1))).await, Begun::Ready);
    assert_eq!(orders(&home), "old");
    assert_eq!(set_aside(&home, "split"), ["alone"]);
    assert_eq!(begin(&queue, &home.service(), 9, FRESH).await, Begun::Ready);
    assert_eq!(fs::read_dir(home.state()).unwrap().count(), 0);
    assert_eq!(set_aside(&home, "removed"), ["old"]);
}

#[tokio::test]
async fn a_standby_that_is_not_needed_leaves_no_mount() {
    let Some(home) = with_mounts() else { return };
    let (_stores, queue) = standby(&home).await;
    on(&queue, |worker| worker.keep(&[])).await.unwrap();
    assert_eq!(fs::read_dir(home.service()).unwrap().count(), 0);
}

#[tokio::test]
async fn the_next_state_gets_an_ordinary_folder_if_the_service_file_asks_for_that() {
    let Some(home) = with_mounts() else { return };
    let (_stores, queue) = standby(&home).await;
    assert_eq!(begin(&queue, &home.service(), 4, Begin::From(id(3, 1))).await, Begun::Ready);
    refresh_snapshot(&queue, Engine::Folder).await;
    assert_eq!(begin(&queue, &home.service(), 5, Begin::From(id(3, 1))).await, Begun::Ready);
    assert!(!home.state().is_symlink());
    assert_eq!(orders(&home), "old");
    assert!(!home.service().join(".hedgerow-image").exists());
}

#[tokio::test]
async fn a_state_that_is_missing_costs_nothing_that_the_service_has_written() {
    let Some(home) = with_mounts() else { return };
    let (_stores, queue) = standby(&home).await;
    assert_eq!(begin(&queue, &home.service(), 4, Begin::From(id(3, 1))).await, Begun::Ready);
    fs::write(home.state().join("orders"), "newest").unwrap();
    let service = home.service();
    let begun = on(&queue, move |worker| {
        folder::begin(worker, &service, "state", Epoch(5), Begin::From(id(3, 9)))
    });
    assert!(begun.await.is_err());
    assert_eq!(orders(&home), "newest");
}

#[tokio::test]
async fn a_broken_image_stops_no_takeover() {
    let Some(home) = with_mounts() else { return };
    let (workers, queue) = standby(&home).await;
    assert_eq!(begin(&queue, &home.service(), 4, Begin::From(id(3, 1))).await, Begun::Ready);
    drop((queue, workers));
    unmount(&home);
    fs::write(home.service().join(".hedgerow-image"), random_bytes(2, 1 << 20)).unwrap();
    let (_stores, queue) = stores(&home);
    let begun = begin(&queue, &home.service(), 4, RESUME).await;
    assert!(matches!(&begun, Begun::Missing(why) if why.contains("mount")), "{begun:?}");
    assert_eq!(begin(&queue, &home.service(), 5, Begin::From(id(3, 1))).await, Begun::Ready);
    assert_eq!(orders(&home), "old");
}

#[tokio::test]
async fn a_disk_of_the_user_gets_no_snapshots() {
    let Some(home) = with_mounts() else { return };
    let elsewhere = home.0.0.join("elsewhere");
    fs::create_dir_all(&elsewhere).unwrap();
    fs::create_dir_all(home.service()).unwrap();
    std::os::unix::fs::symlink(&elsewhere, home.state()).unwrap();
    let (_stores, queue) = standby(&home).await;
    assert!(!home.service().join(".hedgerow-snapshots").exists());
    assert_eq!(begin(&queue, &home.service(), 4, Begin::From(id(3, 1))).await, Begun::Ready);
    assert_eq!(fs::read_to_string(elsewhere.join("orders")).unwrap(), "old");
}

#[tokio::test]
async fn a_disk_that_is_mounted_in_the_former_folder_is_not_emptied() {
    let Some(home) = with_mounts() else { return };
    let disk = home.state().join("disk");
    fs::create_dir_all(&disk).unwrap();
    mount("none", &disk, "tmpfs", MountFlags::empty(), None).unwrap();
    fs::write(disk.join("photo"), "mine").unwrap();
    let (_stores, queue) = standby(&home).await;
    let service = home.service();
    let begun = on(&queue, move |worker| {
        folder::begin(worker, &service, "state", Epoch(4), Begin::From(id(3, 1)))
    });
    assert!(begun.await.unwrap_err().to_string().contains("a disk is mounted there"));
    assert_eq!(fs::read_to_string(disk.join("photo")).unwrap(), "mine");
    unmount_disk(&disk, UnmountFlags::empty()).unwrap();
}

#[tokio::test]
async fn a_service_file_can_ask_for_snapshots_from_the_beginning() {
    let Some(home) = with_mounts() else { return };
    let (_stores, queue) = stores(&home);
    fs::create_dir_all(home.service()).unwrap();
    // The disk of the user is not mounted yet.
    std::os::unix::fs::symlink(home.0.0.join("usb"), home.state()).unwrap();
    on(&queue, |worker| worker.engine = Engine::Snapshots).await;
    assert_eq!(begin(&queue, &home.service(), 1, FRESH).await, Begun::Ready);
    assert!(home.0.0.join("usb").is_dir());
    fs::remove_file(home.state()).unwrap();
    fs::remove_file(home.service().join(".hedgerow-epoch")).unwrap();
    assert_eq!(begin(&queue, &home.service(), 2, FRESH).await, Begun::Ready);
    fs::write(home.state().join("orders"), "old").unwrap();
    captured(&queue, &home.service(), id(2, 1)).await.unwrap();
    assert_eq!(snapshots(&home), ["2.1", "live"]);
}

#[tokio::test]
async fn after_a_restart_only_what_has_changed_is_written_to_the_snapshot() {
    let Some(home) = with_mounts() else { return };
    let (workers, queue) = standby(&home).await;
    drop((workers, queue));
    let (_stores, queue) = stores(&home);
    let active = Home::new();
    fs::create_dir_all(active.state()).unwrap();
    assert_eq!(begin(&queue, &active.service(), 3, FRESH).await, Begun::Ready);
    for seq in 2..6 {
        fs::write(active.state().join("orders"), seq.to_string()).unwrap();
        captured(&queue, &active.service(), id(3, seq)).await.unwrap();
        on(&queue, move |worker| worker.keep(&[id(3, seq)])).await.unwrap();
    }
    assert_eq!(stored_states(&queue).await, [id(3, 1), id(3, 4), id(3, 5)]);
    refresh_snapshot(&queue, Engine::Auto).await;
    assert_eq!(snapshots(&home), ["3.5"]);
}

#[tokio::test]
async fn on_btrfs_no_image_is_needed() {
    let Some(home) = with_mounts() else { return };
    let (file, disk) = (home.0.0.join("image"), home.0.0.join("disk"));
    Image::open(&file, &disk, 0).unwrap();
    {
        let native = Home::below(&disk);
        let (_stores, queue) = standby(&native).await;
        assert_eq!(begin(&queue, &native.service(), 4, Begin::From(id(3, 1))).await, Begun::Ready);
        assert_eq!(orders(&native), "old");
        captured(&queue, &native.service(), id(4, 1)).await.unwrap();
        assert_eq!(snapshots(&native), ["4.1", "live"]);
        assert!(!native.service().join(".hedgerow-image").exists());
        // A service may run as another user.
        let folder = fs::metadata(native.service().join(".hedgerow-snapshots")).unwrap();
        assert_eq!(folder.permissions().mode() & 0o777, 0o755);
    }
    Image::remove(&file, &disk).unwrap();
}
