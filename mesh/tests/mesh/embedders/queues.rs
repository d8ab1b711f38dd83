//! Queues.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::StreamExt;
use hedgerow::mesh::{LeasePreset, Limit, MeshError};
use hedgerow::{Meshes, NodeId};

use super::in_memory;

#[tokio::test(flavor = "multi_thread")]
async fn messages_wait_through_a_restart_and_come_again_until_they_are_acknowledged() {
    let mut meshes = in_memory(2).await;
    let (queue, all) = (meshes[1].queue::<u32>("q").unwrap(), Vec::from_iter(0..36_000));
    queue.send_all(&all).await.unwrap();
    queue.set_capacity(queue.pending_bytes().await.unwrap());
    assert!(matches!(queue.send(&0).await, Err(MeshError::Limit(Limit::OutboxBytes))));
    meshes.restart(1).await.unwrap();
    assert!(matches!(queue.send(&0).await, Err(MeshError::Gone)));
    let mut batches = meshes[0].queue::<u32>("q").unwrap().receive().unwrap();
    let (dropped, mut arrived) = (batches.next().await.unwrap().messages().to_vec(), Vec::new());
    while arrived.len() < all.len() {
        let batch = batches.next().await.unwrap();
        assert_eq!(batch.sender(), meshes[1].id());
        arrived.extend_from_slice(batch.messages());
        batch.ack();
    }
    assert!(arrived.starts_with(&dropped) && arrived.is_sorted_by(|a, b| a.id < b.id));
    assert!(arrived.into_iter().map(|it| it.value.unwrap()).eq(all));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_full_outbox_shows_on_each_board_and_keeps_its_board_from_leaving() {
    let meshes = Meshes::builder(2).leases(LeasePreset::Wan).start().await.unwrap();
    let until_reported = async |is_expected: bool| {
        let is_full =
            |it: &hedgerow::mesh::MeshProblem| it.code == "outbox-full" && it.subject == "board-1";
        while meshes[0].status().await.unwrap().problems.unwrap().iter().any(is_full) != is_expected
        {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };

    // Of these calls, which share their syncs, exactly the first ten fit.
    let queue = meshes[1].queue::<&str>("q").unwrap();
    queue.set_capacity(10 * (35 + 6));
    let sent = futures::future::join_all((0..20).map(|_| queue.send(&"text"))).await;
    assert!(sent.iter().map(Result::is_ok).eq((0..20).map(|index| index < 10)));
    until_reported(true).await;
    std::fs::write(meshes[1].data_dir().join("hosted/.queues/stray"), "").unwrap();
    let refusal = meshes[1].leave().await.unwrap_err();
    assert!(
        matches!(refusal, MeshError::Refused { message, .. } if message.contains("the queue `q`"))
    );

    // A receiver that expects another type still gets the bytes.
    let batch = meshes[0].queue::<u32>("q").unwrap().receive().unwrap().next().await.unwrap();
    assert!(batch.messages().iter().all(|it| it.value.is_err() && it.json == r#""text""#));
    batch.ack();
    until_reported(false).await;
}

#[derive(Default)]
struct Sensor {
    next: u32,
    stored: Vec<u32>,
    last_id: u64,
    handled: Vec<u32>,
}

#[tokio::test(flavor = "multi_thread")]
async fn no_message_is_lost_or_overtaken_under_random_faults() {
    let mut meshes = Meshes::builder(3).seed(3).start().await.unwrap();
    let sensors = Arc::new(Mutex::new(BTreeMap::<NodeId, Sensor>::new()));
    let of_boards = sensors.clone();
    meshes.run_on_each(move |mesh| {
        let sensors = of_boards.clone();
        async move {
            let queue = mesh.queue::<u32>("q")?;
            let receive = async {
                while let Ok(leader) = mesh.lead("receiver").await {
                    let mut batches = std::pin::pin!(queue.receive()?.take_until(leader.fenced()));
                    while let Some(batch) = batches.next().await {
                        let mut sensors = sensors.lock().unwrap();
                        let sensor = sensors.get_mut(&batch.sender()).unwrap();
                        for message in batch.messages() {
                            sensor.handled.extend(
                                (message.id > sensor.last_id)
                                    .then(|| message.value.clone().unwrap()),
                            );
                            sensor.last_id = sensor.last_id.max(message.id);
                        }
                        batch.ack();
                    }
                }
                Ok::<_, MeshError>(())
            };
            let measure = async {
                loop {
                    let value = sensors
                        .lock()
                        .unwrap()
                        .entry(mesh.id())
                        .and_modify(|it| it.next += 1)
                        .or_default()
                        .next;
                    queue.send(&value).await?;
                    sensors.lock().unwrap().get_mut(&mesh.id()).unwrap().stored.push(value);
                    tokio::time::sleep(Duration::from_millis(100)).await;
                }
            };
            futures::future::try_join(receive, measure).await.map(|((), ())| ())
        }
    });
    let faults = meshes.inject_faults(Duration::from_secs(15)).await.unwrap();
    for board in meshes.iter().map(|it| it.id()) {
        let stored = sensors.lock().unwrap()[&board].stored.clone();
        while sensors.lock().unwrap()[&board].handled.last() < stored.last() {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        let handled = &sensors.lock().unwrap()[&board].handled;
        assert!(
            handled.is_sorted_by(|a, b| a < b) && stored.iter().all(|it| handled.contains(it)),
            "{faults:#?}"
        );
    }
}
