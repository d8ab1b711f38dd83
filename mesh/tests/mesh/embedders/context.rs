//! What a service is given beside its state: its board, its connections and its tasks.

use std::io::ErrorKind;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use futures::StreamExt;
use hedgerow::Mesh;
use hedgerow::mesh::{Active, BoxFuture, Checkpoint, Connection, Fault, Hosted, MeshError};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use super::in_memory;
use crate::host::until;

/// The instructions of a test, and what its services report.
#[derive(Default)]
struct Controls {
    /// The service may say that it is ready.
    is_open: AtomicBool,
    /// How often the task beside `run` has worked.
    ticks: AtomicU64,
}

/// A greeter tells its clients on which board it runs.
struct Greeter {
    mesh: Mesh,
    controls: Arc<Controls>,
}

impl Hosted for Greeter {
    fn checkpoint(&self, _: &mut Checkpoint) -> Result<(), Fault> {
        Ok(())
    }

    fn restore(_: &hedgerow::Restored) -> Result<Self, Fault> {
        Err("it needs a board".into())
    }

    fn run(self: Arc<Self>, ctx: Active) -> BoxFuture<'static, Result<(), Fault>> {
        Box::pin(async move {
            let port = ctx.port("tcp").unwrap();
            let listener = ctx.guard(TcpListener::bind(("127.0.0.1", port)).await?);
            let controls = self.controls.clone();
            ctx.spawn(async move {
                loop {
                    controls.ticks.fetch_add(1, Ordering::SeqCst);
                    tokio::time::sleep(Duration::from_millis(10)).await;
                }
            });
            while !self.controls.is_open.load(Ordering::SeqCst) {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
            ctx.ready();
            loop {
                let (client, _) = tokio::select! {
                    () = ctx.fenced() => return Ok(()),
                    accepted = listener.accept() => accepted?,
                };
                // As a web framework does: nobody ends this task.
                tokio::spawn(talk(client, self.mesh.name().to_owned()));
            }
        })
    }
}

/// Answers each byte with the name of the board.
async fn talk(mut client: Connection, name: String) -> std::io::Result<()> {
    while client.read_u8().await? != 0 {
        client.write_all(name.as_bytes()).await?;
    }
    Ok(())
}

async fn ask(client: &mut TcpStream) -> Option<String> {
    let mut answer = [0; 7];
    client.write_u8(1).await.ok()?;
    client.read_exact(&mut answer).await.ok()?;
    String::from_utf8(answer.to_vec()).ok()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_service_is_found_when_it_is_ready_and_its_connections_and_tasks_end_with_it() {
    let mut meshes = in_memory(3).await;
    let controls: Vec<Arc<Controls>> = meshes.iter().map(|_| Arc::default()).collect();
    for (mesh, controls) in meshes.iter().zip(&controls) {
        let make = {
            let controls = controls.clone();
            move |mesh| Ok(Greeter { mesh, controls: controls.clone() })
        };
        let first = make(mesh.share()).unwrap();
        let greeter = mesh.service("porter").port("tcp", 0).resolve_when_ready();
        greeter.host_with(first, move |_, mesh| make(mesh)).await.unwrap();
    }
    let works = |controls: &Arc<Controls>| controls.ticks.load(Ordering::SeqCst) > 0;
    until("it runs", async || controls.iter().any(works)).await;
    tokio::time::sleep(Duration::from_millis(200)).await;
    let early = meshes[0].resolve("porter").await;
    assert!(matches!(&early, Err(MeshError::Refused { code, .. }) if code == "not-serving"));
    assert_eq!(meshes[0].services().await.unwrap()[0].state, "running");

    controls.iter().for_each(|controls| controls.is_open.store(true, Ordering::SeqCst));
    let watcher = meshes[0].share();
    let mut places = watcher.follow("porter");
    let first = places.next().await.unwrap();
    let mut client = TcpStream::connect(&first.endpoints["tcp"]).await.unwrap();
    assert_eq!(ask(&mut client).await.as_ref(), Some(&first.board));

    let active = meshes.position(&first.board).unwrap();
    let watches = (active + 1) % 3;
    let mut places = meshes[watches].follow("porter");
    assert_eq!(places.next().await.unwrap(), first);
    until("another board could take over", async || {
        meshes[active].services().await.unwrap().iter().any(|service| service.ready)
    })
    .await;
    meshes.crash(active);
    let cut = tokio::time::timeout(Duration::from_secs(10), client.read_u8()).await;
    let cut = cut.expect("the connection ends with the service").unwrap_err();
    assert!(matches!(cut.kind(), ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset), "{cut}");
    let ticks = controls[active].ticks.load(Ordering::SeqCst);
    let second = places.next().await.unwrap();
    assert_ne!(second.board, first.board);
    assert_eq!(controls[active].ticks.load(Ordering::SeqCst), ticks, "and so does its task");
    let mut client = TcpStream::connect(&second.endpoints["tcp"]).await.unwrap();
    assert_eq!(ask(&mut client).await, Some(second.board));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_shared_mesh_ends_with_its_board() {
    let meshes = in_memory(1).await;
    let mut shared = meshes[0].share();
    drop(meshes[0].share());
    assert_eq!(shared.members().up(), 1, "dropping a share does nothing");
    shared.share().shutdown().await;
    assert!(matches!(shared.stopped().await, MeshError::Gone));
    assert!(matches!(meshes[0].services().await, Err(MeshError::Gone)));
}
