//! The state folder before a start, and what a crash may leave of it.

use super::*;
use crate::error::CaptureFailure;
use crate::layout::LogFolder;
use crate::queue::{Queue, StoreWorkers};
use crate::superseded::Superseded;
use crate::worker::start::{self, Begun};

/// A store with a state of epoch 3 whose file says `old`, and a folder that has newer content.
pub(super) async fn with_newer_folder(home: &Home) -> (StoreWorkers, Queue) {
    let (store_workers, queue) = stores(home);
    assert_eq!(begin(&queue, &home.service(), 3, FRESH).await, Begun::Ready);
    fs::write(home.state().join("orders"), "old").unwrap();
    captured(&queue, &home.service(), id(3, 1)).await.unwrap();
    fs::write(home.state().join("orders"), "newer").unwrap();
    (store_workers, queue)
}

fn orders(home: &Home) -> String {
    fs::read_to_string(home.state().join("orders")).unwrap()
}

#[tokio::test]
async fn a_service_continues_only_in_the_epoch_in_which_it_began() {
    let home = Home::new();
    let (_stores, queue) = with_newer_folder(&home).await;
    assert_eq!(begin(&queue, &home.service(), 3, RESUME).await, Begun::Ready);
    assert_eq!(begin(&queue, &home.service(), 4, RESUME).await, Begun::Lost);
    fs::remove_dir_all(home.state()).unwrap();
    assert_eq!(begin(&queue, &home.service(), 3, RESUME).await, Begun::Lost);
    assert_eq!(begin(&queue, &home.service(), 3, Begin::From(id(3, 1))).await, Begun::Lost);
}

#[tokio::test]
async fn a_new_epoch_begins_with_the_stored_state_and_the_same_epoch_does_not_go_back_to_it() {
    let home = Home::new();
    let (_stores, queue) = with_newer_folder(&home).await;
    fs::write(home.state().join("stray"), "of the former right").unwrap();
    assert_eq!(begin(&queue, &home.service(), 4, Begin::From(id(3, 1))).await, Begun::Ready);
    assert_eq!(orders(&home), "old");
    assert!(!home.state().join("stray").exists());
    // The service ran, and this board crashed before the node recorded that.
    fs::write(home.state().join("orders"), "newest").unwrap();
    assert_eq!(begin(&queue, &home.service(), 4, Begin::From(id(3, 1))).await, Begun::Ready);
    assert_eq!(orders(&home), "newest");
}

#[tokio::test]
async fn the_first_start_never_wipes_anything() {
    let home = Home::new();
    let (_stores, queue) = stores(&home);
    fs::create_dir_all(home.state()).unwrap();
    fs::write(home.state().join("orders"), "brought along").unwrap();
    assert_eq!(begin(&queue, &home.service(), 1, FRESH).await, Begun::Ready);
    assert_eq!(orders(&home), "brought along");
}

#[tokio::test]
async fn the_next_start_repairs_what_a_crash_left() {
    // Before the exchange, there is a half-written folder beside the old one. After it, the old folder is
    // beside the new one. After both, the mark may be half written or damaged.
    let leftovers: [fn(&Home); 5] = [
        |home| {
            fs::create_dir_all(home.service().join(".restoring-state/half")).unwrap();
        },
        |home| {
            fs::rename(home.state(), home.service().join(".restoring-state")).unwrap();
            fs::create_dir_all(home.state()).unwrap();
            fs::write(home.state().join("orders"), "old").unwrap();
        },
        |home| fs::remove_dir_all(home.state()).unwrap(),
        |home| fs::write(home.service().join(".hedgerow-epoch.tmp"), "epo").unwrap(),
        |home| fs::write(home.service().join(".hedgerow-epoch"), [0xff; 600]).unwrap(),
    ];
    for (number, leave) in leftovers.iter().enumerate() {
        let home = Home::new();
        let (_stores, queue) = with_newer_folder(&home).await;
        leave(&home);
        let begun = begin(&queue, &home.service(), 4, Begin::From(id(3, 1))).await;
        assert_eq!((begun, orders(&home).as_str()), (Begun::Ready, "old"), "leftover {number}");
        assert!(!home.service().join(".restoring-state").exists(), "leftover {number}");
        assert_eq!(begin(&queue, &home.service(), 4, RESUME).await, Begun::Ready);
    }
}

#[tokio::test]
async fn a_missing_state_leaves_the_folder_and_its_mark_unchanged() {
    let home = Home::new();
    let (_stores, queue) = with_newer_folder(&home).await;
    let service = home.service();
    let begun = on(&queue, move |worker| {
        start::begin(worker, &service, "state", Epoch(4), Begin::From(id(3, 9)))
    });
    assert!(begun.await.is_err());
    assert_eq!(orders(&home), "newer");
    assert_eq!(begin(&queue, &home.service(), 3, RESUME).await, Begun::Ready);
}

#[tokio::test]
async fn a_state_folder_that_was_renamed_in_the_service_file_is_set_aside() {
    let home = Home::new();
    let (_stores, queue) = with_newer_folder(&home).await;
    let service = home.service();
    let begun = on(&queue, move |worker| start::begin(worker, &service, "data", Epoch(3), RESUME));
    assert_eq!(begun.await.unwrap(), Begun::Ready);
    assert_eq!(set_aside(&home, "state-folder"), ["newer"]);
}

#[tokio::test]
async fn a_store_is_found_again_and_a_broken_one_is_replaced() {
    let home = Home::new();
    drop(with_newer_folder(&home).await);
    let (store_workers, held) = StoreWorkers::open(&home.0).unwrap();
    assert_eq!(held[&shop()].iter().copied().collect::<Vec<_>>(), [id(3, 1)]);
    drop(store_workers);

    let folder = home.0.join("copies/shop.0");
    fs::remove_dir_all(folder.join("states")).unwrap();
    fs::create_dir_all(folder.join("states/0000000000000001.pack")).unwrap();
    let (store_workers, held) = StoreWorkers::open(&home.0).unwrap();
    assert!(held.is_empty(), "{held:?}");
    let aside = |entry: std::io::Result<fs::DirEntry>| {
        entry.unwrap().file_name().to_string_lossy().contains("~broken")
    };
    assert!(fs::read_dir(home.0.join("copies")).unwrap().any(aside));
    let queue = store_workers.of(&shop()).unwrap();
    captured(&queue, &home.service(), id(3, 2)).await.unwrap();
    assert_eq!(stored_states(&queue).await, [id(3, 2)]);
}

#[tokio::test]
async fn a_forgotten_instance_leaves_nothing_and_can_start_fresh() {
    let home = Home::new();
    let (_stores, queue) = with_newer_folder(&home).await;
    on(&queue, |worker| worker.keep(&[])).await.unwrap();
    assert!(!home.0.join("copies/shop.0").exists());
    captured(&queue, &home.service(), id(3, 2)).await.unwrap();
    for seq in 3..=6 {
        fs::write(home.state().join("orders"), seq.to_string()).unwrap();
        captured(&queue, &home.service(), id(3, seq)).await.unwrap();
    }
    on(&queue, |worker| worker.keep(&[id(3, 3)])).await.unwrap();
    assert_eq!(stored_states(&queue).await, [id(3, 3), id(3, 5), id(3, 6)]);
}

#[tokio::test]
async fn the_folder_of_a_removed_service_is_set_aside_for_a_new_one_of_that_name() {
    let home = Home::new();
    let (_stores, queue) = with_newer_folder(&home).await;
    let same_service = Begin::Empty { anew: false };
    assert_eq!(begin(&queue, &home.service(), 8, same_service).await, Begun::Ready);
    assert_eq!(orders(&home), "newer", "the same service, which never ran: brought along");
    for epoch in [9, 10] {
        assert_eq!(begin(&queue, &home.service(), epoch, FRESH).await, Begun::Ready);
        assert_eq!(fs::read_dir(home.state()).unwrap().count(), 0);
        fs::write(home.state().join("orders"), "of nine").unwrap();
    }
    assert_eq!(set_aside(&home, "removed"), ["newer", "of nine"]);
}

#[tokio::test]
async fn after_a_power_cut_a_service_that_commits_continues_from_the_store() {
    let home = Home::new();
    let (_stores, queue) = with_newer_folder(&home).await;
    let committed = Begin::GoOn { after_power_cut: Some(id(3, 1)) };
    assert_eq!(begin(&queue, &home.service(), 3, committed).await, Begun::Ready);
    assert_eq!(orders(&home), "newer", "power was never lost");
    let power_cut = || {
        let mark = home.service().join(".hedgerow-epoch");
        let text = fs::read_to_string(&mark).unwrap();
        let (before, _boot) = text.rsplit_once(' ').unwrap();
        fs::write(&mark, format!("{before} another-boot\n")).unwrap();
    };
    power_cut();
    assert_eq!(begin(&queue, &home.service(), 3, RESUME).await, Begun::Ready);
    assert_eq!(orders(&home), "newer", "the service syncs its files itself");
    power_cut();
    let captured = captured(&queue, &home.service(), id(3, 2)).await;
    assert!(matches!(captured, Err(CaptureFailure::LostPower)), "{captured:?}");
    assert_eq!(begin(&queue, &home.service(), 3, committed).await, Begun::Ready);
    assert_eq!(orders(&home), "old");
    fs::write(home.state().join("orders"), "newest").unwrap();
    assert_eq!(begin(&queue, &home.service(), 3, committed).await, Begun::Ready);
    assert_eq!(orders(&home), "newest", "the service has gone on since");

    // The journal has missed the start.
    power_cut();
    assert_eq!(begin(&queue, &home.service(), 3, Begin::From(id(3, 1))).await, Begun::Ready);
    assert_eq!(orders(&home), "old");
    let kept = crate::aside::Aside::of(&home.service()).entries().pop().unwrap();
    assert_eq!(fs::read_to_string(kept.path().join("orders")).unwrap(), "newest");
}

#[tokio::test]
async fn a_state_that_was_written_in_isolation_is_kept_when_another_epoch_begins() {
    let home = Home::new();
    let (_stores, queue) = with_newer_folder(&home).await;
    Superseded::Split.note(&home.service(), Epoch(3)).unwrap();
    assert_eq!(begin(&queue, &home.service(), 3, RESUME).await, Begun::Ready);
    assert_eq!(orders(&home), "newer", "the same epoch goes on");
    assert_eq!(begin(&queue, &home.service(), 5, Begin::From(id(3, 1))).await, Begun::Ready);
    assert_eq!(orders(&home), "old");
    fs::write(home.state().join("orders"), "newest").unwrap();
    assert_eq!(begin(&queue, &home.service(), 6, Begin::From(id(3, 1))).await, Begun::Ready);
    assert_eq!(set_aside(&home, "split"), ["newer"]);
    assert_eq!(crate::aside::entries(&home.0).len(), 1, "then came a planned move");
}

/// Another disk with the state folder, which is a link. It is deleted after the test.
pub(super) struct Disk(pub(super) PathBuf);

impl Disk {
    /// None, with a message, if this machine has no other disk that everybody may use.
    pub(super) fn behind_a_link(home: &Home) -> Option<Self> {
        use std::os::unix::fs::{MetadataExt, symlink};
        let name = home.0.file_name().unwrap();
        let disk = Self(Path::new("/dev/shm").join(name));
        let device = |path: &Path| fs::metadata(path).map(|meta| meta.dev()).ok();
        if fs::create_dir(&disk.0).is_err() || device(&disk.0) == device(&home.0) {
            skip("/dev/shm is not a separate file system");
            return None;
        }
        fs::create_dir_all(home.service()).unwrap();
        fs::create_dir(disk.0.join("data")).unwrap();
        symlink(disk.0.join("data"), home.state()).unwrap();
        Some(disk)
    }

    fn mounted(&self, yes: bool) {
        let (here, away) = (self.0.join("data"), self.0.join("away"));
        let (from, to) = if yes { (away, here) } else { (here, away) };
        fs::rename(from, to).unwrap();
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.0);
    }
}

/// The next start finds that the board was switched off meanwhile.
pub(super) fn reboot(home: &Home) {
    for (file, end) in [(".hedgerow-epoch", "\n"), (".hedgerow-disk", "\"}")] {
        let path = home.service().join(file);
        let text = fs::read_to_string(&path).unwrap();
        let boot = hedgerow_sys::clock::boot_id().unwrap();
        assert!(text.ends_with(&format!("{boot}{end}")), "{text}");
        fs::write(&path, text.replace(&boot, "another-boot")).unwrap();
    }
}

#[tokio::test]
async fn data_behind_a_link_stays_there_and_a_missing_disk_is_no_empty_state() {
    let home = Home::new();
    let Some(disk) = Disk::behind_a_link(&home) else { return };
    let (_stores, queue) = with_newer_folder(&home).await;
    assert_eq!(begin(&queue, &home.service(), 4, Begin::From(id(3, 1))).await, Begun::Ready);
    assert_eq!(fs::read_to_string(disk.0.join("data/orders")).unwrap(), "old");
    assert!(home.state().is_symlink());
    captured(&queue, &home.service(), id(4, 1)).await.unwrap();

    reboot(&home);
    disk.mounted(false);
    let missing =
        |begun: &Begun| matches!(begun, Begun::Missing(why) if why.contains("disk is not mounted"));
    // The folder is not there. Then it is the empty one of the mount point.
    let mount_point = home.0.join("mount-point");
    for exists in [false, true] {
        if exists {
            fs::create_dir(&mount_point).unwrap();
            fs::remove_file(home.state()).unwrap();
            std::os::unix::fs::symlink(&mount_point, home.state()).unwrap();
        }
        let begun = begin(&queue, &home.service(), 4, RESUME).await;
        assert!(missing(&begun), "{begun:?}");
        // After a power cut, the state in the store must not fill the SD card either.
        let committed = Begin::GoOn { after_power_cut: Some(id(4, 1)) };
        let begun = begin(&queue, &home.service(), 4, committed).await;
        assert!(missing(&begun), "{begun:?}");
        let service = home.service();
        let from = on(&queue, move |worker| {
            start::begin(worker, &service, "state", Epoch(6), Begin::From(id(4, 1)))
        });
        assert!(from.await.unwrap_err().to_string().contains("disk is not mounted"));
        assert!(folder::can_hold(&home.service(), "state").is_err());
        assert!(fault_of(&home).unwrap().contains("disk is not mounted"));
    }
    assert_eq!(fs::read_dir(&mount_point).unwrap().count(), 0);

    fs::remove_file(home.state()).unwrap();
    std::os::unix::fs::symlink(disk.0.join("data"), home.state()).unwrap();
    disk.mounted(true);
    assert_eq!(begin(&queue, &home.service(), 4, RESUME).await, Begun::Ready);
    assert_eq!(orders(&home), "old");
    folder::can_hold(&home.service(), "state").unwrap();
    assert_eq!(fault_of(&home), None);
}

#[tokio::test]
async fn a_disk_that_is_pulled_out_is_not_captured_as_an_empty_state() {
    let home = Home::new();
    let Some(disk) = Disk::behind_a_link(&home) else { return };
    let (_stores, queue) = with_newer_folder(&home).await;
    // The mount point is left.
    let mount_point = home.0.join("mount-point");
    fs::create_dir(&mount_point).unwrap();
    fs::remove_file(home.state()).unwrap();
    std::os::unix::fs::symlink(&mount_point, home.state()).unwrap();
    let error = captured(&queue, &home.service(), id(3, 2)).await.unwrap_err();
    assert!(error.to_string().contains("disk is not mounted"), "{error}");
    drop(disk);
}

#[tokio::test]
async fn data_that_its_user_moves_to_another_disk_is_known_again() {
    let home = Home::new();
    let (_stores, queue) = with_newer_folder(&home).await;
    reboot(&home);
    let left = home.0.join("left");
    fs::rename(home.state(), &left).unwrap();
    let Some(disk) = Disk::behind_a_link(&home) else { return };
    let copy = |how: &[&str]| {
        let mut copy = std::process::Command::new("cp");
        copy.args(how).arg(left.join(".")).arg(disk.0.join("data"));
        assert!(copy.status().unwrap().success());
    };
    copy(&["-a"]);
    assert_eq!(begin(&queue, &home.service(), 3, RESUME).await, Begun::Ready);
    reboot(&home);
    assert_eq!(begin(&queue, &home.service(), 3, RESUME).await, Begun::Ready);
    reboot(&home);
    // The disk is missing, and the folder that was copied is still there.
    fs::remove_file(home.state()).unwrap();
    fs::rename(&left, home.state()).unwrap();
    let begun = begin(&queue, &home.service(), 3, RESUME).await;
    assert!(matches!(begun, Begun::Missing(_)), "{begun:?}");
    // The operator wants to continue with it.
    fs::remove_file(home.service().join(".hedgerow-disk")).unwrap();
    assert_eq!(begin(&queue, &home.service(), 3, RESUME).await, Begun::Ready);
}

#[tokio::test]
async fn an_emptied_folder_is_no_state_after_a_reboot_but_a_restored_one_is() {
    let home = Home::new();
    let (_stores, queue) = with_newer_folder(&home).await;
    reboot(&home);
    fs::remove_dir_all(home.state()).unwrap();
    fs::create_dir(home.state()).unwrap();
    let begun = begin(&queue, &home.service(), 3, RESUME).await;
    assert!(matches!(&begun, Begun::Missing(why) if why.contains("is empty")), "{begun:?}");
    fs::write(home.state().join("orders"), "from a backup").unwrap();
    assert_eq!(begin(&queue, &home.service(), 3, RESUME).await, Begun::Ready);
}

/// What is wrong with the folder of a service that has no file server.
fn fault_of(home: &Home) -> Option<String> {
    folder::fault(&home.service(), LogFolder::in_store(&home.service()))
}

#[tokio::test]
async fn a_service_that_writes_beside_its_empty_state_folder_is_noticed() {
    let home = Home::new();
    let (_stores, queue) = stores(&home);
    fs::create_dir_all(home.service()).unwrap();
    fs::write(home.service().join("program"), "").unwrap();
    assert_eq!(begin(&queue, &home.service(), 1, FRESH).await, Begun::Ready);
    assert_eq!(fault_of(&home), None);
    std::thread::sleep(std::time::Duration::from_millis(20));
    fs::write(home.service().join("inventory.db"), "row").unwrap();
    let message = fault_of(&home).unwrap();
    assert!(message.contains("is empty") && message.contains("inventory.db"), "{message}");
    assert!(!message.contains("program"), "{message}");
    fs::write(home.state().join("log"), "").unwrap();
    assert_eq!(fault_of(&home), None);
}

#[tokio::test]
async fn a_disk_that_is_mounted_while_the_service_runs_is_not_copied() {
    let home = Home::new();
    let (_stores, queue) = stores(&home);
    begin(&queue, &home.service(), 3, FRESH).await;
    fs::write(home.state().join("orders"), "twelve bytes").unwrap();
    captured(&queue, &home.service(), id(3, 1)).await.unwrap();
    let Some(disk) = Disk::behind_a_link(&Home::new()) else { return };
    fs::rename(home.state(), home.service().join("below")).unwrap();
    std::os::unix::fs::symlink(disk.0.join("data"), home.state()).unwrap();
    let refused = captured(&queue, &home.service(), id(3, 2)).await.unwrap_err();
    assert!(refused.to_string().contains("while it runs"), "{refused}");
    assert_eq!(stored_states(&queue).await, [id(3, 1)]);
}
