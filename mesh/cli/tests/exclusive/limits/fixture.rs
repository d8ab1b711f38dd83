//! Three boards on loopback with one service. The target is the board that runs the service.

use std::fs;
use std::io;
use std::net::{SocketAddr, TcpStream};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};

use hedgerow::proto::ticket::Ticket;
use hedgerow_testkit::{Board, form_mesh, round_trip, until};
use serde_json::Value;

use crate::harness::program::HEDGEROW;

const GROWTH_KIB_MAX: u64 = 8 * 1024;

pub(super) struct Fixture {
    /// The target comes first. It has the root key.
    pub(super) boards: Vec<Board>,
    pub(super) ticket: Ticket,
    pub(super) tcp: String,
    pub(super) quic: String,
}

/// The full size if `HEDGEROW_MEASURE` names a program to measure, and else the size for a quick test.
pub(super) fn size<T>(quick: T, full: T) -> T {
    if std::env::var_os("HEDGEROW_MEASURE").is_some() { full } else { quick }
}

/// Checks that the mesh withstands this peer: the service keeps its lease and answers, and the memory stays bounded.
pub(super) fn withstands(peer: impl AsyncFnOnce(&Fixture)) {
    let fixture = Fixture::new();
    let target = &fixture.boards[0];
    let service: SocketAddr = target.text(&["resolve", "kv"]).out.trim().parse().unwrap();
    until("the service answers", || probe(service).is_ok());
    let (lease, memory, start) = (fixture.lease(), fixture.memory_kib(), Instant::now());
    let (mut peak, mut answers) = (memory, 0);
    std::thread::scope(|scope| {
        let (running, ended) = mpsc::channel::<()>();
        scope.spawn(|| {
            let ended = ended;
            while ended.recv_timeout(Duration::from_millis(20)) == Err(RecvTimeoutError::Timeout) {
                probe(service).unwrap();
                (peak, answers) = (peak.max(fixture.memory_kib()), answers + 1);
            }
        });
        tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .unwrap()
            .block_on(peer(&fixture));
        drop(running);
    });
    let growth = peak.max(fixture.memory_kib()) - memory;
    println!("{:.1?}, memory {memory} + {growth} KiB, {answers} answers", start.elapsed());
    probe(service).unwrap();
    assert_eq!(fixture.lease(), lease, "{}", target.log());
    assert!(growth <= GROWTH_KIB_MAX);
    for board in &fixture.boards {
        let nodes = board.nodes();
        let honest = nodes.as_array().unwrap().iter().filter(|node| node["name"] != "stranger");
        assert!(honest.into_iter().all(|node| node["state"] != "down"), "{nodes}");
    }
}

impl Fixture {
    fn new() -> Self {
        let boards = form_mesh(HEDGEROW, 3, |board, index| {
            let name = ["target", "second", "third"][index];
            let label = format!("is={name}");
            board.up_with(name, &["--listen", "/ip4/127.0.0.1/udp/0/quic-v1", "--label", &label]);
        });
        let target = &boards[0];
        target.until_three_voters();
        let file = target.home.join("kv.toml");
        let command = format!(
            "command = [{:?}, 'kv', '--data=state', '--port=${{PORT_HTTP}}']",
            target.program
        );
        let rest =
            "name = 'kv'\nstate = 'state'\nport = [{ name = 'http' }]\nplace.labels.is = 'target'";
        fs::write(&file, format!("{command}\n{rest}")).unwrap();
        until("the service runs", || {
            target.try_json(&["run", file.to_str().unwrap()]).code == Some(0)
        });
        let (tcp, quic) = (address(target, "/tcp/"), address(target, "/quic"));
        Self { ticket: Ticket::parse(&target.ticket()).unwrap(), tcp, quic, boards }
    }

    /// The target's TCP address for an even number, and its QUIC address for an odd number.
    pub(super) fn address(&self, number: usize) -> &str {
        [&self.tcp, &self.quic][number % 2]
    }

    fn lease(&self) -> [Value; 3] {
        let rows = self.boards[0].ps();
        ["state", "epoch", "starts"].map(|key| rows[0][key].clone())
    }

    /// The target's resident memory, without the pages of its program file.
    fn memory_kib(&self) -> u64 {
        let status = fs::read_to_string(format!(
            "/proc/{}/status",
            self.boards[0].daemon.as_ref().unwrap().id()
        ))
        .unwrap();
        status.split_once("RssAnon:").unwrap().1.split_whitespace().next().unwrap().parse().unwrap()
    }
}

pub(super) fn address(board: &Board, part: &str) -> String {
    let me = board.own_node();
    let mut all = me["addresses"].as_array().unwrap().iter().filter_map(Value::as_str);
    all.find(|it| it.starts_with("/ip4/127.0.0.1/") && it.contains(part)).unwrap().to_owned()
}

/// `hedgerow kv` answers with 200 only while it has a lease.
fn probe(service: SocketAddr) -> io::Result<()> {
    let stream = TcpStream::connect(service)?;
    let answer = round_trip(stream, "GET /epoch HTTP/1.0\r\n\r\n", Duration::from_secs(20))?;
    if answer.contains(" 200 ") { Ok(()) } else { Err(io::Error::other(answer)) }
}
