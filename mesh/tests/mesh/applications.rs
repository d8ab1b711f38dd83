//! The library in an application. The boards use an in-memory transport, but have the same keys as real boards.

mod policies;
mod releases;
mod shards;

use std::future::Future;
use std::io::ErrorKind;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use futures::{Stream, StreamExt};
use hedgerow::mesh::{
    Active, BoxFuture, Checkpoint, Event, Fault, Hosted, LeasePreset, MeshError, MeshesBuilder,
    Observed, ServiceChange, ServiceState, Standing,
};
use hedgerow::{Mesh, Meshes};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;
use tokio::time::{sleep, timeout};

use crate::host::until;

fn boards(count: usize) -> MeshesBuilder {
    Meshes::builder(count).leases(LeasePreset::Sd)
}

/// Panics if `work` hangs.
async fn with_timeout<T>(what: &str, work: impl Future<Output = T>) -> T {
    timeout(Duration::from_secs(40), work).await.unwrap_or_else(|_| panic!("never: {what}"))
}

/// Waits until any board may fail: three boards vote, and the only service has a standby.
async fn until_fault_tolerant(mesh: &Mesh) {
    until("any board may fail", async || {
        let status = mesh.status().await.unwrap();
        let all_vote = status.master.as_ref().is_some_and(|master| master.voters_up == 3);
        all_vote && status.workloads.iter().any(|it| it.ready && it.current && it.fill.is_none())
    })
    .await;
}

/// The next change to this state.
async fn next_change_to(
    changes: &mut (impl Stream<Item = ServiceChange> + Unpin),
    state: Option<ServiceState>,
) -> ServiceChange {
    let mut wanted = changes.filter(|change| std::future::ready(change.state == state));
    with_timeout("the state of the service changes", wanted.next()).await.unwrap()
}

/// A service that sends each client one byte and then nothing. Its connections stay open after it has stopped, like
/// those of a board without power.
#[derive(Clone, Default)]
struct Silent {
    clients: Arc<AtomicU32>,
}

impl Hosted for Silent {
    fn checkpoint(&self, _: &mut Checkpoint) -> Result<(), Fault> {
        Ok(())
    }

    fn run(self: Arc<Self>, ctx: Active) -> BoxFuture<'static, Result<(), Fault>> {
        Box::pin(async move {
            let listener = TcpListener::bind(("127.0.0.1", ctx.port("tcp").unwrap_or(0))).await?;
            ctx.ready();
            loop {
                let (mut client, _) = tokio::select! {
                    () = ctx.fenced() => return Ok(()),
                    accepted = listener.accept() => accepted?,
                };
                let clients = self.clients.clone();
                clients.fetch_add(1, Ordering::SeqCst);
                tokio::spawn(async move {
                    let _ = client.write_u8(7).await;
                    while client.read_u8().await.is_ok() {}
                    clients.fetch_sub(1, Ordering::SeqCst);
                });
            }
        })
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restarted_board_counts_a_board_as_up_only_after_contact() {
    let mut meshes = boards(3).start().await.unwrap();
    // After a clean shutdown, the board's journal lists both other boards.
    meshes.shutdown(1).await;
    (0..3).for_each(|board| meshes.crash(board));
    meshes.restart(1).await.unwrap();
    let alone = meshes[1].members();
    assert_eq!((alone.len(), alone.up()), (3, 1), "{alone:?}");
    meshes.restart(0).await.unwrap();
    let two =
        with_timeout("they meet", meshes[1].until(|members| members.up() >= 2)).await.unwrap();
    assert_eq!(two.named("board-0").unwrap().standing, Standing::Up);
    assert_eq!(two.up(), 2, "{two:?}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "exhaustive"]
async fn a_restarted_board_of_a_large_mesh_also_counts_boards_without_a_connection() {
    let mut meshes = Meshes::builder(14).leases(LeasePreset::Wan).start().await.unwrap();
    meshes.shutdown(9).await;
    meshes.restart(9).await.unwrap();
    let all =
        with_timeout("all count", meshes[9].until(|members| members.up() == 14)).await.unwrap();
    assert!(all.iter().any(|member| !member.met), "{all:?}");
}

/// The futures of the API are `Send`, so an application can await them in any task.
#[expect(dead_code, reason = "compiling it is the test")]
fn futures_can_move_between_threads(mut mesh: Mesh, service: &hedgerow::Service) {
    fn send(_: impl Send) {}
    send((Mesh::memory(1), Mesh::builder().start(), mesh.joined(), mesh.until(|_| true)));
    send((mesh.client("").connect(), mesh.service("").host(Silent::default())));
    send((service.declared(), service.stop()));
    send(mesh.stopped());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_partition_moves_a_service_and_ends_the_streams_of_its_epoch() {
    let labelled = boards(3).label(1, "app", "yes").label(2, "app", "yes");
    let mut meshes = labelled.start().await.unwrap();
    let mut changes = meshes[0].service_changes();
    let (silent, mut services) = (Silent::default(), Vec::new());
    for mesh in meshes.iter() {
        let service = mesh.service("mute").port("tcp", 0).only_where("app", "yes");
        let (first, silent) = (silent.clone(), silent.clone());
        let hosted = service.resolve_when_ready().host_with(first, move |_, _| Ok(silent.clone()));
        services.push(hosted.await.unwrap());
    }
    let first = next_change_to(&mut changes, Some(ServiceState::Running)).await;
    assert_ne!(first.board, "board-0", "it lacks the label");
    until_fault_tolerant(&meshes[0]).await;

    let caller = meshes[0].client("mute");
    let mut closed = caller.connect().await.unwrap();
    assert_eq!(closed.read_u8().await.unwrap(), 7);
    let mut stream = caller.connect().await.unwrap();
    assert_eq!(stream.read_u8().await.unwrap(), 7);
    drop(closed);
    until("a dropped stream is closed", async || silent.clients.load(Ordering::SeqCst) == 1).await;

    stream.write_all(b"a request").await.unwrap();
    let resolved = meshes[0].resolve("mute").await.unwrap();
    meshes.cut(&[meshes.position(&resolved.board).unwrap()]);
    let ended = with_timeout("the stream ends", stream.read_u8()).await.unwrap_err();
    assert_eq!(ended.kind(), ErrorKind::ConnectionReset, "{ended}");
    assert!(stream.write_all(b"more").await.is_err());
    let mut second = first;
    while second.epoch <= resolved.epoch {
        second = next_change_to(&mut changes, Some(ServiceState::Running)).await;
    }
    assert!(![&*resolved.board, "board-0"].contains(&&*second.board), "{second:?}");

    let mut stream = caller.connect().await.unwrap();
    meshes.heal();
    meshes.meet(3).await.unwrap();
    assert_eq!(stream.read_u8().await.unwrap(), 7, "other changes do not end a stream");
    services[0].remove().await.unwrap();
    assert_eq!(next_change_to(&mut changes, None).await.service, "mute");
    assert!(with_timeout("the stream ends", stream.read_u8()).await.is_err());
}

#[tokio::test(flavor = "multi_thread")]
async fn an_expired_ticket_ends_all_waiting_with_advice_for_programs() {
    let mut meshes = boards(1).start().await.unwrap();
    let ticket = meshes[0].invite_operator(Some(Duration::from_secs(1))).unwrap();
    // The ticket expires. Clocks count whole seconds.
    sleep(Duration::from_secs(3)).await;
    meshes.cut(&[0]);
    let folder = hedgerow_testkit::temp_dir();
    let address = format!("/memory/{}", u64::from(std::process::id()) * 2);
    let late = Mesh::builder().name("late").data_dir(folder.path()).listen(&address);
    let mut late = late.ticket(ticket).start().await.unwrap();
    let mut events = late.events();
    let host = async |mesh: &Mesh| {
        mesh.service("mute").host_with(Silent::default(), |_, _| Ok(Silent::default())).await
    };
    let service = host(&late).await.expect("no board has answered yet");
    meshes.heal();

    let errors = [
        with_timeout("until", late.until(|members| members.up() > 1)).await.unwrap_err(),
        with_timeout("declared", service.declared()).await.unwrap_err(),
        late.client("mute").connect().await.unwrap_err(),
        host(&late).await.unwrap_err(),
        with_timeout("stopped", late.stopped()).await,
    ];
    assert!(errors.iter().all(|it| matches!(it, MeshError::NotAdmitted(_))), "{errors:?}");
    assert!(matches!(service.stop().await, Err(MeshError::NoOperator)));
    let logged = loop {
        if let Observed::Event(happened) = events.next().await.unwrap()
            && matches!(happened.event, Event::RefusedBy { .. })
        {
            break happened.text;
        }
    };
    for output in [errors[0].to_string(), logged, late.status().await.unwrap().view_why.clone()] {
        assert!(output.contains("expired") && output.contains("`Mesh::invite`"), "{output}");
        assert!(!output.contains("`hedgerow"), "{output}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_application_receives_the_metrics_of_all_boards() {
    let meshes = boards(2).start().await.unwrap();
    let mut messages = meshes[0].telemetry("telemetry:*:memory");
    for board in [&meshes[0], &meshes[1]] {
        let topic = format!("telemetry:{}:memory", board.name());
        with_timeout("the board is heard", async {
            while let Some(hedgerow::mesh::Heard::Message(from, bytes)) = messages.next().await {
                assert!(bytes > 0.0 && messages.topic().ends_with(":memory"));
                if from == board.id() {
                    return assert_eq!(messages.topic(), topic);
                }
            }
            panic!("the stream has ended");
        })
        .await;
    }
}
