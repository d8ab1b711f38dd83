//! A site with real boards on this computer: one process for each, and clients over HTTP.

use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{JoinHandle, sleep, spawn};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

/// The pause of a writer after each request.
const PAUSE: Duration = Duration::from_millis(5);
/// How long a client waits for one answer.
const ANSWER_MAX: Duration = Duration::from_secs(2);
/// How long anything may take on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(60);

/// The boards of one farm. They end, and their folders are removed, when this is dropped.
pub(crate) struct Site {
    program: PathBuf,
    pub(crate) door: Door,
    boards: Vec<Option<Child>>,
    /// The first board listens on this port, the others on the next ones.
    first_port: u16,
}

/// The control sockets of the boards. Each one that runs knows where the engine is.
#[derive(Clone)]
pub(crate) struct Door {
    folder: PathBuf,
    count: usize,
}

impl Site {
    /// Starts so many boards with the rule engine on `port`, and waits until a second board could take it over.
    pub(crate) fn start(program: &Path, count: usize, port: u16) -> Self {
        let folder = std::env::temp_dir().join(format!("edge-app-{}-{port}", std::process::id()));
        fs::create_dir(&folder).expect("a new folder");
        let door = Door { folder, count };
        let mut site =
            Self { program: program.to_owned(), door, boards: Vec::new(), first_port: port + 5 };
        let mut ticket = None;
        for number in 0..count {
            site.boards.push(None);
            let first = ticket.as_deref().map_or(vec!["--found", "farm"], |ticket| vec![ticket]);
            let said = site.up(number, port, &first);
            ticket = ticket.or(said);
        }
        site.settled();
        site.all_vote();
        site
    }

    /// Waits until the founder does not decide alone. Only then may it die.
    fn all_vote(&self) {
        let begun = Instant::now();
        while self.door.ask("/v1/status").unwrap_or_default()["master"]["voters_up"] != 3 {
            assert!(begun.elapsed() < TIMEOUT, "three boards do not vote");
            sleep(Duration::from_millis(50));
        }
    }

    /// Starts a board with these arguments. The one that founds the mesh says a ticket.
    pub(crate) fn up(&mut self, number: usize, port: u16, arguments: &[&str]) -> Option<String> {
        let log =
            fs::File::create(self.door.folder.join(format!("board-{number}.log"))).expect("a log");
        let mut command = Command::new(&self.program);
        command.arg(self.door.folder.join(format!("board-{number}"))).args(arguments);
        // Two boards that have new ports do not find each other.
        let listen = format!("/ip4/127.0.0.1/udp/{}/quic-v1", self.first_port + number as u16);
        command.args(["--listen", &listen, "--port", &port.to_string()]);
        let mut child = command.stdout(Stdio::piped()).stderr(log).spawn().expect("the program");
        let out = child.stdout.take().expect("its output");
        self.boards[number] = Some(child);
        let founds = arguments.contains(&"--found");
        founds.then(|| BufReader::new(out).lines().next())?.and_then(Result::ok)
    }

    /// Ends a board as a power cut does.
    pub(crate) fn kill(&mut self, number: usize) {
        if let Some(mut board) = self.boards[number].take() {
            board.kill().and_then(|()| board.wait()).expect("its end");
        }
    }

    /// Asks a board to end, and waits until it has.
    pub(crate) fn stop(&mut self, number: usize) {
        if let Some(mut board) = self.boards[number].take() {
            let id = Pid::from_child(&board);
            kill_process(id, Signal::TERM).expect("a signal");
            board.wait().expect("its end");
        }
    }

    /// Starts a board again, and waits as the manual says: until that board shows the engine as `ready`.
    pub(crate) fn back(&mut self, number: usize, port: u16) {
        self.up(number, port, &[]);
        let begun = Instant::now();
        while self.door.ask_board(number, "/v1/instances").unwrap_or_default()[0]["ready"] != true {
            assert!(begun.elapsed() < TIMEOUT, "board {number} does not show `ready`");
            sleep(Duration::from_millis(10));
        }
    }

    /// The board that is master at this moment.
    pub(crate) fn master(&self) -> Option<usize> {
        let status = |number| self.door.ask_board(number, "/v1/status").unwrap_or_default();
        (0..self.boards.len()).find(|number| status(*number)["master"]["reigns"] == true)
    }

    /// What a board has logged since its last start.
    pub(crate) fn log(&self, number: usize) -> String {
        fs::read_to_string(self.door.folder.join(format!("board-{number}.log"))).expect("a log")
    }

    /// The process id of a board.
    pub(crate) fn process(&self, number: usize) -> Option<u32> {
        self.boards[number].as_ref().map(Child::id)
    }

    /// Waits until the engine runs and another board could take over. Returns the number of its board.
    pub(crate) fn settled(&self) -> usize {
        self.settled_without(usize::MAX)
    }

    /// The same, on another board than this one.
    pub(crate) fn settled_without(&self, former: usize) -> usize {
        let begun = Instant::now();
        while begun.elapsed() < TIMEOUT {
            let all = self.door.ask("/v1/instances").unwrap_or_default();
            let engine = &all[0];
            let is_whole = ["ready", "current"].iter().all(|part| engine[part] == true);
            let active = engine["active"].as_str().and_then(|name| name.strip_prefix("board-"));
            let active = active.and_then(|number| number.parse().ok());
            if let Some(active) = active.filter(|active| is_whole && *active != former) {
                return active;
            }
            sleep(Duration::from_millis(50));
        }
        panic!("no board could take over within {TIMEOUT:?}: see {}", self.door.folder.display());
    }
}

impl Door {
    /// Waits until the engine can be reached at this port.
    pub(crate) fn serves_at(&self, port: u16) {
        let (begun, port) = (Instant::now(), format!(":{port}"));
        while !self.resolve().is_some_and(|address| address.ends_with(&port)) {
            assert!(begun.elapsed() < TIMEOUT, "the engine does not move to {port}");
            sleep(Duration::from_millis(10));
        }
    }

    /// Where the engine can be reached, as the first board says that answers.
    pub(crate) fn resolve(&self) -> Option<String> {
        Some(self.ask("/v1/resolve/rules")?["endpoints"]["http"].as_str()?.to_owned())
    }

    /// All rules that the engine has.
    pub(crate) fn rules(&self) -> Option<Value> {
        let stream = TcpStream::connect(self.resolve()?).ok()?;
        stream.set_read_timeout(Some(ANSWER_MAX)).ok()?;
        serde_json::from_str(&get(stream, "/rules")?).ok()
    }

    /// Asks the boards in turn over their control sockets, as `hedgerow` does.
    fn ask(&self, path: &str) -> Option<Value> {
        (0..self.count).find_map(|number| self.ask_board(number, path))
    }

    /// The engine, as this board sees it.
    pub(crate) fn engine(&self, number: usize) -> Value {
        self.ask_board(number, "/v1/instances").expect("a board that runs")[0].take()
    }

    fn ask_board(&self, number: usize, path: &str) -> Option<Value> {
        let socket = self.folder.join(format!("board-{number}/api.sock"));
        let stream = UnixStream::connect(socket).ok()?;
        stream.set_read_timeout(Some(ANSWER_MAX)).ok()?;
        serde_json::from_str(&get(stream, path)?).ok()
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        (0..self.boards.len()).for_each(|number| self.kill(number));
        if !std::thread::panicking() {
            let _ = fs::remove_dir_all(&self.door.folder);
        }
    }
}

/// Sends a request without a body. Returns the body of an answer that is no error.
fn get(mut stream: impl Read + Write, path: &str) -> Option<String> {
    write!(stream, "GET {path} HTTP/1.1\r\nHost: site\r\nConnection: close\r\n\r\n").ok()?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer).ok()?;
    let (head, body) = answer.split_once("\r\n\r\n")?;
    head.starts_with("HTTP/1.1 200").then(|| body.to_owned())
}

/// A client that keeps its connection, and looks for the engine when it breaks.
pub(crate) struct Client {
    door: Door,
    stream: Option<BufReader<TcpStream>>,
}

impl Client {
    pub(crate) fn new(door: &Door) -> Self {
        Self { door: door.clone(), stream: None }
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
            let stream = TcpStream::connect(self.door.resolve()?).ok()?;
            stream.set_read_timeout(Some(ANSWER_MAX)).ok()?;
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

/// What a writer has seen.
pub(crate) struct Written {
    /// The rules that were acknowledged.
    pub(crate) rules: Vec<String>,
    /// The longest time without an acknowledgement.
    pub(crate) gap: Duration,
}

impl Writer {
    /// Starts a writer. Its rules begin with `name`.
    pub(crate) fn start(door: &Door, name: &str) -> Self {
        let (mut client, name) = (Client::new(door), name.to_owned());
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

    /// Waits for one more acknowledgement and ends.
    pub(crate) fn end(self) -> Written {
        self.stop.store(true, Ordering::Release);
        self.thread.join().expect("a writer that did not panic")
    }
}
