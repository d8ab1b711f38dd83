//! Damage that a scrub cannot repair.

use hedgerow_core::service::spec::Engine;
use hedgerow_replication::store::SliceStart;

use super::*;
use crate::copies::scrub::Position;

#[tokio::test]
async fn a_lost_state_stays_lost_after_a_restart() {
    let home = Home::new();
    let (workers, queue) = stores(&home);
    on(&queue, |worker| worker.engine = Engine::Folder).await;
    begin(&queue, &home.service(), 3, FRESH).await;
    fs::write(home.state().join("orders"), random_bytes(1, 4096)).unwrap();
    captured(&queue, &home.service(), id(3, 1)).await.unwrap();
    let mut packs = fs::read_dir(home.0.join("copies/shop.0/states")).unwrap();
    let pack = packs.next().unwrap().unwrap().path();
    let mut bytes = fs::read(&pack).unwrap();
    bytes[100] ^= 1;
    fs::write(pack, bytes).unwrap();
    let found = on(&queue, |worker| {
        let step = worker.scrub_slice(Position::States(SliceStart::default())).unwrap();
        let found = worker.repair_slice(&step.damage.unwrap(), &[]).unwrap();
        worker.change_scrub_note(|note| note.end_pass(0)).unwrap();
        found
    });
    assert_eq!(found.await.lost_states, 1);
    let lacks = on(&queue, |it| [3, 4].map(|epoch| it.has_lost_newest(id(epoch, 0).epoch)));
    assert_eq!(lacks.await, [true, false]);
    drop((workers, queue));
    let (_workers, queue) = stores(&home);
    assert!(stored_states(&queue).await.is_empty());
}
