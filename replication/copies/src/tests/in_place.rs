//! The volume of an instance: migration, captures at rest, and what it survives.

use hedgerow_replication::Store;
use hedgerow_volume::state::View as _;
use hedgerow_volume::volume::Slot;

use super::*;
use crate::kept::History;
use crate::kept::losses::recent_losses;
use crate::layout::{INDEX, STATES};
use crate::queue::{Queue, StoreWorkers};
use crate::storage::capture::capture_as;
use crate::worker::StoreWorker;

/// A board with the manifest 1.1, and with 1.2 in place.
async fn migrated(home: &Home) -> (StoreWorkers, Queue) {
    let (all, queue) = stores(home);
    begin(&queue, &home.service(), 1, FRESH).await;
    fs::write(home.state().join("orders"), "one").unwrap();
    captured(&queue, &home.service(), id(1, 1)).await.unwrap();
    on(&queue, |worker| worker.storage.in_place().adopt_state_folder("state").unwrap()).await;
    captured(&queue, &home.service(), id(1, 2)).await.unwrap();
    (all, queue)
}

/// The file `orders` of a state in place.
async fn orders(queue: &Queue, id: CheckpointId) -> Option<String> {
    let read = move |worker: &mut StoreWorker| {
        let root = worker.storage.in_place().kept_root(id).unwrap()?;
        let slot = Slot::new(root.resolve(b"orders").unwrap()?, 0);
        String::from_utf8(worker.storage.in_place().read_slots(&root, &[slot]).ok()?.concat()).ok()
    };
    on(queue, read).await
}

fn store_of(home: &Home) -> PathBuf {
    home.0.join("copies/shop.0")
}

#[tokio::test]
async fn manifests_are_hidden_from_older_releases_and_age_out() {
    let home = Home::new();
    drop(migrated(&home).await);
    assert!(Store::open_to_read(&store_of(&home)).unwrap().states(STATES).is_empty());
    let (_all, queue) = stores(&home);
    assert_eq!(on(&queue, |worker| worker.storage.dates().len()).await, 2);
    let (service, ids) = (home.service(), (id(1, 3), Some(id(1, 2))));
    let again = on(&queue, move |worker| {
        capture_as(&mut worker.storage, &service, ids, false, &NothingRuns)
    });
    assert!(again.await.unwrap().unchanged);
    for seq in 4..7 {
        fs::write(home.state().join(seq.to_string()), "more").unwrap();
        captured(&queue, &home.service(), id(1, seq)).await.unwrap();
    }
    on(&queue, |worker| worker.keep(&[id(1, 2), id(1, 6)]).unwrap()).await;
    assert_eq!(stored_states(&queue).await, [id(1, 2), id(1, 5), id(1, 6)]);
    assert_eq!(orders(&queue, id(1, 2)).await.unwrap(), "one");
    on(&queue, |worker| worker.keep(&[]).unwrap()).await;
    assert!(!store_of(&home).exists() && home.state().join("orders").exists());
}

#[tokio::test]
async fn a_read_follows_a_moved_file_and_a_state_whose_bytes_are_gone_is_dropped() {
    let home = Home::new();
    let (_all, queue) = migrated(&home).await;
    fs::rename(home.state().join("orders"), home.state().join("moved")).unwrap();
    assert_eq!(orders(&queue, id(1, 2)).await.unwrap(), "one");
    fs::write(home.state().join("moved"), "edited").unwrap();
    on(&queue, |worker| worker.storage.discard_damaged(id(1, 2)).unwrap()).await;
    assert_eq!(stored_states(&queue).await, [id(1, 1)]);
    assert!(on(&queue, |worker| worker.storage.has_lost_newest(Epoch(1))).await);
}

#[tokio::test]
async fn an_edit_after_a_stop_loses_nothing_and_only_a_lost_checkpoint_is_reported() {
    for (is_stopped, is_checkpoint) in [(true, true), (false, true), (false, false)] {
        let home = Home::new();
        let (_all, queue) = migrated(&home).await;
        if is_checkpoint {
            on(&queue, |worker| worker.storage.catalog.record_checkpoints(&[id(1, 2)])).await;
        }
        if is_stopped {
            on(&queue, |worker| worker.storage.before_edits(false).unwrap()).await;
        }
        captured(&queue, &home.service(), id(1, 3)).await.unwrap();
        on(&queue, |worker| worker.storage.in_place().close_volume()).await;
        on(&queue, |worker| worker.storage.volume().unwrap().collect().unwrap()).await;
        fs::write(home.state().join("orders"), "edited").unwrap();
        on(&queue, |worker| worker.storage.catalog.history = History::Off).await;
        captured(&queue, &home.service(), id(1, 4)).await.unwrap();
        assert_eq!(orders(&queue, id(1, 2)).await.as_deref(), is_stopped.then_some("one"));
        let told = recent_losses(&store_of(&home));
        let told = told.map(|(text, is_problem)| is_problem && text.contains("checkpoint 1.2. "));
        assert_eq!(told, (is_checkpoint && !is_stopped).then_some(true));
    }
}

#[tokio::test]
async fn a_state_with_an_edit_after_a_stop_survives_the_next_edit() {
    let home = Home::new();
    let (_all, queue) = migrated(&home).await;
    on(&queue, |worker| worker.storage.before_edits(false).unwrap()).await;
    fs::write(home.state().join("orders"), "first").unwrap();
    captured(&queue, &home.service(), id(1, 3)).await.unwrap();
    fs::write(home.state().join("orders"), "second").unwrap();
    assert_eq!(orders(&queue, id(1, 3)).await.as_deref(), Some("first"));
}

#[tokio::test]
async fn a_missing_live_folder_loses_its_states_and_is_not_touched() {
    let home = Home::new();
    let (_all, queue) = migrated(&home).await;
    fs::rename(home.state(), home.0.join("away")).unwrap();
    assert_eq!(orders(&queue, id(1, 2)).await, None);
    assert_eq!(stored_states(&queue).await, [id(1, 1)]);
    assert!(!on(&queue, |worker| worker.site.is_live()).await);
    assert!(home.0.join("away/orders").exists());
}

#[tokio::test]
async fn states_outlive_a_return_to_manifests() {
    let home = Home::new();
    let (_all, queue) = migrated(&home).await;
    assert!(on(&queue, |worker| worker.site.can_be_live("state")).await);
    on(&queue, |worker| worker.storage.in_place().leave_live_folder().unwrap()).await;
    fs::write(home.state().join("orders"), "two").unwrap();
    for seq in [3, 4] {
        captured(&queue, &home.service(), id(1, seq)).await.unwrap();
    }
    assert_eq!(orders(&queue, id(1, 2)).await.unwrap(), "one");
    on(&queue, |worker| worker.keep(&[id(1, 4)]).unwrap()).await;
    assert!(!on(&queue, |worker| worker.site.has_volume()).await);
}

#[tokio::test]
async fn a_damaged_index_costs_its_states_but_no_file() {
    let home = Home::new();
    let (_all, queue) = migrated(&home).await;
    on(&queue, |worker| worker.storage.in_place().close_volume()).await;
    for entry in fs::read_dir(crate::layout::home(&store_of(&home)).join(INDEX)).unwrap() {
        let path = entry.unwrap().path();
        if let Ok(bytes) = fs::read(&path) {
            fs::write(path, vec![0x55; bytes.len()]).unwrap();
        }
    }
    assert_eq!(stored_states(&queue).await, [id(1, 1)]);
    assert!(on(&queue, |worker| worker.storage.has_lost_newest(Epoch(1))).await);
    on(&queue, |worker| worker.storage.in_place().adopt_state_folder("state").unwrap()).await;
    captured(&queue, &home.service(), id(1, 3)).await.unwrap();
    assert_eq!(orders(&queue, id(1, 3)).await.unwrap(), "one");
}

#[tokio::test]
async fn states_that_an_older_release_has_stored_meanwhile_are_found() {
    let (home, older) = (Home::new(), Home::new());
    drop(migrated(&home).await);
    let (_all, queue) = stores(&older);
    begin(&queue, &older.service(), 2, FRESH).await;
    captured(&queue, &older.service(), id(2, 1)).await.unwrap();
    fs::rename(store_of(&older).join(STATES), store_of(&home).join(STATES)).unwrap();
    let (_all, queue) = stores(&home);
    assert_eq!(stored_states(&queue).await, [id(1, 2), id(2, 1)]);
    assert!(!store_of(&home).join(STATES).exists());
    let hidden = crate::aside::entries(&home.0)[0].path().join("shop.0");
    assert_eq!(Store::open_to_read(&hidden).unwrap().states(STATES).len(), 1);
}

#[tokio::test]
async fn states_outlive_a_move_of_the_folder_to_another_disk() {
    let home = Home::new();
    let (_all, queue) = migrated(&home).await;
    let disk = PathBuf::from(format!("/dev/shm/hedgerow-moved-{}", std::process::id()));
    let moved = std::process::Command::new("mv").arg(home.state()).arg(&disk).status();
    assert!(moved.unwrap().success());
    std::os::unix::fs::symlink(&disk, home.state()).unwrap();
    on(&queue, |worker| worker.storage.before_run("state", false)).await;
    fs::remove_dir_all(disk).unwrap();
    assert_eq!(orders(&queue, id(1, 2)).await.unwrap(), "one");
}

#[tokio::test]
async fn history_gives_way_before_the_states_that_somebody_has_asked_for() {
    use crate::kept::undo_list::UndoState;
    use crate::kept::{Expiry, Reason};
    use crate::state::ckpt;

    let home = Home::new();
    let (_all, queue) = migrated(&home).await;
    let (checkpoint, pinned, plain, newest) = (id(1, 2), id(1, 3), id(1, 4), id(1, 5));
    let undo = CheckpointId::given(7);

    let entries = on(&queue, move |worker| {
        let storage = &mut worker.storage;
        let root = storage.volume().unwrap().head().clone();
        for state in [pinned, plain, newest, undo] {
            storage.volume().unwrap().keep_as(ckpt(state), &root).unwrap();
        }

        let (version, epoch) = (hedgerow_core::base::id::Digest16([1; 16]), Epoch(1));
        let listed = UndoState {
            id: undo,
            version,
            revision: None,
            epoch,
            at: 0,
            age_s: 0,
            is_empty: false,
        };
        storage.change_undo_list(|list| list.add(listed)).unwrap();
        storage.catalog.record_checkpoints(&[checkpoint]);
        let _pin = storage.catalog.pins.add(pinned);
        storage.least_needed(ckpt(newest)).unwrap()
    });

    let entries = entries.await;
    let week = Expiry::After(std::time::Duration::from_secs(7 * 24 * 3600));
    assert_eq!(
        Vec::from_iter(entries.iter().map(|entry| (entry.data, entry.reason, entry.expiry))),
        [
            (ckpt(plain), Reason::History, Expiry::Replaced),
            (ckpt(undo), Reason::BeforeUpdate, week),
            (ckpt(checkpoint), Reason::Checkpoint, Expiry::Released),
            (ckpt(pinned), Reason::Pinned, Expiry::Released),
        ]
    );
    assert!(entries.iter().all(|entry| entry.bytes > 0));
}
