//! Clients of a service that know only one board, or have a board of their own.

use std::sync::Arc;
use std::time::Duration;

use hedgerow::Mesh;
use hedgerow::mesh::{
    Active, BoxFuture, Checkpoint, Class, Fault, Hosted, LeasePreset, MeshError, Resolved, Restored,
};
use hedgerow_testkit::temp_dir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::time::timeout;

use super::until_standby_is_ready;
use crate::host::until;

/// Each board has an address of its own, 127.0.0.N, so that all of them can answer on one port.
const FIRST: usize = 21;
const PORT: u16 = 28_411;

/// Echoes datagrams. Sends one byte on each connection and closes it.
struct Echo;

impl Hosted for Echo {
    fn checkpoint(&self, out: &mut Checkpoint) -> Result<(), Fault> {
        Ok(out.put("empty", b"")?)
    }

    fn restore(_: &Restored) -> Result<Self, Fault> {
        Ok(Self)
    }

    fn run(self: Arc<Self>, ctx: Active) -> BoxFuture<'static, Result<(), Fault>> {
        Box::pin(async move {
            let own = ("0.0.0.0", ctx.port("echo").unwrap_or_default());
            let (datagrams, connections) =
                (UdpSocket::bind(own).await?, TcpListener::bind(own).await?);
            let mut datagram = [0; 64];
            loop {
                tokio::select! {
                    () = ctx.fenced() => return Ok(()),
                    received = datagrams.recv_from(&mut datagram) => {
                        let (length, client) = received?;
                        datagrams.send_to(&datagram[..length], client).await?;
                    }
                    accepted = connections.accept() => accepted?.0.write_u8(7).await?,
                }
            }
        })
    }
}

/// Sends datagrams to a board until one comes back.
async fn until_echo(board: usize) {
    let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    socket.connect((format!("127.0.0.{}", FIRST + board), PORT)).await.unwrap();
    until("a datagram comes back", async || {
        let mut answer = [0; 64];
        let _ = socket.send(b"hello").await;
        let got = timeout(Duration::from_millis(100), socket.recv(&mut answer)).await;
        matches!(got, Ok(Ok(5)))
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn datagrams_and_connections_follow_the_service() {
    let folder = temp_dir();
    let mut boards: Vec<Mesh> = Vec::new();
    for number in 0..3 {
        let board = Mesh::builder()
            .name(&format!("board-{number}"))
            .data_dir(folder.path().join(number.to_string()))
            .class(Class::Hi)
            .leases(LeasePreset::Sd)
            .danger_keep_program_past_lease()
            .listen(&format!("/ip4/127.0.0.{}/tcp/0", FIRST + number));
        let board = match boards.first() {
            None => board.found("home").start().await.unwrap(),
            Some(first) => board.ticket(first.invite(None).unwrap()).start().await.unwrap(),
        };
        boards.push(board);
    }
    boards[0].until(|members| members.up() == 3).await.unwrap();
    for board in &boards {
        let echo = board.service("echo").port("echo", 0).publish("echo", PORT);
        echo.host(Echo).await.unwrap();
    }
    until_standby_is_ready(&boards[0]).await;
    for board in 0..3 {
        until_echo(board).await;
        // The same client again, over its session.
        until_echo(board).await;
    }

    let Resolved { board: active, endpoints, .. } = boards[0].resolve("echo").await.unwrap();
    let died = boards.iter().position(|board| board.name() == active).unwrap();
    drop(boards.remove(died));
    // The tasks of a dropped board end a moment later. A connection that still reaches them breaks.
    until("its port is closed", async || TcpStream::connect(&endpoints["echo"]).await.is_err())
        .await;
    let caller = boards[0].client("echo");
    let mut stream = caller.connect().await.expect("it waits for the takeover");
    assert_eq!(stream.read_u8().await.unwrap(), 7);
    assert_ne!(boards[0].resolve("echo").await.unwrap().board, active);
    until_echo((died + 1) % 3).await;

    let unknown_port = caller.port("admin").timeout(Duration::ZERO).connect().await;
    assert!(matches!(unknown_port, Err(MeshError::Refused { code, .. }) if code == "no-such-port"));
}
