//! Strangers (peers without a valid ticket) and misbehaving members. Each test has a mesh of its own, on loopback or in
//! the network namespaces of `hedgerow_lab`.

mod fixture;

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use futures::{AsyncWriteExt as _, StreamExt as _, stream};
use hedgerow::proto::bounded::Text;
use hedgerow::proto::id::Keypair;
use hedgerow::proto::ticket::Ticket;
use hedgerow::proto::wire::Message;
use hedgerow::proto::wire::gossip::{Probe, Publication};
use hedgerow_lab::{Lab, Link, Nat};
use hedgerow_testkit::{Board, Rng, TIMEOUT, until};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::io::AsyncWriteExt as _;
use tokio::net::{TcpSocket, TcpStream};
use tokio::time::{sleep, timeout};

use crate::harness::program::HEDGEROW;
use crate::harness::raw::{
    CONTROL, HELLO, Line, encoded, flip_a_bit, framed, hello, key_of, random_key,
};
use fixture::{Fixture, size, withstands};

const FLOOD: &str = "a flood of messages";

/// Strangers with new keys send these bytes as their hello message, over TCP and QUIC. The target must admit none of
/// them.
async fn strangers(fixture: &Fixture, count: usize, bytes: impl Fn(&mut Rng, &Keypair) -> Vec<u8>) {
    let one = async |number: usize| {
        let mut rng = Rng::new((number as u64) << 32);
        let key = random_key(&mut rng);
        let Ok(mut conn) = Line::dial(&key, fixture.address(number)).await else { return false };
        let _open = conn.write(HELLO, &bytes(&mut rng, &key)).await;
        while let Some(message) = timeout(TIMEOUT, conn.receive()).await.unwrap() {
            assert!(matches!(message, Message::Refused(_)), "{message:?}");
        }
        true
    };
    let connected: Vec<bool> = stream::iter(0..count).map(one).buffer_unordered(24).collect().await;
    let connected = connected.iter().filter(|it| **it).count();
    print!("{connected} of {count} connected, ");
    assert!(connected >= count.min(500) / 2);
    assert_eq!(fixture.boards[0].json(&["nodes"]).as_array().unwrap().len(), 3);
}

/// Connects, and sends a valid hello message. None if the board does not admit this key.
async fn member(ticket: &Ticket, key: &Keypair, address: &str) -> Option<Line> {
    let mut conn = Line::dial(key, address).await.ok()?;
    let _open = conn.write(HELLO, &framed(&encoded(hello(ticket, key, key)))).await.ok()?;
    loop {
        if let Message::Hello(_) = conn.receive().await? {
            return Some(conn);
        }
    }
}

async fn until_closed(mut conn: Line) {
    timeout(TIMEOUT, async { while conn.receive().await.is_some() {} }).await.unwrap();
}

/// A member repeats these bytes until the target bans it.
async fn assert_ban(fixture: &Fixture, why: &str, bytes: &[u8]) {
    for number in 0..2 {
        let key = key_of((number + bytes.len()) as u64);
        let conn = member(&fixture.ticket, &key, fixture.address(number)).await.unwrap();
        let mut control = conn.write(CONTROL, &[]).await.unwrap();
        let mut sent = 0;
        let flood = async {
            while control.write_all(bytes).await.is_ok() {
                sent += bytes.len();
            }
        };
        let is_closed_by_target = timeout(TIMEOUT, flood).await.is_ok();
        assert!(is_closed_by_target, "no ban after {sent} bytes");
        until_closed(conn).await;
        assert!(member(&fixture.ticket, &key, fixture.address(number + 1)).await.is_none());
        let events = fixture.boards[0].text(&["events"]).prose();
        assert!(events.contains(&format!("{why}; banned for 60 s")), "{events}");
    }
}

/// A TCP connection to the target, from a loopback address that no board uses.
async fn socket(fixture: &Fixture) -> TcpStream {
    socket_from(fixture, [127, 0, 0, 2]).await
}

async fn socket_from(fixture: &Fixture, source: [u8; 4]) -> TcpStream {
    let port = fixture.tcp.rsplit('/').next().unwrap().parse().unwrap();
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind(SocketAddr::from((source, 0))).unwrap();
    socket.connect(SocketAddr::from(([127, 0, 0, 1], port))).await.unwrap()
}

#[test]
fn no_ticket() {
    // These strangers send no hello. They flood a control stream, which the target must not read.
    withstands(async |fixture| {
        let probes = framed(&encoded(Probe { seq: 1, view: 2 })).repeat(100_000);
        let mut conns = Vec::new();
        for number in 0..size(40, 200) {
            let conn = Line::dial(&key_of(number as u64), fixture.address(number)).await.unwrap();
            let mut control = conn.write(CONTROL, &[]).await.unwrap();
            let _ = timeout(Duration::from_millis(200), control.write_all(&probes)).await;
            conns.push((conn, control));
        }
        assert_eq!(timeout(TIMEOUT, conns[0].0.receive()).await, Ok(None));
    });
}

#[test]
fn many_streams() {
    // The first streams never finish their protocol negotiation. Without a limit, the other streams would wait behind
    // them with full buffers.
    withstands(async |fixture| {
        let (bytes, mut held) = (vec![0; 200_000], Vec::new());
        for number in 0..size(8, 64) {
            let conn = Line::dial(&key_of(number as u64), fixture.address(number)).await.unwrap();
            let mut streams = Vec::new();
            for at in 0..32 {
                let opened = conn.write("/unknown", if at < 16 { &[] } else { &bytes });
                streams.push(timeout(Duration::from_millis(50), opened).await);
            }
            held.push((conn, streams));
        }
    });
}

#[test]
fn foreign_ticket() {
    let foreign = Ticket::parse(&Board::founder(HEDGEROW).ticket()).unwrap();
    withstands(async |fixture| {
        strangers(fixture, size(50, 500), |_, key| framed(&encoded(hello(&foreign, key, key))))
            .await
    });
}

#[test]
fn replayed_hello() {
    withstands(async |fixture| {
        let key = key_of(1);
        let recorded = framed(&encoded(hello(&fixture.ticket, &key, &key)));
        strangers(fixture, size(50, 500), |_, _| recorded.clone()).await;
    });
}

#[test]
fn garbage() {
    withstands(async |fixture| {
        for number in 0..size(50, 500) {
            let _ = socket(fixture).await.write_all(&Rng::new(number).bytes(2000)).await;
        }
        strangers(fixture, size(50, 400), |rng, _| framed(&[vec![1, 0], rng.bytes(600)].concat()))
            .await;
        assert_ban(fixture, "cannot be read", &framed(&[0])).await;
    });
}

#[test]
fn slow_openers() {
    withstands(async |fixture| {
        for round in 0..size(2, 10) {
            let mut held = Vec::new();
            for _ in 0..100 {
                let mut socket = socket(fixture).await;
                let _ = socket.write_all(b"\x13/multi").await;
                held.push(socket);
            }
            sleep(Duration::from_millis(size(200, 2000))).await;
            let newcomer = member(&fixture.ticket, &key_of(1), fixture.address(round)).await;
            assert!(newcomer.is_some(), "the first attempt of a board must succeed");
        }
    });
}

#[test]
fn many_connections() {
    withstands(async |fixture| {
        let hello = |rng: &mut Rng, key: &Keypair| {
            let forged = hello(&fixture.ticket, key, &random_key(rng));
            framed(&flip_a_bit(rng, &encoded(forged)))
        };
        strangers(fixture, size(100, 10_000), hello).await;
    });
}

#[test]
fn many_connections_at_once() {
    withstands(async |fixture| {
        // The boards have started already, so they keep the usual limit of open files.
        let files = getrlimit(Resource::Nofile);
        setrlimit(
            Resource::Nofile,
            Rlimit { current: size(files.current, files.maximum), ..files },
        )
        .unwrap();
        let held = stream::iter(0..size(300, 10_000)).map(async |number: u32| {
            // Many sources, so that the limit for one source does not do all the work.
            let mut socket =
                socket_from(fixture, [127, 1, (number / 250) as u8, 1 + (number % 250) as u8])
                    .await;
            let _ = socket.write_all(b"\x13/multi").await;
            socket
        });
        let held: Vec<TcpStream> = held.buffer_unordered(24).collect().await;
        print!("{} connected, ", held.len());
        // Each source has at most one handshake, so no handshake is evicted before it is one second old.
        sleep(Duration::from_millis(1500)).await;
        let newcomer = member(&fixture.ticket, &key_of(1), &fixture.tcp).await;
        assert!(newcomer.is_some(), "the first attempt of a board must succeed");
        setrlimit(Resource::Nofile, files).unwrap();
    });
}

#[test]
fn oversized_frames() {
    withstands(async |fixture| {
        strangers(fixture, size(50, 400), |_, _| vec![0xff; 20_000]).await;
        assert_ban(fixture, "allowed", &[0xff; 20_000]).await;
    });
}

#[test]
fn flooding_member() {
    withstands(async |fixture| {
        let probe = encoded(Probe { seq: 1, view: 2 });
        // A board ignores the bytes after the fields that it knows.
        for padding in size(vec![250_000], vec![0, 250_000]) {
            let frame = framed(&[probe.clone(), vec![0; padding]].concat());
            assert_ban(fixture, FLOOD, &frame.repeat(16)).await;
        }
    });
}

/// A member publishes as fast as the board at this address reads.
async fn flood_topic(ticket: &Ticket, address: &str) {
    let (key, start) = (key_of(1), Instant::now());
    let mut frames = (0..).map(|seq| {
        // Large messages fill the buffers, and small ones cost the most work.
        let length = if start.elapsed().as_secs() % 20 < 12 { 4000 } else { 10 };
        let (topic, body) = (Text::capped("noise"), vec![0; length].try_into().unwrap());
        framed(&encoded(Publication { from: key.public(), seq, topic, body }))
    });
    let flood = async {
        // This member answers no probe, so the target closes its link now and then.
        loop {
            let Some(conn) = member(ticket, &key, address).await else { continue };
            let Ok(mut control) = conn.write(CONTROL, &[]).await else { continue };
            while control.write_all(&frames.next().unwrap()).await.is_ok() {}
        }
    };
    let several_leases = Duration::from_secs(size(20, 60));
    let _never_ends: Result<(), _> = timeout(several_leases, flood).await;
}

#[test]
fn flooded_topic_on_a_slow_link() {
    // On loopback, a queue grows only on a busy computer. So here the master forwards the flood over a slow link.
    let Some(lab) = Lab::or_skip() else { return };
    let program = crate::harness::program::HEDGEROW;
    let host = |name| lab.site(Nat::Public, Link::WAN).unwrap().host(name).unwrap();
    let hub = hedgerow_lab::Board::found(program.as_ref(), host("hub"), &[]).unwrap();
    let barn = hub.invite(host("barn"), &["--label", "runs=yes"]).unwrap();
    let file = lab.folder().join("idle.toml");
    let service = "name = 'idle'\ncommand = ['sleep', '1000']\nplace.labels.runs = 'yes'";
    std::fs::write(&file, service).unwrap();
    until("the order counts", || hub.json(&["run", file.to_str().unwrap()]).is_ok());
    let lease = || {
        let rows = barn.json(&["ps"]).unwrap();
        ["state", "epoch", "starts"].map(|key| rows[0][key].clone())
    };
    until("the service runs", || lease()[0] == "running");
    let (before, ticket) = (lease(), hub.json(&["ticket", "new"]).unwrap());
    let ticket = Ticket::parse(ticket["ticket"].as_str().unwrap()).unwrap();
    barn.host.site().set_link(Link { rate: Some(500_000), ..Link::WAN });
    let flooded = hub.host.within(|| {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        runtime.block_on(flood_topic(&ticket, "/ip4/127.0.0.1/tcp/4711"));
        Ok(())
    });
    flooded.unwrap();
    assert_eq!(lease(), before, "{}", barn.log());
    let events = barn.command(&["events", "-o", "json"]).output().unwrap().stdout;
    assert!(String::from_utf8_lossy(&events).contains("noise"));
}

#[test]
fn flooded_topic() {
    withstands(async |fixture| {
        flood_topic(&fixture.ticket, &fixture.tcp).await;
        for board in &fixture.boards {
            let events = board.text(&["events", "-o", "json"]).out;
            assert!(events.contains("noise") && !events.contains("banned"), "{}", board.log());
        }
    });
}

#[test]
fn revoked_board() {
    // Unlike the real program, this board ignores its revocation.
    withstands(async |fixture| {
        let (key, mut conns) = (key_of(1), Vec::new());
        for (board, part) in fixture.boards.iter().zip(["/tcp/", "/quic", "/tcp/"]) {
            let address = fixture::address(board, part);
            conns.push((member(&fixture.ticket, &key, &address).await.unwrap(), address));
        }
        let start = Instant::now();
        fixture.boards[0].json(&["ticket", "revoke", "--node", "stranger"]);
        let (conns, addresses): (Vec<_>, Vec<_>) = conns.into_iter().unzip();
        futures::future::join_all(conns.into_iter().map(until_closed)).await;
        print!("all connections cut after {:.0?}, ", start.elapsed());
        for address in addresses.iter().cycle().take(size(9, 300)) {
            assert!(member(&fixture.ticket, &key, address).await.is_none());
        }
    });
}
