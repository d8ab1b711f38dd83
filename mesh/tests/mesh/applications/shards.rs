//! Callers of a hosted service with several shards.

use std::collections::BTreeSet;
use std::sync::Mutex;

use super::*;

/// Answers each byte with the number of its shard. The byte 1 makes it refuse new clients.
struct Numbered;

impl Hosted for Numbered {
    fn checkpoint(&self, _: &mut Checkpoint) -> Result<(), Fault> {
        Ok(())
    }

    fn run(self: Arc<Self>, ctx: Active) -> BoxFuture<'static, Result<(), Fault>> {
        Box::pin(async move {
            let listener = TcpListener::bind(("127.0.0.1", ctx.port("tcp").unwrap_or(0))).await?;
            let (mut listener, shard) = (Some(listener), u8::try_from(ctx.shard())?);
            ctx.ready();
            while let Some(open) = &listener {
                let (mut client, _) = tokio::select! {
                    () = ctx.fenced() => return Ok(()),
                    accepted = open.accept() => accepted?,
                };
                let Ok(byte) = client.read_u8().await else { continue };
                listener.take_if(|_| byte == 1);
                client.write_u8(shard).await?;
            }
            ctx.fenced().await;
            Ok(())
        })
    }
}

/// Connects `clients` times, and returns the sorted numbers of the shards that have answered.
async fn answers(mesh: &Mesh, name: &str, byte: u8, clients: usize) -> Vec<u8> {
    let mut shards = Vec::new();
    for _ in 0..clients {
        let mut stream = mesh.client(name).timeout(Duration::ZERO).connect().await.unwrap();
        stream.write_u8(byte).await.unwrap();
        shards.push(stream.read_u8().await.unwrap());
    }
    shards.sort_unstable();
    shards
}

#[tokio::test(flavor = "multi_thread")]
async fn shards_take_turns_and_one_that_refuses_costs_no_client() {
    // The clients do not retry, so no stall of a busy machine may end a lease.
    let meshes = Meshes::builder(3).leases(LeasePreset::Wan).start().await.unwrap();
    for mesh in meshes.iter() {
        let service = mesh.service("queue").port("tcp", 0).shards(3).resolve_when_ready();
        service.host_with(Numbered, |_, _| Ok(Numbered)).await.unwrap();
    }
    let mesh = &meshes[0];
    for name in ["queue.0", "queue.1", "queue.2"] {
        with_timeout("each shard serves", mesh.follow(name).next()).await.unwrap();
    }
    // On a busy machine, a shard that answers slowly misses some turns. The tests of the picker check the exact order.
    let seen = Mutex::new(BTreeSet::new());
    until("each shard gets a turn", async || {
        let shards = answers(mesh, "queue", 0, 3).await;
        let mut seen = seen.lock().unwrap();
        seen.extend(shards);
        seen.len() == 3
    })
    .await;
    assert_eq!(answers(mesh, "queue.0", 0, 2).await, [0, 0]);
    let mut boards = BTreeSet::new();
    for _ in 0..3 {
        boards.insert(mesh.resolve("queue").await.unwrap().board);
    }
    assert_eq!(boards.len(), 3);

    assert_eq!(answers(mesh, "queue.2", 1, 1).await, [2]);
    assert!(!answers(mesh, "queue", 0, 6).await.contains(&2));
    assert!(mesh.client("queue.2").timeout(Duration::ZERO).connect().await.is_err());
}
