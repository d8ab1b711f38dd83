//! A port that speaks HTTP. Both replicas run on the first board, so the clients of the second one take the tunnel.

use std::collections::BTreeSet;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{Ipv4Addr, TcpStream};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::{fs, thread};

use crate::harness::board::{Board, PATIENCE, until};
use crate::harness::loopback::{FIRST, mesh_of};

const PORT: u16 = 28481;
/// Answers with its process id, or with the body of the request. It notes each POST in the file `NOTES`.
const WEB: &str = r#"
name = "web"
replicas = 2
spare = 0
place = { constraints = ["node.hostname == pi-0"] }
port = [{ name = "http", publish = 28481, protocol = "http", concurrency = 2 }]
command = ["python3", "-c", '''
import asyncio, os, re
async def serve(reader, writer):
    while True:
        try:
            head = await reader.readuntil(b"\r\n\r\n")
        except (EOFError, OSError):
            return writer.close()
        method, path = head.split()[:2]
        length = re.search(rb"Content-Length: (\d+)", head)
        body = await reader.readexactly(int(length[1])) if length else b"%d" % os.getpid()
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
        writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n%s" % (len(body), body))
async def main():
    server = await asyncio.start_server(serve, "0.0.0.0", int(os.environ["PORT_HTTP"]), backlog=512)
    await server.serve_forever()
asyncio.run(main())
''']
"#;

struct Web {
    boards: Vec<Board>,
}

struct Client(BufReader<TcpStream>);

impl Web {
    fn start() -> Self {
        let web = Self { boards: mesh_of(2) };
        let file = web.boards[0].home.with_file_name("web.toml");
        fs::write(&file, WEB.replace("NOTES", &web.notes())).unwrap();
        web.boards[0].json(&["run", file.to_str().unwrap()]);
        for (board, shard) in [(0, 0), (0, 1), (1, 0), (1, 1)] {
            until("each board reaches each replica", || {
                let Some(mut client) = web.try_client(board) else { return false };
                client.ask("GET /", &format!("Hedgerow-Shard: {shard}\r\n"), "").0 == 200
            });
        }
        web
    }

    fn notes(&self) -> String {
        self.boards[0].home.with_file_name("notes").display().to_string()
    }

    fn try_client(&self, board: u8) -> Option<Client> {
        let stream = TcpStream::connect((Ipv4Addr::new(127, 0, 0, FIRST + board), PORT)).ok()?;
        stream.set_read_timeout(Some(PATIENCE)).unwrap();
        Some(Client(BufReader::new(stream)))
    }

    fn client(&self, board: u8) -> Client {
        self.try_client(board).unwrap()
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
        let length = head.lines().find_map(|it| it.strip_prefix("Content-Length: "));
        let mut body = vec![0; length.map_or(0, |it| it.parse().unwrap())];
        self.0.read_exact(&mut body).unwrap();
        (head[9..12].parse().unwrap(), head, String::from_utf8(body).unwrap())
    }

    fn ask(&mut self, line: &str, headers: &str, body: &str) -> (u16, String, String) {
        self.send(line, headers, body);
        self.answer()
    }
}

#[test]
fn bodies_upgrades_overload_and_the_death_of_an_instance() {
    let web = Web::start();
    for board in [0, 1] {
        let mut client = web.client(board);
        let large = "0123456789".repeat(100_000);
        assert!(client.ask("PUT /", "", &large).2 == large);
        let processes: BTreeSet<_> = (0..20).map(|_| client.ask("GET /", "", "").2).collect();
        assert_eq!(processes.len(), 2, "one connection reaches both replicas");
    }
    upgrades_take_no_slots(&web);
    overload_gets_503(&web);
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

/// Two replicas have four slots, and 32 requests may wait.
fn overload_gets_503(web: &Web) {
    let refused = AtomicUsize::new(0);
    thread::scope(|scope| {
        for _ in 0..40 {
            scope.spawn(|| {
                let (status, head, _) = web.client(1).ask("GET /held", "", "");
                if status != 200 {
                    assert!(status == 503 && head.contains("Retry-After: 1"), "{head}");
                    refused.fetch_add(1, Relaxed);
                }
            });
        }
        until("the queue is full", || refused.load(Relaxed) >= 4);
        fs::write(web.notes() + ".go", "").unwrap();
    });
    assert_eq!(refused.into_inner(), 4);
}

fn only_the_post_fails_when_its_instance_dies(web: &Web) {
    let is_over = &AtomicBool::new(false);
    thread::scope(|scope| {
        for number in 0..8 {
            let mut client = web.client(number % 2);
            scope.spawn(move || {
                let begun = std::time::Instant::now();
                while !is_over.load(Relaxed) && begun.elapsed() < PATIENCE {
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
    assert_eq!(fs::read_to_string(web.notes()).unwrap(), "/die\n");
}
