//! Subvolumes of earlier releases. This needs root and btrfs-progs; elsewhere the tests say that they were skipped.

use std::ops::Deref;
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown, symlink};

use hedgerow_replication::btrfs::{Image, Support, subvolume, support};
use rustix::fs::{XattrFlags, getxattr, setxattr};
use rustix::mount::{
    MountFlags, MountPropagationFlags, UnmountFlags, mount, mount_change, unmount as unmount_disk,
};
use rustix::thread::UnshareFlags;

use super::*;
use crate::folder::identity::forget_disk;
use crate::queue::{Queue, StoreWorkers};
use crate::superseded::Superseded;
use crate::worker::start::{self, Begun};

const IMAGE: &str = ".hedgerow-image";
const FOLDER: &str = ".hedgerow-snapshots";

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

/// Leaves what an active of 0.3.1 has: the state 3.1, which says `old`, its snapshot, and a subvolume that says `newer`.
async fn released_active(home: &Home) {
    let folder = home.service().join(FOLDER);
    fs::create_dir_all(&folder).unwrap();
    if support(&folder).unwrap() == Support::Image {
        Image::open(&home.service().join(IMAGE), &folder, 0).unwrap();
    }
    subvolume::create(&folder.join("live")).unwrap();
    symlink(Path::new(FOLDER).join("live"), home.state()).unwrap();
    let (_stores, queue) = stores(home);
    assert_eq!(begin(&queue, &home.service(), 3, FRESH).await, Begun::Ready);
    fs::write(home.state().join("orders"), "old").unwrap();
    captured(&queue, &home.service(), id(3, 1)).await.unwrap();
    subvolume::snapshot(&folder.join("live"), &folder.join("3.1")).unwrap();
    fs::write(home.state().join("orders"), "newer").unwrap();
}

/// Starts the agent, and prepares the folder as a start of the service does.
async fn started(home: &Home, epoch: u64, how: Begin) -> (StoreWorkers, Queue) {
    let (workers, queue) = stores(home);
    assert_eq!(begin(&queue, &home.service(), epoch, how).await, Begun::Ready);
    on(&queue, |worker| worker.leave_image("state")).await.unwrap();
    (workers, queue)
}

fn orders(home: &Home) -> String {
    fs::read_to_string(home.state().join("orders")).unwrap()
}

fn names(folder: &Path) -> Vec<String> {
    let all = fs::read_dir(folder).unwrap();
    let mut all: Vec<String> = all.map(|e| e.unwrap().file_name().into_string().unwrap()).collect();
    all.sort();
    all
}

#[track_caller]
fn assert_plain(home: &Home, text: &str) {
    assert_eq!(names(&home.service()), [".hedgerow-disk", ".hedgerow-epoch", "state"]);
    assert!(!home.state().is_symlink());
    assert_eq!(orders(home), text);
}

fn unmount(home: &Home) {
    let closed = Image::close(&home.service().join(IMAGE), &home.service().join(FOLDER));
    assert!(std::thread::panicking() || closed.is_ok(), "{closed:?}");
}

/// Waits until the threads of the last agent have ended, and then reboots.
fn reboot(home: &Home) {
    let lock = fs::File::open(home.0.join("copies/.lock")).unwrap();
    lock.lock().unwrap();
    unmount(home);
    let boot = hedgerow_sys::clock::boot_id().unwrap();
    for note in [".hedgerow-epoch", ".hedgerow-disk"].map(|name| home.service().join(name)) {
        if let Ok(text) = fs::read_to_string(&note) {
            fs::write(note, text.replace(&boot, "another-boot")).unwrap();
        }
    }
}

#[tokio::test]
async fn a_running_service_is_captured_in_its_subvolume_and_snapshots_are_removed() {
    let Some(home) = with_mounts() else { return };
    released_active(&home).await;
    let (_stores, queue) = stores(&home);
    assert_eq!(captured(&queue, &home.service(), id(3, 2)).await.unwrap().bytes, 5);
    assert_eq!(names(&home.service().join(FOLDER)), ["live"]);
    assert!(home.state().is_symlink());
}

#[tokio::test]
async fn a_start_moves_all_attributes_to_a_plain_folder() {
    let Some(home) = with_mounts() else { return };
    released_active(&home).await;
    let file = home.state().join("orders");
    fs::hard_link(&file, home.state().join("same")).unwrap();
    chown(&file, Some(7), Some(8)).unwrap();
    setxattr(&file, "user.note", b"kept", XattrFlags::empty()).unwrap();
    fs::set_permissions(home.state(), fs::Permissions::from_mode(0o710)).unwrap();
    let attributes = || {
        [&file, &home.state()].map(|it| fs::metadata(it).unwrap()).map(|it| {
            (
                it.mode(),
                it.uid(),
                it.gid(),
                it.modified().unwrap(),
                it.is_file().then(|| it.nlink()),
            )
        })
    };
    let before = attributes();
    reboot(&home);
    let (_stores, queue) = started(&home, 3, RESUME).await;
    assert_plain(&home, "newer");
    assert_eq!(attributes(), before);
    assert_eq!(getxattr(&file, "user.note", &mut [0; 8]), Ok(4));
    captured(&queue, &home.service(), id(3, 2)).await.unwrap();
}

#[tokio::test]
async fn a_start_continues_after_each_step_of_the_move() {
    for done in 1..=6 {
        let Some(home) = with_mounts() else { return };
        released_active(&home).await;
        let (service, temporary) = (home.service(), home.service().join(".hedgerow-old-1"));
        let steps: [&dyn Fn(); 6] = [
            &|| fs::create_dir_all(temporary.join("live")).unwrap(),
            &|| fs::write(temporary.join("live/orders"), "newer").unwrap(),
            &|| forget_disk(&service).unwrap(),
            &|| {
                _ = hedgerow_replication::place::put(&temporary.join("live"), &home.state())
                    .unwrap()
            },
            &|| subvolume::delete(&service.join(FOLDER).join("live")).unwrap(),
            &|| _ = fs::remove_file(service.join(IMAGE)),
        ];
        steps[..done].iter().for_each(|step| step());
        reboot(&home);
        started(&home, 3, RESUME).await;
        assert_plain(&home, "newer");
    }
}

#[tokio::test]
async fn data_that_does_not_fit_stays_usable_until_there_is_space() {
    let Some(outer) = with_mounts() else { return };
    mount("none", &outer.0.0, "tmpfs", MountFlags::empty(), c"size=320m").unwrap();
    {
        let home = Board(Home::below(&outer.0.0));
        released_active(&home).await;
        let (workers, queue) = started(&home, 3, RESUME).await;
        assert!(home.state().is_symlink());
        fs::write(home.state().join("orders"), "newest").unwrap();
        captured(&queue, &home.service(), id(3, 2)).await.unwrap();
        drop((workers, queue));
        rustix::mount::mount_remount(&outer.0.0, MountFlags::empty(), "size=1g").unwrap();
        started(&home, 3, RESUME).await;
        assert_plain(&home, "newest");
    }
    unmount_disk(&outer.0.0, UnmountFlags::DETACH).unwrap();
}

#[tokio::test]
async fn the_image_of_a_standby_is_removed() {
    let Some(home) = with_mounts() else { return };
    released_active(&home).await;
    subvolume::delete(&home.service().join(FOLDER).join("live")).unwrap();
    reboot(&home);
    for name in ["state", ".hedgerow-epoch", ".hedgerow-disk"] {
        fs::remove_file(home.service().join(name)).unwrap();
    }
    let (_stores, queue) = stores(&home);
    assert_eq!(stored_states(&queue).await, [id(3, 1)]);
    assert!(names(&home.service()).is_empty());
}

#[tokio::test]
async fn a_takeover_replaces_a_subvolume_only_with_a_complete_state() {
    let Some(home) = with_mounts() else { return };
    released_active(&home).await;
    let ((_stores, queue), service) = (stores(&home), home.service());
    let begun = on(&queue, move |worker| {
        start::begin(worker, &service, "state", Epoch(5), Begin::From(id(3, 9)))
    });
    assert!(begun.await.is_err());
    assert_eq!(orders(&home), "newer");
    assert_eq!(begin(&queue, &home.service(), 5, Begin::From(id(3, 1))).await, Begun::Ready);
    assert_plain(&home, "old");
}

#[tokio::test]
async fn what_is_set_aside_in_an_image_outlasts_the_image() {
    let Some(home) = with_mounts() else { return };
    released_active(&home).await;
    Superseded::Split.note(&home.service(), Epoch(3)).unwrap();
    let (_stores, queue) = started(&home, 5, Begin::From(id(3, 1))).await;
    assert_eq!((orders(&home), set_aside(&home, "split")), ("old".into(), vec!["newer".into()]));
    aside::removed(&queue).await;
    assert!(!home.service().join(FOLDER).exists());
    assert_eq!([set_aside(&home, "split"), set_aside(&home, "removed")], [["newer"], ["old"]]);
}

#[tokio::test]
async fn a_removed_service_leaves_plain_files_and_no_image() {
    let Some(home) = with_mounts() else { return };
    released_active(&home).await;
    let (_stores, queue) = stores(&home);
    aside::removed(&queue).await;
    assert!(!home.service().join(FOLDER).exists());
    assert_eq!(set_aside(&home, "removed"), ["newer"]);
}

#[tokio::test]
async fn a_broken_image_stops_no_takeover() {
    let Some(home) = with_mounts() else { return };
    released_active(&home).await;
    reboot(&home);
    fs::write(home.service().join(IMAGE), random_bytes(2, 1 << 20)).unwrap();
    let (_stores, queue) = stores(&home);
    let begun = begin(&queue, &home.service(), 3, RESUME).await;
    assert!(matches!(&begun, Begun::Missing(why) if why.contains("mount")), "{begun:?}");
    assert_eq!(begin(&queue, &home.service(), 5, Begin::From(id(3, 1))).await, Begun::Ready);
    assert_eq!(orders(&home), "old");
}

#[tokio::test]
async fn a_disk_that_is_mounted_in_the_state_folder_is_neither_copied_nor_emptied() {
    let Some(home) = with_mounts() else { return };
    released_active(&home).await;
    let disk = home.state().join("disk");
    fs::create_dir_all(&disk).unwrap();
    mount("none", &disk, "tmpfs", MountFlags::empty(), None).unwrap();
    fs::write(disk.join("photo"), "mine").unwrap();
    let ((_stores, queue), service) = (started(&home, 3, RESUME).await, home.service());
    assert!(home.state().is_symlink());
    Superseded::Split.note(&service, Epoch(3)).unwrap();
    let begun = on(&queue, move |worker| {
        start::begin(worker, &service, "state", Epoch(4), Begin::From(id(3, 1)))
    });
    assert!(begun.await.unwrap_err().to_string().contains("a disk is mounted there"));
    assert_eq!(fs::read_to_string(disk.join("photo")).unwrap(), "mine");
    unmount_disk(&disk, UnmountFlags::empty()).unwrap();
}

#[tokio::test]
async fn a_subvolume_on_a_disk_with_btrfs_becomes_a_plain_folder() {
    let Some(home) = with_mounts() else { return };
    let (file, disk) = (home.0.0.join("image"), home.0.0.join("disk"));
    Image::open(&file, &disk, 256 << 20).unwrap();
    {
        let native = Home::below(&disk);
        released_active(&native).await;
        started(&native, 3, RESUME).await;
        assert_plain(&native, "newer");
        assert!(!subvolume::is_subvolume(&native.state()).unwrap());
        reboot(&native);
    }
    Image::remove(&file, &disk).unwrap();
}
