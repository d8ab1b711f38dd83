//! Folders that are only older versions of a stored state.

use hedgerow_testkit::until;
use hedgerow_volume::scan::Scan;

use super::*;
use crate::queue::{Queue, StoreWorkers};
use crate::state::ckpt;
use crate::worker::preserve;

fn set_last_run(home: &Home, epoch: u64) {
    let mark = format!("epoch {epoch} of state in boot earlier\n");
    fs::write(home.service().join(".hedgerow-epoch"), mark).unwrap();
}

/// A board that ran the epoch 3 with manifests, and has the state 4.1 in place.
async fn former_active(home: &Home) -> (StoreWorkers, Queue) {
    let (workers, queue) = stores(home);
    begin(&queue, &home.service(), 3, FRESH).await;
    fs::write(home.state().join("orders"), "old").unwrap();
    on(&queue, |worker| worker.storage.volume().map(drop)).await.unwrap();
    preserve::store_since(&home.0.join("copies/shop.0/.in-place/folder"), Epoch(3));
    on(&queue, |worker| {
        worker.storage.in_place().before_keep().unwrap();
        let volume = worker.storage.volume().unwrap();
        volume.rescan(&Scan::default()).unwrap();
        volume.keep(ckpt(id(4, 1))).unwrap();
    })
    .await;
    (workers, queue)
}

async fn follow(queue: &Queue, continued_by: Option<u64>) {
    on(queue, move |worker| {
        worker.continued_by = continued_by.map(Epoch);
        worker.discard_outdated_folder("state");
    })
    .await;
}

#[tokio::test]
async fn a_folder_that_may_be_needed_stays() {
    use crate::superseded::Superseded::{Newer, Older, Restored, Split, Trial, Unpassed};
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
    assert!(!home.state().exists());
    until("its space is free", || !home.0.join("copies/shop.0/.trash/folder").exists());
    fs::write(home.service().join("beside"), "data").unwrap();
    let log = on(&queue, |worker| worker.site.log_folder()).await;
    assert_eq!(folder::fault(&home.service(), log), None);
}

#[tokio::test]
async fn a_folder_that_was_written_without_the_log_stays() {
    let home = Home::new();
    let (_workers, queue) = former_active(&home).await;
    on(&queue, |worker| worker.site.log_folder().record_off(Epoch(3))).await.unwrap();
    follow(&queue, Some(4)).await;
    assert!(home.state().exists());
}

#[test]
fn the_mirror_of_an_earlier_release_is_deleted() {
    let home = Home::new();
    let mirror = home.0.join("copies/shop.0/.mirror");
    fs::create_dir_all(mirror.join("photos")).unwrap();
    let _stores = stores(&home);
    until("its space is free", || !mirror.exists());
}
