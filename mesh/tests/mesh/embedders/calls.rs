//! Streams and calls.

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::future::join_all;
use hedgerow::Mesh;
use hedgerow::mesh::{Active, BoxFuture, Checkpoint, Fault, Hosted, Limit, MeshError};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::in_memory;

const LONG: Duration = Duration::from_secs(60);

#[tokio::test(flavor = "multi_thread")]
async fn a_stream_names_its_peer_and_a_crash_is_no_end_of_file() {
    let mut meshes = in_memory(2).await;
    let to = meshes[0].id();
    assert!(matches!(meshes[1].open(to, "files").await, Err(MeshError::NotDelivered(_))));
    let mut listener = meshes[0].accept("files").unwrap();
    assert!(matches!(meshes[0].accept("files"), Err(MeshError::InUse(_))));
    let bytes: Vec<u8> = (0..500_000_u32).flat_map(u32::to_le_bytes).collect();
    for from in meshes.iter() {
        let (mut near, mut far) =
            (from.open(to, "files").await.unwrap(), listener.next().await.unwrap());
        assert_eq!((near.peer(), far.peer()), (to, from.id()));
        let (sent, mut arrived) = (bytes.clone(), Vec::new());
        tokio::spawn(async move { near.write_all(&sent).await });
        far.read_to_end(&mut arrived).await.unwrap();
        assert!(arrived == bytes);
    }
    let (mut near, _far) = (meshes[1].open(to, "files").await.unwrap(), listener.next().await);
    meshes.crash(0);
    assert!(near.read_to_end(&mut Vec::new()).await.is_err());
    assert!(listener.next().await.is_none());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failed_call_says_whether_it_may_have_had_an_effect() {
    let meshes = in_memory(2).await;
    let (to, from) = (meshes[0].id(), &meshes[1]);
    let mut requests = meshes[0].serve::<u8, u8>("valve").unwrap();
    let late = from.call::<u8>(to, "valve", &1, Duration::from_secs(3));
    let (late, unanswered) = tokio::join!(late, requests.next());
    assert!(matches!(late, Err(MeshError::OutcomeUnknown(_))), "{late:?}");
    assert_eq!(unanswered.unwrap().1.peer(), from.id());
    tokio::spawn(requests.for_each(async |_| {}));
    assert!(matches!(
        from.call::<u8>(to, "valve", &1, Duration::MAX).await,
        Err(MeshError::OutcomeUnknown(_))
    ));
    assert!(matches!(from.call::<u8>(to, "valve", "one", LONG).await, Err(MeshError::Json(_))));
    assert!(matches!(
        from.call::<u8>(to, "other", &1, LONG).await,
        Err(MeshError::NotDelivered(_))
    ));
    let large = from.call::<u8>(to, "valve", &"x".repeat(256 << 10), LONG).await;
    assert!(matches!(large, Err(MeshError::Limit(Limit::CallBytes))));
}

#[tokio::test(flavor = "multi_thread")]
async fn many_calls_can_wait_at_once() {
    let meshes = in_memory(2).await;
    let requests = meshes[0].serve::<String, String>("echo").unwrap();
    let texts: Vec<_> =
        (0..600).map(|it| "x".repeat(if it == 0 { (256 << 10) - 2 } else { it })).collect();
    let calls =
        join_all(texts.iter().map(|it| meshes[1].call::<String>(meshes[0].id(), "echo", it, LONG)));
    let answer = async {
        let all: Vec<_> = requests.take(texts.len()).collect().await;
        all.into_iter().for_each(|(text, responder)| responder.send(&text).unwrap());
    };
    assert!(tokio::join!(calls, answer).0.into_iter().map(Result::unwrap).eq(texts));
}

/// Answers with the name of its board. It has no port.
struct Where(Mesh);

impl Hosted for Where {
    fn checkpoint(&self, out: &mut Checkpoint) -> Result<(), Fault> {
        Ok(out.put("nothing", b"")?)
    }

    fn run(self: Arc<Self>, ctx: Active) -> BoxFuture<'static, Result<(), Fault>> {
        Box::pin(async move {
            let requests = self.0.serve::<(), &str>("board")?.take_until(ctx.fenced());
            requests.for_each(async |((), it)| it.send(&self.0.name()).unwrap()).await;
            Ok(())
        })
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn no_call_to_a_service_fails_while_the_service_moves() {
    let (meshes, mut services) = (in_memory(3).await, Vec::new());
    for mesh in meshes.iter() {
        services.push(
            mesh.service("where")
                .host_with(Where(mesh.share()), |_, it| Ok(Where(it)))
                .await
                .unwrap(),
        );
    }
    let ask = async |from: &Mesh| {
        from.client("where").timeout(LONG).call::<String>("board", &()).await.unwrap()
    };
    let first = ask(&meshes[0]).await;
    let calls = join_all(meshes.iter().map(async |from| {
        while ask(from).await == first {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }));
    let hand_over = async {
        while services[0].hand_over().await.is_err() {
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    };
    tokio::join!(calls, hand_over);
}

#[tokio::test(flavor = "multi_thread")]
async fn too_many_streams_are_refused_and_do_not_stop_a_queue() {
    let (meshes, mut open) = (in_memory(2).await, Vec::new());
    let mut listener = meshes[0].accept("idle").unwrap();
    let refusal = loop {
        match meshes[1].open(meshes[0].id(), "idle").await {
            Ok(near) => open.push((near, listener.next().await)),
            Err(refusal) => break refusal,
        }
    };
    assert!(matches!((open.len(), &refusal), (512, MeshError::Limit(Limit::Inbound))), "{refusal}");
    meshes[1].queue("q").unwrap().send(&1).await.unwrap();
    meshes[0].queue::<u8>("q").unwrap().receive().unwrap().next().await.unwrap().ack();
}
