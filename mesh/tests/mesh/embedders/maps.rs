//! Maps and leaders.

use std::time::Duration;

use futures::StreamExt;
use futures::future::join_all;
use hedgerow::Meshes;
use hedgerow::mesh::{LeasePreset, Limit, Map, MeshError};

use super::in_memory;

const LONG: Duration = Duration::from_secs(90);

fn numbers(meshes: &Meshes, board: usize) -> Map<u32> {
    meshes[board].map("m").unwrap().timeout(LONG)
}

/// Waits until the standby of the maps has each write. Returns the board that runs them.
async fn until_protected(meshes: &Meshes) -> usize {
    numbers(meshes, 0).get("a").await.unwrap();
    let protected = async {
        loop {
            let maps = meshes[0].services().await.unwrap().remove(0);
            if maps.fsync_state() == Some(hedgerow::mesh::FsyncState::Protected) {
                return meshes.position(&maps.active).unwrap();
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    tokio::time::timeout(LONG, protected).await.unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_single_board_keeps_its_map_through_a_crash() {
    let mut meshes = in_memory(1).await;
    let map = meshes[0].map::<u32>("m").unwrap().timeout(LONG);
    assert!(map.compare_and_set("a", 0, &1).await.unwrap());
    assert!(!map.compare_and_set("a", 0, &2).await.unwrap());
    let writes = join_all((0..600).map(async |it| map.put(&it.to_string(), &it).await));
    writes.await.into_iter().for_each(Result::unwrap);
    map.remove("7").await.unwrap();
    meshes.restart(0).await.unwrap();
    assert!(matches!(map.get("a").await, Err(MeshError::Gone)));
    let map = meshes[0].map::<u32>("m").unwrap().timeout(LONG);
    let values = join_all(["a", "7", "599"].map(async |key| map.get(key).await.unwrap().value));
    assert_eq!(values.await, [Some(1), None, Some(599)]);
    assert!(matches!(
        meshes[0].map::<String>("m").unwrap().get("a").await,
        Err(MeshError::Json(_))
    ));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "exhaustive"]
async fn a_board_that_is_cut_off_reads_its_last_value_as_stale_also_after_a_restart() {
    // Only board 0 has an operator's key, and it uses no map.
    let mut meshes = Meshes::builder(3).leases(LeasePreset::Sd).start().await.unwrap();
    let map = |meshes: &Meshes, board: usize| meshes[board].map::<u32>("m").unwrap().timeout(LONG);
    let mut changes =
        map(&meshes, 2).watch("a").map(|it| it.map(|it| (it.value, it.is_stale)).unwrap());
    assert_eq!(changes.next().await, Some((None, false)));
    map(&meshes, 1).put("a", &1).await.unwrap();
    while changes.next().await.unwrap() != (Some(1), false) {}
    // Board 2 may run the maps, which confirm writes before a standby could take over.
    until_protected(&meshes).await;
    meshes.inject_faults(Duration::ZERO).await.unwrap();
    meshes.cut(&[2]);
    map(&meshes, 1).put("a", &2).await.unwrap();
    assert_eq!(changes.next().await, Some((Some(1), true)));
    meshes.shutdown(2).await;
    meshes.restart(2).await.unwrap();
    let mut changes =
        map(&meshes, 2).watch("a").map(|it| it.map(|it| (it.value, it.is_stale)).unwrap());
    assert_eq!(changes.next().await, Some((Some(1), true)));
    assert!(map(&meshes, 2).timeout(Duration::from_millis(100)).get("a").await.is_err());
    meshes.heal();
    assert_eq!(changes.next().await, Some((Some(2), false)));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_value_that_the_standby_lacks_is_neither_confirmed_nor_read() {
    let mut meshes = in_memory(2).await;
    let patient = meshes[0].map::<u8>("m").unwrap().timeout(Duration::from_secs(90));
    patient.put("a", &1).await.unwrap();
    let active = until_protected(&meshes).await;
    let map = meshes[active].map::<u8>("m").unwrap().timeout(Duration::from_millis(500));
    meshes.cut(&[active]);
    map.put("a", &2).await.unwrap_err();
    assert_ne!(map.get("a").await.ok().and_then(|it| it.value), Some(2));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_is_fenced_before_the_next_one_begins_also_if_the_maps_move() {
    let mut meshes = in_memory(3).await;
    meshes[0].lead("pump").await.unwrap().resign().await;
    meshes.inject_faults(Duration::ZERO).await.unwrap();
    let active = meshes.position(&meshes[0].services().await.unwrap()[0].active).unwrap();
    let first = meshes[active].lead("pump").await.unwrap();
    assert!(!first.time_left().is_zero());
    meshes.cut(&[active]);
    let second = meshes[(active + 1) % 3].lead("pump").await.unwrap();
    assert!(first.time_left().is_zero() && second.epoch() > first.epoch());
    first.fenced().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watch_becomes_fresh_over_a_slow_link() {
    let mut meshes = Meshes::builder(3).leases(LeasePreset::Wan).start().await.unwrap();
    meshes[0].map::<u32>("m").unwrap().timeout(LONG).put("a", &1).await.unwrap();
    let maps = meshes[0].services().await.unwrap().remove(0);
    let far = (0..3).rfind(|it| meshes[*it].name() != maps.active).unwrap();
    let map = meshes[far].map::<u32>("m").unwrap().timeout(LONG);
    map.get("a").await.unwrap();
    meshes.degrade(far, Duration::from_millis(2200), 0);
    let changes = map.watch("a").take(2).map(|it| it.unwrap().is_stale);
    assert_eq!(changes.collect::<Vec<_>>().await, [true, false]);
}

#[tokio::test(flavor = "multi_thread")]
async fn lists_watches_and_transactions_continue_through_a_takeover() {
    let mut meshes = in_memory(3).await;
    let active = until_protected(&meshes).await;
    meshes.inject_faults(Duration::ZERO).await.unwrap();
    let map = numbers(&meshes, (active + 1) % 3);

    let first = map.transaction().put("job/1", &1).put("job/2", &2).put("other", &3);
    let version = first.commit().await.unwrap().unwrap();
    let mut changes =
        map.watch_prefix("job/").map(|it| it.map(|(key, it)| (key, it.value)).unwrap());
    assert_eq!(changes.next().await, Some(("job/1".into(), Some(1))));
    assert_eq!(changes.next().await, Some(("job/2".into(), Some(2))));

    meshes.crash(active);
    let claim =
        |version| map.transaction().expect("job/1", version).remove("job/1").put("done", &1);
    assert_eq!(claim(version + 1).commit().await.unwrap(), None);
    assert!(claim(version).commit().await.unwrap() > Some(version));
    assert_eq!(changes.next().await, Some(("job/1".into(), None)));

    map.clone().expiring(Duration::from_secs(3)).put("job/3", &3).await.unwrap();
    assert_eq!(changes.next().await, Some(("job/3".into(), Some(3))));
    assert_eq!(changes.next().await, Some(("job/3".into(), None)));
    let keys = map.list("").await.unwrap().into_iter().map(|(key, _)| key);
    assert!(keys.eq(["done", "job/2", "other"]));

    let large = (0..129).fold(map.transaction(), |all, key| all.put(&key.to_string(), &key));
    assert!(matches!(large.commit().await, Err(MeshError::Limit(Limit::TransactionKeys))));
}

#[tokio::test(flavor = "multi_thread")]
async fn thousands_of_watches_leave_calls_and_leaders_alone() {
    let meshes = Meshes::builder(2).leases(LeasePreset::Wan).start().await.unwrap();
    let board = 1 - until_protected(&meshes).await;
    let map = numbers(&meshes, board);

    let mut watches = Vec::from_iter((0..5000).map(|key| map.watch(&key.to_string())));
    for watch in &mut watches {
        assert_eq!(watch.next().await.unwrap().unwrap().value, None);
    }
    meshes[board].lead("pump").await.unwrap();
    map.put("4999", &1).await.unwrap();
    assert_eq!(watches[4999].next().await.unwrap().unwrap().value, Some(1));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_shutdown_fences_its_leader_and_releases_the_name() {
    let mut meshes = Meshes::builder(3).leases(LeasePreset::Wan).start().await.unwrap();
    assert_eq!(meshes[0].leader("pump").await.unwrap(), None);
    let board = until_protected(&meshes).await;
    let other = (board + 1) % 3;

    let first = meshes[board].lead("pump").await.unwrap();
    let known = meshes[other].leader("pump").await.unwrap().unwrap();
    assert_eq!((known.board, known.epoch), (Some(meshes[board].id()), first.epoch()));

    // Without the release, the name would stay taken for the 12 s of its lease.
    meshes.shutdown(board).await;
    assert!(first.time_left().is_zero());
    assert_eq!(meshes[other].leader("pump").await.unwrap(), None);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_standby_continues_when_a_file_of_the_maps_is_damaged() {
    the_standby_continues_after(|log| log[10] ^= 1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_standby_continues_when_the_log_of_the_maps_has_lost_its_end() {
    the_standby_continues_after(|log| log.truncate(log.len() - 1)).await;
}

async fn the_standby_continues_after(damage: fn(&mut Vec<u8>)) {
    let mut meshes = Meshes::builder(3).leases(LeasePreset::Wan).start().await.unwrap();
    numbers(&meshes, 0).put("a", &1).await.unwrap();
    let active = until_protected(&meshes).await;
    numbers(&meshes, 0).put("b", &2).await.unwrap();

    meshes.crash(active);
    let path = meshes[active].data_dir().join("services/hedgerow-maps/state/log-1");
    let mut bytes = std::fs::read(&path).unwrap();
    damage(&mut bytes);
    std::fs::write(path, bytes).unwrap();
    meshes.restart(active).await.unwrap();

    let values = numbers(&meshes, active).list("").await.unwrap();
    assert!(values.iter().map(|(_, entry)| entry.value).eq([Some(1), Some(2)]));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_number_arrives_exactly_or_is_refused() {
    let meshes = Meshes::builder(1).auto_leases().start().await.unwrap();
    let map = meshes[0].map::<f64>("m").unwrap().timeout(LONG);
    for number in (1..50).map(|it| f64::from(it).sqrt() * 9.0 / 5.0 + 32.0) {
        map.put("a", &number).await.unwrap();
        assert_eq!(map.get("a").await.unwrap().value, Some(number));
    }

    assert!(matches!(map.put("a", &f64::INFINITY).await, Err(MeshError::Json(_))));
    let sent = meshes[0].queue("q").unwrap().send(&[1.0, f64::NAN]).await;
    assert!(matches!(sent, Err(MeshError::Json(_))));
    meshes[0].topic("t").unwrap().publish(&f32::NAN).await.unwrap_err();
}
