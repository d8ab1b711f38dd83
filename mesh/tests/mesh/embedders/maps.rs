//! Maps and leaders.

use std::time::Duration;

use futures::StreamExt;
use futures::future::join_all;
use hedgerow::Meshes;
use hedgerow::mesh::{LeasePreset, MeshError};

use super::in_memory;

const LONG: Duration = Duration::from_secs(90);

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
    let active = meshes.position(&meshes[0].services().await.unwrap()[0].active).unwrap();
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
