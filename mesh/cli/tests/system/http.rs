//! Load balancing on an HTTP port. All replicas run on the first board, so requests to the second board go through the
//! tunnel between the boards.

use std::collections::BTreeSet;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{Ipv4Addr, TcpStream};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::time::Duration;
use std::{fs, thread};

use hedgerow_testkit::{Board, TIMEOUT, until};
use serde_json::{Value, json};

use crate::harness::loopback::{FIRST, mesh_of};

const WEB: &str = r#"
name = "web"
spare = 0
place = { constraints = ["node.hostname == pi-0"] }
command = ["python3", "SCRIPT"]
"#;
/// A server that answers with the body of the request, or else with a random id of its process. The header `Via`
/// identifies the connection. Each POST is logged to the file `NOTES`.
const SCRIPT: &str = r#"
import asyncio, os, re
PROCESS = os.urandom(8).hex().encode()
async def serve(reader, writer):
    link = os.urandom(8).hex().encode()
    while True:
        try:
            head = await reader.readuntil(b"\r\n\r\n")
        except (EOFError, OSError):
            return writer.close()
        method, path = head.split()[:2]
        length = re.search(rb"Content-Length: (\d+)", head)
        body = await reader.readexactly(int(length[1])) if length else PROCESS
        if method == b"POST":
            with open("NOTES", "ab") as notes:
                notes.write(path + b"\n")
        if path == b"/slow":
            await asyncio.sleep(0.05)
        while path == b"/held" and not os.path.exists("NOTES.go"):
            await asyncio.sleep(0.02)
        if path == b"/die":
            os.kill(os.getpid(), 9)
        if b"Upgrade: echo" in head:
            writer.write(b"HTTP/1.1 101 Switching\r\nConnection: upgrade\r\nUpgrade: echo\r\n\r\nfirst ")
            writer.write(await reader.read())
            return writer.close()
        writer.write(b"HTTP/1.1 200 OK\r\nVia: %s\r\nContent-Length: %d\r\n\r\n%s" % (link, len(body), body))
async def main():
    server = await asyncio.start_server(serve, "0.0.0.0", int(os.environ["PORT_HTTP"]), backlog=512)
    await server.serve_forever()
asyncio.run(main())
"#;

struct Web {
    boards: Vec<Board>,
    port: u16,
}

struct Client(BufReader<TcpStream>);

impl Web {
    fn start(port: u16, replicas: u8, concurrency: u16) -> Self {
        let web = Self { boards: mesh_of(2), port };
        let [file, script] = ["web.toml", "web.py"].map(|it| web.boards[0].home.with_file_name(it));
        fs::write(&script, SCRIPT.replace("NOTES", &web.log_path())).unwrap();
        let keys = format!(
            "replicas = {replicas}\n\
             port = [{{ name = 'http', publish = {port}, protocol = 'http', concurrency = {concurrency} }}]"
        );
        fs::write(&file, WEB.replace("SCRIPT", script.to_str().unwrap()) + &keys).unwrap();
        web.boards[0].json(&["run", file.to_str().unwrap()]);
        for (board, shard) in (0..replicas).flat_map(|it| [(0, it), (1, it)]) {
            until("each board reaches each replica", || {
                let Some(mut client) = web.try_client(board) else { return false };
                client.ask("GET /", &format!("Hedgerow-Shard: {shard}\r\n"), "").0 == 200
            });
        }
        web
    }

    fn log_path(&self) -> String {
        self.boards[0].home.with_file_name("notes").display().to_string()
    }

    fn try_client(&self, board: u8) -> Option<Client> {
        let stream =
            TcpStream::connect((Ipv4Addr::new(127, 0, 0, FIRST + board), self.port)).ok()?;
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        Some(Client(BufReader::new(stream)))
    }

    fn client(&self, board: u8) -> Client {
        self.try_client(board).unwrap()
    }

    /// Sets the weights, and waits until both boards have them.
    fn route(&self, args: &[&str], weights: &Value) {
        self.boards[0].json(&[&["route", "web"], args].concat());
        for board in &self.boards {
            until("the board has the weights", || {
                let targets = board.json(&["route", "web"])[0]["targets"].clone();
                let targets = targets.as_array().into_iter().flatten();
                *weights == Value::from_iter(targets.map(|it| it["weight"].clone()))
            });
        }
    }

    /// The number of 2xx responses of each of the three instances, summed over both boards, and the service's p95
    /// latency in seconds.
    fn stats(&self) -> ([u64; 3], Option<f64>) {
        let all = self.boards[0].json(&["stats", "--no-stream"]);
        let boards = all["boards"].as_array().unwrap();
        let counted = ["web", "web.1", "web.2"].map(|name| {
            let ports = boards.iter().flat_map(|it| it["traffic"].as_array().unwrap());
            let own = ports.filter(|it| it["instance"] == name);
            own.map(|it| it["requests"][1].as_u64().unwrap()).sum()
        });
        (counted, all["services"]["web"]["values"]["latency_p95"].as_f64())
    }
}

impl Client {
    fn send(&mut self, line: &str, headers: &str, body: &str) {
        let length = match body.len() {
            0 => String::new(),
            length => format!("Content-Length: {length}\r\n"),
        };
        let text = format!("{line} HTTP/1.1\r\nHost: web\r\n{headers}{length}\r\n{body}");
        self.0.get_mut().write_all(text.as_bytes()).unwrap();
    }

    /// The status, the head and the body.
    fn answer(&mut self) -> (u16, String, String) {
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            assert!(self.0.read_line(&mut head).unwrap() > 0, "{head}");
        }
        let length = header(&head, "Content-Length");
        let mut body = vec![0; length.map_or(0, |it| it.parse().unwrap())];
        self.0.read_exact(&mut body).unwrap();
        (head[9..12].parse().unwrap(), head, String::from_utf8(body).unwrap())
    }

    fn ask(&mut self, line: &str, headers: &str, body: &str) -> (u16, String, String) {
        self.send(line, headers, body);
        self.answer()
    }
}

fn header<'a>(head: &'a str, name: &str) -> Option<&'a str> {
    head.lines().find_map(|it| it.strip_prefix(name)?.strip_prefix(": "))
}

fn shard(head: &str) -> usize {
    header(head, "Hedgerow-Shard").unwrap().parse().unwrap()
}

#[test]
fn requests_follow_the_weights_and_are_counted_with_their_delay() {
    let web = Web::start(28482, 3, 256);
    web.route(&["web.0=1", "web.1=2", "web.2=4"], &json!([1, 2, 4]));
    // `Web::start` has sent one request through each board to each replica.
    let mut answered = [2; 3];
    // On a busy machine, an instance that accepts late is skipped for a while, so this tries again.
    let has_shares = (0..3).any(|_| {
        let [direct, tunnelled] = slow_requests(&web, 2_800);
        let all = || direct.iter().chain(&tunnelled);
        let seen = [0, 1, 2].map(|at| all().filter(|it| shard(it) == at).count() as u64);
        answered = [0, 1, 2].map(|at| answered[at] + seen[at]);
        let mut stats = web.stats();
        until("the boards have counted all requests", || {
            stats = web.stats();
            stats.0.iter().sum::<u64>() >= answered.iter().sum()
        });
        let (counted, p95) = (stats.0, stats.1.unwrap());
        let links = BTreeSet::from_iter(tunnelled.iter().map(|it| header(it, "Via"))).len();
        eprintln!("answered {seen:?}, counted in all {counted:?}, p95 {p95:.3} s");
        eprintln!("{} requests took {links} connections through the tunnel", tunnelled.len());
        assert_eq!((seen.iter().sum::<u64>(), counted), (2_800, answered));
        assert!((0.05..5.0).contains(&p95), "{p95}");
        assert!(links * 4 < tunnelled.len(), "connections through the tunnel are used again");
        seen.iter().zip([1, 2, 4]).all(|(seen, weight)| seen.abs_diff(2_800 * weight / 7) <= 84)
    });
    assert!(has_shares, "the shares are within three points of 1:2:4");
}

/// Sends requests that take 50 ms, on 16 connections to each board. Returns the heads of the answers of each board.
fn slow_requests(web: &Web, count: usize) -> [Vec<String>; 2] {
    let begun = AtomicUsize::new(0);
    let client = |board, number: u32| {
        thread::sleep(Duration::from_millis(10) * number);
        let (mut client, mut heads) = (web.client(board), Vec::new());
        while begun.fetch_add(1, Relaxed) < count {
            let (status, head, _) = client.ask("GET /slow", "", "");
            assert_eq!(status, 200, "{head}");
            heads.push(head);
        }
        heads
    };
    thread::scope(|scope| {
        [0, 1]
            .map(|board| Vec::from_iter((0..16).map(|it| scope.spawn(move || client(board, it)))))
            .map(|clients| clients.into_iter().flat_map(|it| it.join().unwrap()).collect())
    })
}

#[test]
fn bodies_upgrades_overload_and_the_death_of_an_instance() {
    let web = Web::start(28481, 2, 2);
    for board in [0, 1] {
        let mut client = web.client(board);
        let large = "0123456789".repeat(100_000);
        assert!(client.ask("PUT /", "", &large).2 == large);
        // A replica that has refused connections during its start is skipped for a while.
        until("one connection reaches both replicas", || {
            BTreeSet::from_iter((0..2).map(|_| client.ask("GET /", "", "").2)).len() == 2
        });
    }
    upgrades_take_no_slots(&web);
    assert_eq!(overload_gets_503(&web, 4), BTreeSet::from([0, 1]));
    web.route(&["web.1=0"], &json!([1, 0]));
    assert_eq!(overload_gets_503(&web, 2), BTreeSet::from([0]), "weight 0 takes no overflow");
    web.route(&["auto"], &json!([null, null]));
    only_the_post_fails_when_its_instance_dies(&web);
}

fn upgrades_take_no_slots(web: &Web) {
    let upgrade = |number: u8| {
        let mut client = web.client(number % 2);
        let (status, head, _) = client.ask("GET /", "Connection: Upgrade\r\nUpgrade: echo\r\n", "");
        assert!(status == 101 && head.contains("Upgrade: echo"), "{head}");
        client.0
    };
    for mut stream in Vec::from_iter((0..10).map(upgrade)) {
        stream.get_mut().write_all(b"second").unwrap();
        stream.get_mut().shutdown(std::net::Shutdown::Write).unwrap();
        assert_eq!(std::io::read_to_string(stream).unwrap(), "first second");
    }
}

/// Sends enough requests to occupy the `slots` and the queue of 32, and four more, which must get 503. Returns the
/// replicas that have answered.
fn overload_gets_503(web: &Web, slots: usize) -> BTreeSet<usize> {
    let (refused, go) = (AtomicUsize::new(0), web.log_path() + ".go");
    let ask = || {
        let (status, head, _) = web.client(1).ask("GET /held", "", "");
        if status != 200 {
            assert!(status == 503 && head.contains("Retry-After: 1"), "{head}");
            refused.fetch_add(1, Relaxed);
        }
        (status == 200).then(|| shard(&head))
    };
    let replicas = thread::scope(|scope| {
        let clients = Vec::from_iter((0..slots + 32 + 4).map(|_| scope.spawn(ask)));
        until("the queue is full", || refused.load(Relaxed) >= 4);
        fs::write(&go, "").unwrap();
        clients.into_iter().filter_map(|it| it.join().unwrap()).collect()
    });
    assert_eq!(refused.into_inner(), 4);
    fs::remove_file(go).unwrap();
    replicas
}

fn only_the_post_fails_when_its_instance_dies(web: &Web) {
    let is_over = &AtomicBool::new(false);
    thread::scope(|scope| {
        for number in 0..8 {
            let mut client = web.client(number % 2);
            scope.spawn(move || {
                let begun = std::time::Instant::now();
                while !is_over.load(Relaxed) && begun.elapsed() < TIMEOUT {
                    let answer = client.ask("GET /slow", "", "");
                    assert_eq!(answer.0, 200, "{answer:?}");
                }
            });
        }
        let (mut client, shard) = (web.client(1), "Hedgerow-Shard: 1\r\n");
        let before = client.ask("GET /slow", shard, "").2;
        assert_eq!(client.ask("POST /die", shard, "").0, 502);
        until("the replica runs again", || {
            let (status, _, process) = client.ask("GET /", shard, "");
            status == 200 && process != before
        });
        is_over.store(true, Relaxed);
    });
    assert_eq!(fs::read_to_string(web.log_path()).unwrap(), "/die\n");
}
