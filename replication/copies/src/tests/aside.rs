//! Data that is set aside, on each kind of disk.

use std::os::unix::fs::symlink;

use hedgerow_sys::beneath::Folder;
use rustix::mount::{MountFlags, UnmountFlags, mount, unmount};

use super::folders::{Disk, with_newer_folder};
use super::legacy::with_mounts;
use super::*;
use crate::aside::{Aside, Why, entries};
use crate::disk::LOST_AND_FOUND;
use crate::layout::LogFolder;
use crate::queue::Queue;
use crate::worker::preserve;
use crate::worker::start::Begun;

/// What a board does when the service was removed.
pub(super) async fn removed(queue: &Queue) {
    on(queue, move |worker| {
        worker.retire(Epoch(100)).unwrap();
        worker.retire_store(false).unwrap();
        worker.keep(&[]).unwrap();
    })
    .await;
}

fn prune(home: &Home) {
    for entry in entries(&home.0) {
        entry.remove().unwrap();
        assert!(!entry.path().exists());
    }
    assert!(entries(&home.0).is_empty());
}

#[tokio::test]
async fn the_store_of_a_removed_service_is_kept_only_if_no_folder_has_its_state() {
    for (has_folder, kept) in [(true, ["newer"]), (false, ["old"])] {
        let home = Home::new();
        let (_stores, queue) = with_newer_folder(&home).await;
        if !has_folder {
            fs::remove_dir_all(home.service()).unwrap();
        }
        removed(&queue).await;
        assert_eq!(set_aside(&home, "removed"), kept);
    }
}

#[tokio::test]
async fn the_writes_of_a_trial_are_the_data_of_a_removed_service_only_if_it_has_passed() {
    use crate::trial;
    // A failed trial is followed by another epoch.
    for (accepted, data, dropped) in [(3, "newer", vec![]), (4, "old", vec!["newer"])] {
        let home = Home::new();
        let (_stores, queue) = with_newer_folder(&home).await;
        trial::before_start(&home.service(), Epoch(3), true).unwrap();
        on(&queue, move |worker| trial::accept(&worker.site, Epoch(accepted))).await;
        removed(&queue).await;
        assert_eq!(set_aside(&home, "removed"), [data]);
        assert_eq!(set_aside(&home, "trial"), dropped);
    }
}

#[tokio::test]
async fn a_state_that_could_not_be_unpacked_is_resumed_from_its_store() {
    use crate::removed::{list, upload};
    use crate::uploads::Uploads;
    let home = Home::new();
    let (_stores, queue) = with_newer_folder(&home).await;
    crate::trial::before_start(&home.service(), Epoch(3), true).unwrap();
    // A folder cannot be opened as a segment, so unpacking fails as on a full disk.
    let inbox = on(&queue, |worker| worker.site.log_folder().inbox()).await;
    fs::create_dir_all(inbox.join("3.1")).unwrap();
    removed(&queue).await;
    let found = list(&home.0, &shop().service).pop().unwrap();
    assert_eq!((found.origin.epoch, found.origin.copy), (3, Some(1)));
    let resume = || upload(&home.0, (&shop(), &found.id), None, false);
    assert!(resume().unwrap_err().to_string().contains("write log is not applied"));

    let entry = entries(&home.0).into_iter().find(|it| it.id == found.id).unwrap();
    fs::remove_dir_all(LogFolder::in_store(&entry.path().join("shop.0")).inbox()).unwrap();
    let state = Uploads::at(&home.0).open("shop", resume().unwrap()).unwrap().unwrap().manifest;
    assert_eq!(state.chunks().next().unwrap().0, hedgerow_replication::ChunkId::of(b"old"));
}

#[tokio::test]
async fn a_doubtful_copy_counts_as_preserved_only_when_it_is_set_aside() {
    let home = Home::new();
    let (_stores, queue) = with_newer_folder(&home).await;
    let what = hedgerow_core::interface::lineage::Preserve::DoubtfulCopy(id(3, 1));
    let obstacle = home.0.join(hedgerow_sys::layout::SET_ASIDE);
    fs::write(&obstacle, "").unwrap();
    assert!(on(&queue, move |worker| worker.preserve(what)).await.is_err());
    fs::remove_file(obstacle).unwrap();
    on(&queue, move |worker| worker.preserve(what)).await.unwrap();
    assert_eq!(set_aside(&home, "unproven"), ["old"]);
}

#[tokio::test]
async fn a_restore_keeps_a_write_log_that_cannot_be_applied() {
    let home = Home::new();
    let (_stores, queue) = with_newer_folder(&home).await;
    fs::remove_dir_all(home.service()).unwrap();
    let inbox = on(&queue, |worker| worker.site.log_folder().inbox()).await;
    // A folder cannot be opened as a segment.
    fs::create_dir_all(inbox.join("3.1")).unwrap();
    fs::write(inbox.join("3.2"), "synced").unwrap();
    on(&queue, |worker| worker.before_restore(Epoch(4), id(2, 1), false)).await.unwrap();
    assert_eq!(set_aside(&home, "restored"), ["old"]);
    let kept = entries(&home.0).into_iter().find(|it| it.note.why.reason == "write-log").unwrap();
    assert_eq!(fs::read_to_string(kept.path().join("3.2")).unwrap(), "synced");
}

#[tokio::test]
async fn a_board_that_has_missed_a_removal_keeps_the_files_when_the_new_service_comes() {
    let (home, other) = (Home::new(), Home::new());
    let (_stores, queue) = with_newer_folder(&home).await;
    assert_eq!(begin(&queue, &other.service(), 9, FRESH).await, Begun::Ready);
    fs::write(other.state().join("orders"), "of the new service").unwrap();
    captured(&queue, &other.service(), id(9, 1)).await.unwrap();
    for epoch in [10, 12] {
        let begun = begin(&queue, &home.service(), epoch, Begin::From(id(9, 1))).await;
        assert_eq!(begun, Begun::Ready);
        assert_eq!(set_aside(&home, "replaced"), ["newer"]);
    }
}

#[tokio::test]
async fn the_folder_of_an_abandoned_epoch_is_set_aside_without_a_new_state() {
    let home = Home::new();
    let (_stores, queue) = with_newer_folder(&home).await;
    for (epoch, kept) in [(2, vec![]), (3, vec!["newer"]), (3, vec!["newer"])] {
        on(&queue, move |worker| worker.set_replaced_aside(Some(Epoch(epoch)))).await.unwrap();
        assert_eq!(set_aside(&home, "replaced"), kept);
    }
}

#[tokio::test]
async fn a_returning_active_sets_its_folder_aside_after_a_recovery_but_not_after_a_failover() {
    for (since, kept) in [(Some(Epoch(4)), vec!["newer"]), (None, vec![])] {
        let (home, other) = (Home::new(), Home::new());
        let (_stores, queue) = with_newer_folder(&home).await;
        on(&queue, move |worker| worker.since = since).await;
        assert_eq!(begin(&queue, &other.service(), 4, Begin::From(id(3, 1))).await, Begun::Ready);
        fs::write(other.state().join("orders"), "of the new active").unwrap();
        captured(&queue, &other.service(), id(4, 1)).await.unwrap();
        for _ in 0..2 {
            on(&queue, |worker| worker.set_replaced_aside(None)).await.unwrap();
            assert_eq!(set_aside(&home, "replaced"), kept);
        }
        assert_eq!(begin(&queue, &home.service(), 5, Begin::From(id(4, 1))).await, Begun::Ready);
        assert_eq!(set_aside(&home, "replaced"), kept);
    }
}

#[tokio::test]
async fn data_on_the_disk_of_an_operator_is_set_aside_on_that_disk() {
    let linked = Home::new();
    let Some(disk) = Disk::behind_a_link(&linked) else { return };
    let Some(mounted) = with_mounts() else { return };
    fs::create_dir_all(mounted.state()).unwrap();
    mount("none", mounted.state(), "tmpfs", MountFlags::empty(), None).unwrap();
    fs::create_dir(mounted.state().join(LOST_AND_FOUND)).unwrap();
    for (home, disk) in [(&linked, disk.0.clone()), (&mounted, mounted.state())] {
        let (_stores, queue) = with_newer_folder(home).await;
        on(&queue, |worker| worker.before_restore(Epoch(4), id(3, 1), false)).await.unwrap();
        assert_eq!(begin(&queue, &home.service(), 4, Begin::From(id(3, 1))).await, Begun::Ready);
        removed(&queue).await;
        assert_eq!(begin(&queue, &home.service(), 101, FRESH).await, Begun::Ready);
        assert!(!home.state().join("orders").exists());
        assert_eq!([set_aside(home, "restored"), set_aside(home, "removed")], [["newer"], ["old"]]);
        assert!(entries(&home.0).iter().all(|entry| entry.path().starts_with(&disk)));
        prune(home);
    }
    assert!(linked.state().is_symlink());
    unmount(mounted.state(), UnmountFlags::DETACH).unwrap();
}

#[test]
fn folders_of_earlier_releases_are_listed_once_and_no_link_is() {
    let home = Home::new();
    for name in ["state~former", "state~split-7", "state~mine"] {
        fs::create_dir_all(home.service().join(name)).unwrap();
        fs::write(home.service().join(name).join("orders"), name).unwrap();
    }
    symlink("state~mine", home.service().join("link~former")).unwrap();
    for _ in 0..2 {
        preserve::adopt_earlier(&home.service());
        assert_eq!(set_aside(&home, "removed"), ["state~former"]);
        assert_eq!(set_aside(&home, "split"), ["state~split-7"]);
    }
    prune(&home);
    assert!(home.service().join("state~mine/orders").exists());
}

#[test]
fn a_mounted_disk_gets_no_new_folder_and_its_notes_outlast_an_unmount() {
    let Some(home) = with_mounts() else { return };
    fs::create_dir_all(home.state()).unwrap();
    mount("none", home.state(), "tmpfs", MountFlags::empty(), None).unwrap();
    let (aside, disk) = (Aside::of(&home.service()), Folder::open(home.state()).unwrap());
    fs::write(home.state().join("orders"), "copied").unwrap();
    aside.take_content(&disk, Why::new("removed", "")).unwrap();
    assert_eq!(disk.list().unwrap().count(), 0);
    prune(&home);

    fs::write(home.state().join("orders"), "on the disk").unwrap();
    aside.take((&disk, "orders".as_ref()), || disk.try_clone(), Why::new("removed", "")).unwrap();
    unmount(home.state(), UnmountFlags::DETACH).unwrap();
    assert!(entries(&home.0)[0].remove().is_err());
    assert_eq!(entries(&home.0).len(), 1);
}

#[tokio::test]
async fn data_that_is_linked_as_a_state_again_is_not_pruned() {
    let home = Home::new();
    let (_stores, _queue) = with_newer_folder(&home).await;
    let former = home.service().join("state~former");
    fs::create_dir(&former).unwrap();
    preserve::adopt_earlier(&home.service());
    fs::remove_dir_all(home.state()).unwrap();
    symlink(&former, home.state()).unwrap();
    assert!(entries(&home.0)[0].remove().is_err());
    assert!(former.exists());
}

#[tokio::test]
async fn a_downgrade_finds_the_store_of_a_removed_service() {
    let home = Home::new();
    let (_workers, queue) = stores(&home);
    begin(&queue, &home.service(), 1, FRESH).await;
    fs::write(home.state().join("orders"), "one").unwrap();
    captured(&queue, &home.service(), id(1, 1)).await.unwrap();
    on(&queue, |worker| {
        let why = worker.site.why_states([id(1, 1)].into_iter(), "of a removed service");
        worker.site.take_store(worker.site.folder(), why).unwrap();
    })
    .await;
    fs::remove_dir_all(home.service()).unwrap();

    let store = entries(&home.0)[0].path().join("shop.0");
    assert!(crate::downgrade::stores(&home.0).unwrap().contains(&store));
}
