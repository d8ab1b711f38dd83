//! States that are kept for long: their timestamps, and what happens if one is corrupted.

use std::os::unix::fs::FileExt;
use std::time::{Duration, UNIX_EPOCH};

use hedgerow_core::base::bounded::List;
use hedgerow_core::interface::io::Input;

use super::*;
use crate::queue::{Queue, StoreWorkers};
use crate::worker::StoreWorker;
use crate::worker::start::Begun;

/// A store with the states 3.1, 3.2 and so on, and their packs in this order.
async fn with_states(home: &Home, count: u64) -> (StoreWorkers, Queue, Vec<PathBuf>) {
    let (store_workers, queue) = stores(home);
    assert_eq!(begin(&queue, &home.service(), 3, FRESH).await, Begun::Ready);
    for seq in 1..=count {
        fs::write(home.state().join("orders"), format!("order {seq}")).unwrap();
        captured(&queue, &home.service(), id(3, seq)).await.unwrap();
    }
    let packs = fs::read_dir(home.0.join("copies/shop.0/states")).unwrap();
    let mut packs: Vec<PathBuf> = packs.map(|pack| pack.unwrap().path()).collect();
    packs.sort();
    (store_workers, queue, packs)
}

#[tokio::test]
async fn a_node_that_starts_learns_when_its_states_came() {
    let home = Home::new();
    let (store_workers, _queue, packs) = with_states(&home, 2).await;
    for (seconds, pack) in (1_000..).zip(&packs) {
        let time = UNIX_EPOCH + Duration::from_secs(seconds);
        fs::File::open(pack).unwrap().set_modified(time).unwrap();
    }
    let dates = tokio::task::spawn_blocking(move || store_workers.dates()).await.unwrap();
    let states = List::capped([(id(3, 2), 1_001), (id(3, 1), 1_000)]);
    assert_eq!(dates, [Input::Dated { instance: shop(), states }]);
}

#[tokio::test]
async fn a_list_of_files_that_is_corrupt_does_not_keep_the_other_states_from_being_removed() {
    let home = Home::new();
    let (_store_workers, queue, packs) = with_states(&home, 5).await;
    // The manifest follows the only chunk. Each record has 36 bytes before its content.
    let at = (8 + 36 + "order 1".len() + 36 + 10) as u64;
    let pack = fs::File::options().read(true).write(true).open(&packs[0]).unwrap();
    let mut byte = [0];
    pack.read_exact_at(&mut byte, at).unwrap();
    pack.write_all_at(&[byte[0] ^ 4], at).unwrap();
    let keep = |worker: &mut StoreWorker| worker.keep(&[id(3, 1), id(3, 3), id(3, 5)]).unwrap();
    on(&queue, keep).await;
    assert_eq!(stored_states(&queue).await, [id(3, 2), id(3, 3), id(3, 4), id(3, 5)]);
    on(&queue, keep).await;
    assert_eq!(stored_states(&queue).await, [id(3, 3), id(3, 4), id(3, 5)]);
}
