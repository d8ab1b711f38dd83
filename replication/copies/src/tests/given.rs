//! Undo states and uploads in place. A file that keeps its inode was not copied.

use std::os::unix::fs::MetadataExt as _;

use hedgerow_replication::CkptId;
use hedgerow_sys::beneath::Folder;
use hedgerow_sys::tasks::spawn_blocking;
use hedgerow_volume::parts::{Kept, Parts};

use super::bulk::{TCP, fetch, pair};
use super::undo::version;
use super::*;
use crate::aside::{Aside, Why, entries};
use crate::kept::undo_list::DAY_S;
use crate::preflight;
use crate::queue::Queue;
use crate::uploads::{UploadError, Uploads};
use crate::worker::undo;

const PHOTO_BYTES: usize = 2 << 20;

/// Starts a version, and returns the file `orders` that it finds. It then writes `text`, as if under the guard.
async fn run(queue: &Queue, number: u8, (epoch, how): (u64, Begin), text: &'static str) -> String {
    on(queue, move |worker| {
        let (service, file) =
            (worker.site.service.clone(), worker.site.service.join("state/orders"));
        fs::create_dir_all(&service).unwrap();
        undo::begin(worker, (&service, "state"), (Epoch(epoch), how), version(number)).unwrap();
        let found = fs::read_to_string(&file).unwrap_or_default();
        worker.storage.before_change(Path::new("orders")).unwrap();
        fs::write(file, text).unwrap();
        found
    })
    .await
}

/// Updates data in place from `old` to `new`. Returns the undo state.
async fn update(home: &Home, queue: &Queue) -> CheckpointId {
    run(queue, 1, (1, FRESH), "old").await;
    for name in ["photo", "same photo"] {
        fs::write(home.state().join(name), random_bytes(7, PHOTO_BYTES)).unwrap();
    }
    on(queue, |worker| worker.storage.in_place().adopt_state_folder("state").unwrap()).await;
    let all = [(queue.clone(), true)];
    spawn_blocking(move || preflight::check(&all, version(2))).await.unwrap().unwrap();
    run(queue, 2, (1, RESUME), "new").await;
    on(queue, |worker| worker.storage.catalog.undo_list().states[0].id).await
}

async fn is_whole(queue: &Queue, id: CheckpointId) -> bool {
    let queue = queue.clone();
    spawn_blocking(move || queue.read_given(id)).await.unwrap().unwrap()
}

fn inode(folder: &Path) -> u64 {
    fs::metadata(folder.join("photo")).unwrap().ino()
}

#[tokio::test]
async fn an_update_is_undone_and_redone_without_a_copy() {
    let home = Home::new();
    let (_stores, queue) = stores(&home);
    let (old, photo) = (update(&home, &queue).await, inode(&home.state()));
    for seq in 1..4 {
        captured(&queue, &home.service(), id(1, seq)).await.unwrap();
    }
    on(&queue, |worker| worker.keep(&[id(1, 3)]).unwrap()).await;
    assert_eq!(stored_states(&queue).await, [id(1, 2), id(1, 3)]);
    assert_eq!(run(&queue, 1, (2, Begin::From(old)), "again").await, "old");
    assert_eq!(set_aside(&home, "replaced"), ["new"]);
    let new = on(&queue, |worker| worker.storage.catalog.undo_list().states[1].id).await;
    assert_eq!(run(&queue, 2, (3, Begin::From(new)), "last").await, "new");
    let space = on(&queue, |worker| worker.storage.volume().unwrap().space().unwrap()).await;
    assert!(inode(&home.state()) == photo && space.pack_bytes < 100_000, "{space:?}");
    for (days, is_kept) in [(6, true), (1, false)] {
        on(&queue, move |worker| worker.storage.expire_undo_states(days * DAY_S, 7, None).unwrap())
            .await;
        assert_eq!(is_whole(&queue, old).await, is_kept);
    }
}

#[tokio::test]
async fn an_undo_state_that_an_edit_has_destroyed_is_not_listed() {
    let home = Home::new();
    let (_stores, queue) = stores(&home);
    let old = update(&home, &queue).await;
    for name in ["photo", "same photo"] {
        fs::write(home.state().join(name), "edited").unwrap();
    }
    on(&queue, |worker| worker.storage.in_place().catch_up().unwrap()).await;
    assert!(!is_whole(&queue, old).await);
    assert!(on(&queue, |worker| worker.storage.catalog.undo_list().states.is_empty()).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_other_board_gets_only_the_difference_and_keeps_its_folder() {
    let (mut a, mut b) = pair(TCP).await;
    let old = update(&a.home, &a.queue).await;
    captured(&a.queue, &a.home.service(), id(1, 2)).await.unwrap();
    fetch(&mut a, &mut b, 2).await.0.unwrap();
    a.copies.serve(shop(), &[], None);
    let copy = || b.copies.fetch_given(b.swarm.clone(), shop(), old, a.id);
    assert!(copy().await.unwrap_err().contains("refused"));
    a.copies.offer_given(shop(), old, vec![b.id]);
    assert!(copy().await.unwrap().wire_bytes < 2000 && is_whole(&b.queue, old).await);
    assert_eq!(fs::read(b.home.0.join("copies/shop.0/.in-place/folder/orders")).unwrap(), b"new");
}

#[tokio::test]
async fn an_upload_in_parts_replaces_live_data_or_becomes_the_first_volume() {
    let (first, second) = (Home::new(), Home::new());
    let ((_a, queue), (_b, other)) = (stores(&first), stores(&second));
    let old = update(&first, &queue).await;
    let root =
        on(&queue, move |worker| worker.storage.in_place().kept_root(old).unwrap().unwrap()).await;
    let (parts, of) =
        (Parts::new(&root, CkptId::default(), b"").unwrap().with_memory(5000), queue.clone());
    let mut parts = Kept::new(parts, move |slot| {
        let root = root.clone();
        Ok(of
            .wait(move |worker| worker.storage.in_place().read_slots(&root, &[slot]))
            .unwrap()
            .unwrap()
            .concat())
    });
    let home = second.0.clone();
    let receive = move || Uploads::at(&home).receive(("shop", &home), &mut parts, None);
    let given = spawn_blocking(receive).await.unwrap().unwrap();

    let mut parts = Uploads::at(&second.0).open_parts("shop", given).unwrap().unwrap();
    on(&queue, move |worker| worker.storage.receive_upload(given, &mut *parts).unwrap()).await;
    assert_eq!(run(&queue, 2, (2, Begin::From(given)), "on").await, "old");

    let upload = Uploads::at(&second.0).movable("shop", given).unwrap();
    let photo = inode(&upload.join(".in-place/folder"));
    assert!(on(&other, move |worker| worker.storage.take_upload(&upload).unwrap()).await);
    assert_eq!(run(&other, 1, (1, Begin::From(given)), "on").await, "old");
    assert!(inode(&second.state()) == photo && is_whole(&other, given).await);
}

#[tokio::test]
async fn a_resumed_service_gets_a_copy_that_fits_its_name() {
    let (home, aside) = (Home::new(), Home::new());
    let ((_stores, queue), uploads) = (stores(&home), Uploads::at(&home.0));
    fs::write(aside.0.join("orders"), "old").unwrap();
    let link = |bytes| uploads.link("shop", ("", &Folder::open(&aside.0).unwrap(), bytes), None);
    let (earlier, given) = (link(3).unwrap().unwrap(), link(3).unwrap().unwrap());
    assert!(uploads.movable("shop", given).is_none());
    for (id, fits) in [(earlier, false), (given, true)] {
        let mut parts = uploads.open_parts("shop", given).unwrap().unwrap();
        let received =
            on(&queue, move |worker| worker.storage.receive_upload(id, &mut *parts)).await;
        assert_eq!(received.is_ok(), fits, "{received:?}");
    }
    assert_eq!(run(&queue, 1, (1, Begin::From(given)), "new").await, "old");
    uploads.remove(&uploads.list()[0]);
    assert_eq!(fs::read(aside.0.join("orders")).unwrap(), b"old");
}

#[tokio::test]
async fn data_whose_copy_does_not_fit_is_moved_only_by_the_start() {
    let home = Home::new();
    let ((_stores, queue), uploads) = (stores(&home), Uploads::at(&home.0));
    let write = |to: &Path| fs::create_dir(to).and_then(|()| fs::write(to.join("orders"), "old"));
    Aside::of(&home.service()).write("", Why::new("removed", ""), write).unwrap();
    let (entry, other) = (entries(&home.0).remove(0), home.0.join("other"));
    let link = || uploads.link("shop", (&entry.id, &entry.open().unwrap(), 1 << 60), None);
    fs::hard_link(entry.path().join("orders"), &other).unwrap();
    assert!(matches!(link(), Err(UploadError::Shared(_))) && uploads.list().is_empty());
    fs::remove_file(other).unwrap();
    for starts in [false, true] {
        let given = link().unwrap().unwrap();
        let upload = uploads.movable("shop", given).unwrap();
        assert!(on(&queue, move |worker| worker.storage.take_upload(&upload).unwrap()).await);
        if starts {
            assert_eq!(run(&queue, 1, (1, Begin::From(given)), "new").await, "old");
        } else {
            on(&queue, |worker| worker.retire_store(false).unwrap()).await;
            on(&queue, |worker| worker.keep(&[]).unwrap()).await;
        }
        assert_eq!(set_aside(&home, "removed"), vec!["old"; usize::from(!starts)]);
    }
}

#[test]
fn a_second_import_leaves_one_in_progress_alone() {
    let home = hedgerow_testkit::temp_dir();
    let begin = || Uploads::at(home.path()).begin_import("photos", (1, 1), 0, None);
    let first = match begin() {
        Err(UploadError::Unsuitable) => return hedgerow_testkit::skip("an import needs root"),
        first => first.unwrap(),
    };
    fs::write(first.folder().join("photo"), "sent").unwrap();
    let _second = begin().unwrap();
    assert!(first.folder().join("photo").exists());
}
