//! Topics under load and faults, retained messages, raw bytes, and metadata.

use std::time::Duration;

use futures::{FutureExt, StreamExt};
use hedgerow::Mesh;
use hedgerow::mesh::{Heard, Limit, MeshError, PublishError, Raw, Subscriber};

use super::in_memory;

#[tokio::test(flavor = "multi_thread")]
async fn a_burst_before_a_shutdown_arrives_and_a_late_reader_learns_its_loss() {
    let mut meshes = in_memory(2).await;
    let topic = |board: usize| meshes[board].topic::<(u64, String)>("burst").unwrap();
    let (publisher, mut fast) = (topic(1), topic(0).subscribe());
    // For a subscription that is still on its way, the publisher keeps less than this burst.
    publisher.publish(&(0, String::new())).await.unwrap();
    assert!(matches!(fast.next().await, Some(Heard::Message(..))));
    let mut late = topic(0).subscribe();

    // A shutdown has a deadline, so only the last messages wait for it. Even a busy computer sends those in time.
    const LAST_BURST: u64 = 276;
    let has_caught_up = tokio::sync::Notify::new();
    let publish = async {
        for number in 0..300 {
            if number == LAST_BURST {
                has_caught_up.notified().await;
                // A sudden delay looks like congestion: one message leaves in each round trip, for several seconds.
                meshes.degrade(0, Duration::from_millis(250), 0);
            }
            publisher.publish(&(number, "x".repeat(16_000))).await.unwrap();
            // Without backpressure, `publish` never waits, and the reader in this task would be late too.
            tokio::task::yield_now().await;
        }
        meshes.shutdown(1).await;
    };
    let read = async {
        for number in 0..300 {
            if number == LAST_BURST {
                has_caught_up.notify_one();
            }
            let heard = tokio::time::timeout(Duration::from_secs(60), fast.next()).await;
            let has_arrived = matches!(heard, Ok(Some(Heard::Message(_, it))) if it.0 == number);
            assert!(has_arrived, "message {number} is lost");
        }
    };
    tokio::join!(publish, read);

    let Some(Heard::Lagged(missed)) = late.next().await else { panic!("4.8 MB cannot wait") };
    assert!(matches!(late.next().await, Some(Heard::Message(_, it)) if it.0 == missed));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_board_that_was_away_learns_how_many_messages_it_has_missed() {
    let mut meshes = in_memory(2).await;
    let (topic, mut heard) =
        (meshes[0].topic("t").unwrap(), meshes[1].topic("t").unwrap().subscribe());
    topic.publish(&0).await.unwrap();
    assert_eq!(heard.next().await, Some(Heard::Message(meshes[0].id(), 0)));
    meshes.cut(&[1]);
    let away = meshes[1].id();
    meshes[0]
        .until(|all| all.with_id(away).unwrap().standing == super::Standing::Down)
        .await
        .unwrap();
    (1..=5).for_each(|number| topic.try_publish(&number).unwrap());
    // The publisher keeps its messages for 3 s.
    tokio::time::sleep(super::Duration::from_secs(5)).await;
    meshes.heal();
    assert_eq!(heard.next().await, Some(Heard::Lagged(5)));
}

/// The topic and the value of the next message, and whether it is a retained one.
async fn next(subscriber: &mut Subscriber<u32>) -> (String, u32, bool) {
    match tokio::time::timeout(Duration::from_secs(60), subscriber.next()).await {
        Ok(Some(Heard::Message(_, value))) => {
            (subscriber.topic().to_owned(), value, subscriber.is_retained())
        }
        other => panic!("{other:?}"),
    }
}

/// Whether a new subscription gets a message at once, from a copy on its board.
fn has_copy(mesh: &Mesh, topic: &str) -> bool {
    mesh.topic::<u32>(topic).unwrap().subscribe_all().next().now_or_never().is_some()
}

#[tokio::test(flavor = "multi_thread")]
async fn each_later_subscription_first_gets_the_last_retained_message() {
    let mut meshes = in_memory(2).await;
    let door = meshes[0].topic::<u32>("door:barn").unwrap();
    let mut own = door.subscribe_all();
    door.publish_retained(&1).await.unwrap();
    door.publish_retained(&2).await.unwrap();
    assert_eq!(next(&mut own).await, ("door:barn".into(), 1, false));
    assert_eq!(next(&mut door.subscribe_all()).await, ("door:barn".into(), 2, true));

    // The board may get a message from just before its first subscription as a new one, and the one before it, too.
    let mut first = meshes[1].topic("door:*").unwrap().subscribe();
    while next(&mut first).await.1 != 2 {}

    // The publisher may not notice this restart, after which the board has the same subscription as before.
    meshes.restart(1).await.unwrap();
    let mut first = meshes[1].topic("door:*").unwrap().subscribe();
    let (topic, value, _) = next(&mut first).await;
    assert_eq!((&*topic, value), ("door:barn", 2));

    let mut second = meshes[1].topic("door:barn").unwrap().subscribe();
    assert_eq!(next(&mut second).await, ("door:barn".into(), 2, true));
    door.publish(&3).await.unwrap();
    assert_eq!(next(&mut second).await, ("door:barn".into(), 3, false));
    let mut third = meshes[1].topic("door:barn").unwrap().subscribe();
    assert_eq!(next(&mut third).await, ("door:barn".into(), 2, true));

    door.clear_retained().await.unwrap();
    door.publish(&4).await.unwrap();
    assert_eq!(next(&mut second).await, ("door:barn".into(), 4, false));
    assert!(!has_copy(&meshes[0], "door:*") && !has_copy(&meshes[1], "door:*"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_copy_of_a_retained_message_outlasts_a_crash_of_its_publisher_until_the_restart() {
    let mut meshes = in_memory(2).await;
    let mut heard = meshes[0].topic("t").unwrap().subscribe();
    meshes[1].topic("t").unwrap().publish_retained(&1).await.unwrap();
    assert_eq!(next(&mut heard).await.1, 1);

    meshes.crash(1);
    meshes.meet(1).await.unwrap();
    assert!(has_copy(&meshes[0], "t"));

    meshes.restart(1).await.unwrap();
    super::until("the copy has ended", async || !has_copy(&meshes[0], "t")).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_board_retains_a_limited_number_of_messages_and_bytes() {
    let meshes = in_memory(1).await;
    let topic = |number: usize| meshes[0].topic::<Raw>(&number.to_string()).unwrap();
    for (bytes, fitting) in [(16 << 10, 64), (0, 512)] {
        let message = Raw(vec![7; bytes]);
        for number in 0..fitting {
            topic(number).publish_retained(&message).await.unwrap();
        }
        let refused = topic(fitting).publish_retained(&message).await;
        assert!(matches!(refused, Err(PublishError::TooManyRetained { .. })), "{refused:?}");

        topic(0).publish_retained(&message).await.unwrap();
        topic(0).clear_retained().await.unwrap();
        topic(fitting).publish_retained(&message).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn raw_bytes_travel_unchanged_and_an_unreadable_message_keeps_them() {
    let meshes = in_memory(2).await;
    let mut raw = meshes[1].topic::<Raw>("t").unwrap().subscribe();
    let mut typed = meshes[1].topic::<u32>("t").unwrap().subscribe();
    let (from, bytes) = (meshes[0].id(), Raw(vec![0, 255, b'"']));
    meshes[0].topic("t").unwrap().publish(&bytes).await.unwrap();
    meshes[0].topic("t").unwrap().publish(&21).await.unwrap();

    assert!(matches!(typed.next().await, Some(Heard::Garbled(..))));
    assert_eq!(typed.bytes(), bytes.0);
    assert_eq!(raw.next().await, Some(Heard::Message(from, bytes)));
    assert_eq!(raw.next().await, Some(Heard::Message(from, Raw(b"21".to_vec()))));
}

#[tokio::test(flavor = "multi_thread")]
async fn metadata_and_labels_reach_all_members_also_after_their_restart() {
    let mut meshes = hedgerow::Meshes::builder(2).label(0, "site", "barn").start().await.unwrap();
    let mut changes = meshes[1].member_changes();
    (0..100).for_each(|number| meshes[0].set_meta("count", &number.to_string()).unwrap());
    meshes[0].set_meta("long", &"x".repeat(4000)).unwrap();
    let refused = meshes[0].set_meta("more", &"x".repeat(100));
    assert!(matches!(refused, Err(MeshError::Limit(Limit::MetaBytes))));
    assert!(matches!(meshes[0].set_meta(".maps", ""), Err(MeshError::InvalidName(_))));
    while changes.next().await.unwrap().meta().len() != 2 {}
    meshes.restart(1).await.unwrap();
    meshes[0].remove_meta("long");
    let members = meshes[1]
        .until(|all| all[0].meta().len() == 1 && !all[0].labels().is_empty())
        .await
        .unwrap();
    assert_eq!((&*members[0].meta()["count"], &*members[0].labels()["site"]), ("99", "barn"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_of_the_events_hears_an_application() {
    let mesh = crate::host::Mesh::new();
    let (founder, folder) = (mesh.found().await, hedgerow_testkit::temp_dir());
    let mut events = founder.client().events();
    let board = hedgerow::Mesh::builder()
        .name("app")
        .data_dir(folder.path())
        .listen("/ip4/127.0.0.1/tcp/0");
    let app = board.ticket(mesh.ticket(0, &[&founder]).await).start().await.unwrap();
    app.joined().await.unwrap();
    app.topic("t").unwrap().publish(&1).await.unwrap();
    let is_message = |it| matches!(it, super::Event::Topic { .. });
    while !matches!(events.next().await.unwrap(), super::Observed::Event(it) if is_message(it.event.clone()))
    {
    }
}
