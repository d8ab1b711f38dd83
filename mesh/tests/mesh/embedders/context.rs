//! What a service inside a program gets in addition to its state: a handle to its board, and connections and tasks that
//! end with the service.

use std::io::ErrorKind;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use futures::StreamExt;
use hedgerow::Mesh;
use hedgerow::mesh::{
    Active, BoxFuture, Checkpoint, Connection, Fault, Hosted, LeasePreset, MeshError,
};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use super::{in_memory, in_memory_with_leases, until_standby_is_ready};
use crate::host::until;

/// The instructions of a test, and what its services report.
#[derive(Default)]
struct Controls {
    /// Allows the service to report that it is ready.
    may_be_ready: AtomicBool,
    /// The number of iterations of the service's background task.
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
            while !self.controls.may_be_ready.load(Ordering::SeqCst) {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
            ctx.ready();
            loop {
                let (client, _) = tokio::select! {
                    () = ctx.fenced() => return Ok(()),
                    accepted = listener.accept() => accepted?,
                };
                // A detached task, as a web framework would spawn it.
                tokio::spawn(serve_client(client, self.mesh.name().to_owned()));
            }
        })
    }
}

/// Answers each byte with the name of the board.
async fn serve_client(mut client: Connection, name: String) -> std::io::Result<()> {
    while client.read_u8().await? != 0 {
        client.write_all(name.as_bytes()).await?;
    }
    Ok(())
}

async fn query_board(client: &mut TcpStream) -> Option<String> {
    let mut answer = [0; 7];
    client.write_u8(1).await.ok()?;
    client.read_exact(&mut answer).await.ok()?;
    String::from_utf8(answer.to_vec()).ok()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_service_is_found_when_it_is_ready_and_its_connections_and_tasks_end_with_it() {
    // The service must not restart before the crash. With shorter leases, a stall of a busy computer is enough for that.
    let mut meshes = in_memory_with_leases(3, LeasePreset::Wan).await;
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
    let has_ticked = |controls: &Arc<Controls>| controls.ticks.load(Ordering::SeqCst) > 0;
    until("it runs", async || controls.iter().any(has_ticked)).await;
    until("board 0 knows that it runs", async || {
        meshes[0].services().await.unwrap().iter().any(|service| service.state == "running")
    })
    .await;
    tokio::time::sleep(Duration::from_millis(200)).await;
    let early = meshes[0].resolve("porter").await;
    assert!(matches!(&early, Err(MeshError::Refused { code, .. }) if code == "not-serving"));
    assert_eq!(meshes[0].services().await.unwrap()[0].state, "running");

    controls.iter().for_each(|controls| controls.may_be_ready.store(true, Ordering::SeqCst));
    let watcher = meshes[0].share();
    let mut locations = watcher.follow("porter");
    let first = locations.next().await.unwrap();
    let mut client = TcpStream::connect(&first.endpoints["tcp"]).await.unwrap();
    assert_eq!(query_board(&mut client).await.as_ref(), Some(&first.board));

    let active = meshes.position(&first.board).unwrap();
    let observer = (active + 1) % 3;
    let mut locations = meshes[observer].follow("porter");
    assert_eq!(locations.next().await.unwrap(), first);
    until_standby_is_ready(&meshes[active]).await;
    meshes.crash(active);
    let closed = tokio::time::timeout(Duration::from_secs(10), client.read_u8()).await;
    let closed = closed.expect("the connection ends with the service").unwrap_err();
    assert!(
        matches!(closed.kind(), ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset),
        "{closed}"
    );
    let ticks = controls[active].ticks.load(Ordering::SeqCst);
    let second = locations.next().await.unwrap();
    assert_ne!(second.board, first.board);
    assert_eq!(controls[active].ticks.load(Ordering::SeqCst), ticks, "and so does its task");
    let mut client = TcpStream::connect(&second.endpoints["tcp"]).await.unwrap();
    assert_eq!(query_board(&mut client).await, Some(second.board));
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
