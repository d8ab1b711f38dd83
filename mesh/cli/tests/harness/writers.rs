//! Clients that write to the service `kv` all the time, wherever it runs, and remember what it acknowledged.

use std::net::{SocketAddr, TcpStream};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use hedgerow_testkit::{get, status_and_body, until, until_some};
use serde_json::Value;

const WRITERS: usize = 4;
/// The number of further writes of each client that count as progress.
const WRITES: u64 = 5;
/// The pause between two writes of one client.
const PAUSE: Duration = Duration::from_millis(50);
/// A write blocks while there is no standby. After this timeout, the client retries.
const REPLY_TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) struct Writers {
    boards: Vec<PathBuf>,
    /// The number of acknowledged writes of each client. These are the client's first writes, without a gap.
    acknowledged: Arc<[AtomicU64; WRITERS]>,
    stop: Arc<AtomicBool>,
    threads: Vec<JoinHandle<()>>,
}

/// An HTTP client that finds the service through the control sockets in the boards' data folders.
struct Client {
    boards: Vec<PathBuf>,
    address: Option<SocketAddr>,
}

impl Writers {
    pub(crate) fn start(boards: Vec<PathBuf>) -> Self {
        let acknowledged = Arc::new([const { AtomicU64::new(0) }; WRITERS]);
        let stop = Arc::new(AtomicBool::new(false));
        let write = |writer: usize| {
            let (acknowledged, stop) = (acknowledged.clone(), stop.clone());
            let mut client = Client::new(boards.clone());
            move || {
                while !stop.load(Ordering::Relaxed) {
                    // The same write is made again until it is acknowledged.
                    let count = acknowledged[writer].load(Ordering::Relaxed) + 1;
                    if client.call("PUT", &key(writer, count), &value(writer, count)).0 == 204 {
                        acknowledged[writer].store(count, Ordering::Relaxed);
                    }
                    thread::sleep(PAUSE);
                }
            }
        };
        let threads = (0..WRITERS).map(|writer| thread::spawn(write(writer))).collect();
        Self { boards, acknowledged, stop, threads }
    }

    /// Waits until the service has acknowledged further writes of each client.
    pub(crate) fn until_progress(&self) {
        let wanted = self.counts().map(|count| count + WRITES);
        until("writes are acknowledged", || {
            self.counts().iter().zip(wanted).all(|(count, wanted)| *count >= wanted)
        });
    }

    /// The start time of the process that serves. The process id would not tell two processes apart: it is the
    /// same in each PID namespace.
    pub(crate) fn service_started(&self) -> u64 {
        let message = Client::new(self.boards.clone()).get("/epoch").1;
        serde_json::from_str::<Value>(&message).unwrap()["started_ms"].as_u64().unwrap()
    }

    /// Stops the clients, and reads back every write that was acknowledged.
    pub(crate) fn audit(mut self) {
        self.stop.store(true, Ordering::Relaxed);
        self.threads.drain(..).for_each(|thread| thread.join().unwrap());
        let mut client = Client::new(self.boards.clone());
        let (mut all, mut lost) = (0, Vec::new());
        for (writer, count) in self.counts().into_iter().enumerate() {
            for count in 1..=count {
                all += 1;
                if client.get(&key(writer, count)) != (200, value(writer, count)) {
                    lost.push(key(writer, count));
                }
            }
        }
        assert!(lost.is_empty(), "{} of {all} acknowledged writes are lost: {lost:?}", lost.len());
    }

    fn counts(&self) -> [u64; WRITERS] {
        std::array::from_fn(|writer| self.acknowledged[writer].load(Ordering::Relaxed))
    }
}

impl Drop for Writers {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
    }
}

impl Client {
    fn new(boards: Vec<PathBuf>) -> Self {
        Self { boards, address: None }
    }

    /// Retries a GET until the service answers.
    fn get(&mut self, path: &str) -> (u16, String) {
        until_some("the service answers", || {
            let (status, body) = self.call("GET", path, "");
            matches!(status, 200 | 404).then_some((status, body))
        })
    }

    /// The status and the body of the response to one request. Status 0 means that there was no response.
    fn call(&mut self, method: &str, path: &str, body: &str) -> (u16, String) {
        self.address = self.address.or_else(|| self.locate());
        let answer = self.address.and_then(|address| http(address, method, path, body));
        let answer = answer.unwrap_or_default();
        if !matches!(answer.0, 200 | 204 | 404) {
            // The service may have moved, and another board may know where it is.
            self.address = None;
            self.boards.rotate_left(1);
        }
        answer
    }

    fn locate(&self) -> Option<SocketAddr> {
        let found: Value = serde_json::from_str(&get(&self.boards[0], "/v1/resolve/kv")?).unwrap();
        found["endpoints"]["http"].as_str()?.parse().ok()
    }
}

fn key(writer: usize, count: u64) -> String {
    format!("/k/{writer}-{count}")
}

fn value(writer: usize, count: u64) -> String {
    format!("write {count} of client {writer}")
}

fn http(address: SocketAddr, method: &str, path: &str, body: &str) -> Option<(u16, String)> {
    let socket = TcpStream::connect_timeout(&address, REPLY_TIMEOUT).ok()?;
    let length = body.len();
    let head = format!("{method} {path} HTTP/1.1\r\nhost: x\r\nconnection: close");
    let request = format!("{head}\r\ncontent-length: {length}\r\n\r\n{body}");
    status_and_body(socket, &request, REPLY_TIMEOUT)
}
