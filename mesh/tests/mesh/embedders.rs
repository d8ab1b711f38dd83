//! The library in an application: boards in memory, topics, services inside the program.

mod calls;
mod capacity;
mod context;
mod histories;
mod hosted;
mod maps;
mod publish;
mod queues;
mod topics;

use std::time::Duration;

use futures::StreamExt;
use hedgerow::Mesh;
use hedgerow::mesh::{
    Event, Heard, LeasePreset, MeshError, Meshes, Observed, PublishError, Standing, Topic,
};

use crate::host::until;

/// As [`Mesh::memory`], with leases that are long enough for a computer that runs other tests, too.
async fn in_memory(boards: usize) -> Meshes {
    in_memory_with_leases(boards, LeasePreset::Sd).await
}

async fn in_memory_with_leases(boards: usize, leases: LeasePreset) -> Meshes {
    let builder = (0..boards).fold(Meshes::builder(boards), |it, board| it.operator(board));
    builder.leases(leases).start().await.unwrap()
}

/// Waits until this board knows of a service whose standby is ready.
async fn until_standby_is_ready(mesh: &Mesh) {
    let is_ready = async || mesh.services().await.unwrap().iter().any(|service| service.ready);
    until("another board could take over", is_ready).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_crash_is_noticed_and_a_restarted_board_keeps_its_id() {
    let mut meshes = in_memory(3).await;
    let id = meshes[2].id();
    let mut events = meshes[0].events();
    let mut crashed_events = meshes[2].events();
    meshes.crash(2);
    while crashed_events.next().await.is_some() {}
    assert!(matches!(meshes[2].services().await, Err(MeshError::Gone)));
    let down = |observed: &Observed| {
        let Observed::Event(happened) = observed else { return false };
        matches!(&happened.event, Event::MemberDown { node, .. } if *node == id)
    };
    while !down(&events.next().await.unwrap()) {}
    // The other board detects the crash a moment later.
    until("both have declared it down", || async {
        let members = meshes[1].members();
        members.named("board-2").map(|board| board.standing) == Some(Standing::Down)
    })
    .await;

    meshes.restart(2).await.unwrap();
    assert_eq!(meshes[2].id(), id);
    meshes.meet(3).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_board_knows_whether_it_is_in_the_mesh() {
    let mut meshes = in_memory(2).await;
    meshes[1].joined().await.unwrap();
    (0..2).for_each(|board| meshes.crash(board));
    meshes.restart(1).await.unwrap();
    let remembered = meshes[1].members();
    assert!(!remembered.with_id(meshes[0].id()).unwrap().met, "{remembered:?}");
    let joined = meshes[1].joined();
    assert!(tokio::time::timeout(Duration::from_millis(300), joined).await.is_err());
    meshes.restart(0).await.unwrap();
    meshes[1].joined().await.unwrap();
    assert!(meshes[1].members().with_id(meshes[0].id()).unwrap().met);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_board_with_an_old_ticket_learns_why_it_is_not_in_the_mesh() {
    let mesh = crate::host::Mesh::new();
    let founder = mesh.found().await;
    let folder =
        hedgerow_testkit::temp_root().join(format!("hedgerow-late-{}", std::process::id()));
    let late = Mesh::builder()
        .name("late")
        .data_dir(&folder)
        .listen("/ip4/127.0.0.1/tcp/0")
        .ticket(mesh.ticket(1_700_000_100, &[&founder]).await)
        .start()
        .await
        .unwrap();
    for _ in 0..2 {
        // The second call shows that a later caller gets the error, too.
        let refused = late.joined().await.unwrap_err();
        assert!(refused.to_string().contains("ticket"), "{refused}");
    }
    drop(late);
    // The board may still write while it stops.
    hedgerow_testkit::until("the folder is removed", || std::fs::remove_dir_all(&folder).is_ok());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_mesh_in_memory_survives_the_crash_of_all_its_boards() {
    let mut meshes = in_memory(2).await;
    meshes.crash(0);
    meshes.crash(1);
    meshes.restart(1).await.unwrap();
    meshes.restart(0).await.unwrap();
    meshes.meet(2).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_topic_delivers_values_and_reports_invalid_ones() {
    let meshes = in_memory(2).await;
    let topic: Topic<Vec<u32>> = meshes[0].topic("telemetry:board-0:load").unwrap();
    let words: Topic<String> = meshes[0].topic("telemetry:board-0:load").unwrap();
    let mut messages = meshes[1].topic::<Vec<u32>>("telemetry:board-0:load").unwrap().subscribe();
    topic.publish(&vec![1, 2, 3]).await.unwrap();
    assert_eq!(messages.next().await.unwrap(), Heard::Message(meshes[0].id(), vec![1, 2, 3]));
    words.try_publish(&"not numbers".to_owned()).unwrap();
    let garbled = messages.next().await.unwrap();
    assert!(matches!(garbled, Heard::Garbled(from, _) if from == meshes[0].id()), "{garbled:?}");

    let long = words.publish(&"x".repeat(20_000)).await;
    assert!(matches!(long, Err(PublishError::TooLarge { bytes: 20_002, .. })), "{long:?}");
    assert!(meshes[0].topic::<()>("").is_err());
    assert!(meshes[0].topic::<()>(&"x".repeat(129)).is_err());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wildcard_topic_receives_from_every_board() {
    let meshes = in_memory(3).await;
    let mut messages = meshes[0].topic::<u32>("telemetry:*:load").unwrap().subscribe();
    for board in [1, 2] {
        meshes[board].topic("telemetry:all").unwrap().publish(&0).await.unwrap();
        let name = format!("telemetry:{}:load", meshes[board].name());
        meshes[board].topic(&name).unwrap().publish(&7).await.unwrap();
        assert_eq!(messages.next().await, Some(Heard::Message(meshes[board].id(), 7)));
        assert_eq!(messages.topic(), name);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_busy_node_refuses_more_messages() {
    let meshes = in_memory(1).await;
    let topic: Topic<u32> = meshes[0].topic("t").unwrap();
    // More messages than the queue can hold, from a task that does not yield.
    let full = (0..100_000).map(|i| topic.try_publish(&i)).find_map(Result::err);
    assert!(matches!(full, Some(PublishError::Full)), "{full:?}");
    topic.publish(&0).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn missing_settings_are_reported_before_anything_starts() {
    let without_name =
        Mesh::builder().data_dir(hedgerow_testkit::temp_root().join("never-made")).start().await;
    assert!(matches!(without_name, Err(MeshError::Name { .. })), "{without_name:?}");
    let without_folder = Mesh::builder().name("pi").start().await;
    assert!(matches!(without_folder, Err(MeshError::NoDataDir)), "{without_folder:?}");
}
