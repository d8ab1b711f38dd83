//! A site with real boards on this computer: one process for each, and clients over HTTP.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{JoinHandle, sleep, spawn};
use std::time::{Duration, Instant};

use hedgerow_testkit::{Board, TIMEOUT, get_within, until, until_formed, until_some};
use rustix::process::Signal;
use serde_json::Value;

/// The pause of a writer after each request.
const PAUSE: Duration = Duration::from_millis(5);
/// How long a client waits for one answer.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

/// The boards of one mesh. Dropping the site stops the boards and removes their folders.
pub(crate) struct Site {
    pub(crate) sockets: Sockets,
    boards: Vec<Board>,
    /// The first board listens on this port, the others on the next ones.
    first_port: u16,
}

/// The control sockets of the boards. Each running board knows where the engine is.
#[derive(Clone)]
pub(crate) struct Sockets {
    homes: Vec<PathBuf>,
}

impl Site {
    /// Starts `count` boards with the rule engine on `port`, and waits until a standby is ready.
    pub(crate) fn start(program: &Path, count: usize, port: u16) -> Self {
        let mut boards: Vec<Board> = (0..count).map(|_| Board::new(program)).collect();
        for (number, board) in boards.iter_mut().enumerate() {
            // The application names a board after its folder.
            board.home.set_file_name(format!("board-{number}"));
        }
        let sockets = Sockets { homes: boards.iter().map(|board| board.home.clone()).collect() };
        let mut site = Self { sockets, boards, first_port: port + 5 };
        let mut ticket = None;
        for number in 0..count {
            let first = ticket.as_deref().map_or(vec!["--found", "farm"], |ticket| vec![ticket]);
            let printed = site.up(number, port, &first);
            ticket = ticket.or(printed);
        }
        site.settled();
        until_formed(&site.boards);
        site
    }

    /// Starts a board with these arguments. Returns the ticket if the board founds the mesh.
    pub(crate) fn up(&mut self, number: usize, port: u16, arguments: &[&str]) -> Option<String> {
        let board = &mut self.boards[number];
        let mut command = board.enter(&board.program);
        command.arg(&board.home).args(arguments);
        // The port is fixed, because two boards that both restart with new ports do not find each other.
        let listen = format!("/ip4/127.0.0.1/udp/{}/quic-v1", self.first_port + number as u16);
        command.args(["--listen", &listen, "--port", &port.to_string()]);
        let out = board.spawn(command.stdout(Stdio::piped())).stdout.take().expect("its output");
        let founds = arguments.contains(&"--found");
        founds.then(|| BufReader::new(out).lines().next())?.and_then(Result::ok)
    }

    /// Kills a board.
    pub(crate) fn kill(&mut self, number: usize) {
        self.boards[number].kill();
    }

    /// Sends SIGTERM to a board, and waits until it exits.
    pub(crate) fn stop(&mut self, number: usize) {
        self.boards[number].signal(Signal::TERM);
        self.boards[number].daemon.take().expect("a board that runs").wait().expect("its end");
    }

    /// Starts a board again, and waits as the manual says: until that board shows the engine as `ready`.
    pub(crate) fn restart(&mut self, number: usize, port: u16) {
        self.up(number, port, &[]);
        until("the board shows `ready`", || {
            self.sockets.ask_board(number, "/v1/instances").unwrap_or_default()[0]["ready"] == true
        });
    }

    /// The board that is master at this moment.
    pub(crate) fn master(&self) -> Option<usize> {
        let status = |number| self.sockets.ask_board(number, "/v1/status").unwrap_or_default();
        (0..self.boards.len()).find(|number| status(*number)["master"]["reigns"] == true)
    }

    /// What a board has logged since its last start.
    pub(crate) fn log(&self, number: usize) -> String {
        self.boards[number].log()
    }

    /// The process id of a board.
    pub(crate) fn process(&self, number: usize) -> Option<u32> {
        self.boards[number].daemon.as_ref().map(Child::id)
    }

    /// Waits until the engine runs and another board could take over. Returns the number of its board.
    pub(crate) fn settled(&self) -> usize {
        self.settled_without(usize::MAX)
    }

    /// Like `settled`, but the engine must run on another board than `former`.
    pub(crate) fn settled_without(&self, former: usize) -> usize {
        until_some("another board could take over", || {
            let all = self.sockets.ask("/v1/instances").unwrap_or_default();
            let engine = &all[0];
            let is_ready = ["ready", "current"].iter().all(|part| engine[part] == true);
            let active = engine["active"].as_str().and_then(|name| name.strip_prefix("board-"));
            let active = active.and_then(|number| number.parse().ok());
            active.filter(|active| is_ready && *active != former)
        })
    }
}

impl Sockets {
    /// Waits until the engine can be reached at this port.
    pub(crate) fn serves_at(&self, port: u16) {
        let port = format!(":{port}");
        until("the engine has the port", || self.resolve().is_some_and(|it| it.ends_with(&port)));
    }

    /// The address of the engine, from the first board that answers.
    pub(crate) fn resolve(&self) -> Option<String> {
        Some(self.ask("/v1/resolve/rules")?["endpoints"]["http"].as_str()?.to_owned())
    }

    /// All rules that the engine has.
    pub(crate) fn rules(&self) -> Option<Value> {
        let stream = TcpStream::connect(self.resolve()?).ok()?;
        stream.set_read_timeout(Some(REQUEST_TIMEOUT)).ok()?;
        serde_json::from_str(&get(stream, "/rules")?).ok()
    }

    /// Asks the boards in turn over their control sockets, as `hedgerow` does.
    fn ask(&self, path: &str) -> Option<Value> {
        (0..self.homes.len()).find_map(|number| self.ask_board(number, path))
    }

    /// The engine, as this board sees it.
    pub(crate) fn engine(&self, number: usize) -> Value {
        self.ask_board(number, "/v1/instances").expect("a board that runs")[0].take()
    }

    fn ask_board(&self, number: usize, path: &str) -> Option<Value> {
        serde_json::from_str(&get_within(&self.homes[number], path, REQUEST_TIMEOUT)?).ok()
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.boards.iter().for_each(|board| eprintln!("--- {:?}\n{}", board.home, board.log()));
        }
    }
}

/// Sends a GET request. Returns the body of the response if the status is 200.
fn get(mut stream: TcpStream, path: &str) -> Option<String> {
    write!(stream, "GET {path} HTTP/1.1\r\nHost: site\r\nConnection: close\r\n\r\n").ok()?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer).ok()?;
    let (head, body) = answer.split_once("\r\n\r\n")?;
    head.starts_with("HTTP/1.1 200").then(|| body.to_owned())
}

/// A client that keeps its connection open, and resolves the engine again when the connection breaks.
pub(crate) struct Client {
    sockets: Sockets,
    stream: Option<BufReader<TcpStream>>,
}

impl Client {
    pub(crate) fn new(sockets: &Sockets) -> Self {
        Self { sockets: sockets.clone(), stream: None }
    }

    /// Sets a rule. Returns whether that was acknowledged.
    pub(crate) fn set(&mut self, name: &str, above: u64) -> bool {
        let done = self.try_set(name, above).unwrap_or(false);
        if !done {
            self.stream = None;
        }
        done
    }

    fn try_set(&mut self, name: &str, above: u64) -> Option<bool> {
        if self.stream.is_none() {
            let stream = TcpStream::connect(self.sockets.resolve()?).ok()?;
            stream.set_read_timeout(Some(REQUEST_TIMEOUT)).ok()?;
            stream.set_nodelay(true).ok()?;
            self.stream = Some(BufReader::new(stream));
        }
        let stream = self.stream.as_mut()?;
        let rule = format!(r#"{{"above":{above}}}"#);
        let request = format!(
            "PUT /rules/{name} HTTP/1.1\r\nHost: site\r\nContent-Type: application/json\r\n\
             Content-Length: {}\r\n\r\n{rule}",
            rule.len()
        );
        stream.get_mut().write_all(request.as_bytes()).ok()?;
        let mut status = String::new();
        stream.read_line(&mut status).ok()?;
        let mut line = String::new();
        while line != "\r\n" {
            line.clear();
            if stream.read_line(&mut line).ok()? == 0 {
                return None;
            }
        }
        Some(status.starts_with("HTTP/1.1 204"))
    }
}

/// A client that writes all the time.
pub(crate) struct Writer {
    stop: Arc<AtomicBool>,
    thread: JoinHandle<Written>,
}

/// The results of a writer.
pub(crate) struct Written {
    /// The rules that were acknowledged.
    pub(crate) rules: Vec<String>,
    /// The longest time without an acknowledgement.
    pub(crate) gap: Duration,
}

impl Writer {
    /// Starts a writer. Its rules begin with `name`.
    pub(crate) fn start(sockets: &Sockets, name: &str) -> Self {
        let (mut client, name) = (Client::new(sockets), name.to_owned());
        let stop = Arc::new(AtomicBool::new(false));
        let stopped = stop.clone();
        let thread = spawn(move || {
            let (mut rules, mut gap, mut last) = (Vec::new(), Duration::ZERO, Instant::now());
            for number in 0_u64.. {
                let rule = format!("{name}-{number}");
                if client.set(&rule, 30) {
                    rules.push(rule);
                    gap = gap.max(last.elapsed());
                    last = Instant::now();
                    if stopped.load(Ordering::Acquire) {
                        break;
                    }
                }
                assert!(last.elapsed() < TIMEOUT, "the engine has not answered for {TIMEOUT:?}");
                sleep(PAUSE);
            }
            Written { rules, gap }
        });
        Self { stop, thread }
    }

    /// Waits for one more acknowledgement, then stops the writer.
    pub(crate) fn end(self) -> Written {
        self.stop.store(true, Ordering::Release);
        self.thread.join().expect("a writer that did not panic")
    }
}
