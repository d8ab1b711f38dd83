//! The mirror of a standby. A file that keeps its inode was not written again.

use std::fs::File;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};

use hedgerow_core::service::spec::Engine;
use hedgerow_testkit::until;
use hedgerow_volume::volume::Slot;

use super::*;
use crate::copies::folder::preserve::Superseded;

fn mirror(home: &Home) -> PathBuf {
    home.0.join("copies/shop.0/.volume/folder")
}

/// While it is open, no other file gets its inode.
fn orders(folder: &Path) -> File {
    File::options().write(true).open(folder.join("orders")).unwrap()
}

fn text(folder: &Path) -> String {
    fs::read_to_string(folder.join("orders")).unwrap()
}

/// Changes the content, but neither size nor time.
fn damage(file: &File) {
    let time = file.metadata().unwrap().modified().unwrap();
    file.write_all_at(b"bad", 0).unwrap();
    file.set_modified(time).unwrap();
}

fn set_last_run(home: &Home, epoch: u64) {
    let mark = format!("epoch {epoch} of state in boot earlier\n");
    fs::write(home.service().join(".hedgerow-epoch"), mark).unwrap();
}

/// A board that ran the epoch 3, and has the large state 4.1, which says `new`.
async fn former_active(home: &Home) -> (StoreWorkers, Queue) {
    let (workers, queue) = stores(home);
    on(&queue, |worker| worker.engine = Engine::Folder).await;
    begin(&queue, &home.service(), 3, FRESH).await;
    File::create(home.state().join("large")).unwrap().set_len(64 << 20).unwrap();
    fs::write(home.state().join("orders"), "old").unwrap();
    captured(&queue, &home.service(), id(3, 1)).await.unwrap();
    begin(&queue, &home.service(), 4, Begin::From(id(3, 1))).await;
    fs::write(home.state().join("orders"), "new").unwrap();
    captured(&queue, &home.service(), id(4, 1)).await.unwrap();
    set_last_run(home, 3);
    damage(&orders(&home.state()));
    (workers, queue)
}

async fn follow(queue: &Queue, continued_by: Option<u64>) {
    on(queue, move |worker| {
        (worker.has_begun, worker.continued_by) = (false, continued_by.map(Epoch));
        worker.mirror_newest("state");
        assert!(worker.finish_mirror());
    })
    .await;
}

async fn take_over(home: &Home, queue: &Queue, from: CheckpointId) {
    on(queue, |worker| worker.engine = Engine::Folder).await;
    assert_eq!(begin(queue, &home.service(), 5, Begin::From(from)).await, Begun::Ready);
}

#[tokio::test]
async fn a_mirror_survives_a_restart_and_changes_by_others_are_undone() {
    let home = Home::new();
    let (workers, queue) = former_active(&home).await;
    follow(&queue, None).await;
    drop((workers, queue));
    let (file, earlier) = (orders(&mirror(&home)), home.0.join("copies/shop.0/.mirror"));
    damage(&file);
    fs::write(mirror(&home).join("foreign"), "").unwrap();
    fs::create_dir(&earlier).unwrap();
    let (_workers, queue) = stores(&home);
    take_over(&home, &queue, id(4, 1)).await;
    assert_eq!(text(&home.state()), "new");
    assert_eq!(orders(&home.state()).metadata().unwrap().ino(), file.metadata().unwrap().ino());
    assert!(!home.state().join("foreign").exists() && !earlier.exists());
    until("the old folder is removed", || !mirror(&home).with_file_name("old").exists());
}

#[tokio::test]
async fn a_mirror_with_a_damaged_index_still_gives_the_chosen_state() {
    let home = Home::new();
    let (_workers, queue) = former_active(&home).await;
    follow(&queue, None).await;
    for entry in fs::read_dir(mirror(&home).with_file_name("index")).unwrap() {
        fs::write(entry.unwrap().path(), [7; 16_000]).unwrap();
    }
    on(&queue, StoreWorker::resume_mirror).await;
    take_over(&home, &queue, id(3, 1)).await;
    assert_eq!(text(&home.state()), "old");
}

#[tokio::test]
async fn an_outdated_folder_becomes_the_mirror_whatever_its_times_say() {
    let home = Home::new();
    let (_workers, queue) = former_active(&home).await;
    let (file, outside) = (orders(&home.state()), home.0.join("outside"));
    fs::hard_link(home.state().join("large"), &outside).unwrap();
    follow(&queue, Some(4)).await;
    assert!(!home.state().exists());
    assert_eq!(text(&mirror(&home)), "new");
    assert_eq!(file.metadata().unwrap().nlink(), 1, "it was written again");
    assert_eq!(fs::metadata(outside).unwrap().nlink(), 1, "a fold would change it");
    let beside = File::create(home.service().join("beside")).unwrap();
    beside.write_all_at(b"data", 0).unwrap();
    let log = on(&queue, |worker| worker.log_folder()).await;
    assert_eq!(folder::fault(&home.service(), log), None);
}

#[tokio::test]
async fn a_folder_that_may_be_needed_stays() {
    use Superseded::{Newer, Older, Restored, Split, Trial, Unpassed};
    let home = Home::new();
    let (_workers, queue) = former_active(&home).await;
    // Before the service began empty; no later state; no permission; the first state has not arrived.
    for (last_run, continued_by) in [(2, Some(4)), (4, Some(4)), (3, None), (3, Some(5))] {
        set_last_run(&home, last_run);
        follow(&queue, continued_by).await;
        assert!(home.state().exists(), "{last_run}, {continued_by:?}");
    }
    for kind in [Newer, Older, Restored, Split, Trial, Unpassed] {
        kind.note(&home.service(), Epoch(3)).unwrap();
        follow(&queue, Some(4)).await;
        assert!(home.state().exists(), "{kind:?}");
        kind.withdraw(&home.service());
    }
    follow(&queue, Some(4)).await;
    assert!(!home.state().exists() && !mirror(&home).with_file_name("old").exists());
}

#[tokio::test]
async fn a_folder_that_was_written_without_the_log_stays() {
    let home = Home::new();
    let (_workers, queue) = former_active(&home).await;
    on(&queue, |worker| worker.log_folder().record_off(Epoch(3))).await.unwrap();
    follow(&queue, Some(4)).await;
    assert!(home.state().exists());
}

#[tokio::test]
async fn scrubbing_in_small_steps_repairs_the_mirror() {
    let home = Home::new();
    let (_workers, queue) = former_active(&home).await;
    let folder = mirror(&home);
    on(&queue, move |worker| {
        worker.mirror_newest("state");
        until("the mirror is written", || {
            worker.scrub_mirror(Slot::default(), u64::MAX).is_some_and(|it| it.read_bytes == 3)
        });
        damage(&orders(&folder));
        let (mut next, mut repaired) = (Some(Slot::default()), 0);
        until("all is verified", || {
            if let Some(slice) = worker.scrub_mirror(next.unwrap(), 1) {
                (next, repaired) = (slice.next, repaired + slice.repaired);
            }
            next.is_none()
        });
        assert!(worker.finish_mirror());
        assert_eq!((repaired, text(&folder).as_str()), (1, "new"));
    })
    .await;
}
