//! The clients of the services. They write markers through each entrance, and note which ones were acknowledged.

use std::io::{ErrorKind, Read as _, Write as _};
use std::net::TcpStream;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::thread;
use std::time::{Duration, Instant};

use hedgerow_testkit::Lan;

use super::expected::{Markers, SERVICES, markers};

#[derive(Clone, Copy, Debug)]
pub(super) enum Entrance {
    PublishedPort,
    /// The service `relay` forwards the request.
    SharedNetwork,
}

pub(super) const ENTRANCES: [Entrance; 2] = [Entrance::PublishedPort, Entrance::SharedNetwork];

#[derive(Default)]
pub(super) struct Writers {
    next: AtomicU64,
    acknowledged: Mutex<[Markers; SERVICES.len()]>,
    is_stopping: AtomicBool,
}

/// Stops the writers, also in a panic.
struct Stop<'a>(&'a Writers);

impl Writers {
    /// Runs `work` while clients write to each service, by each entrance, through all boards.
    pub(super) fn during<T>(&self, boards: usize, work: impl FnOnce() -> T) -> T {
        let result = thread::scope(|scope| {
            let _stop = Stop(self);
            for service in 0..SERVICES.len() {
                for entrance in ENTRANCES {
                    scope.spawn(move || self.keep_writing(boards, service, entrance));
                }
            }
            work()
        });
        self.is_stopping.store(false, SeqCst);
        result
    }

    /// A number above those of all markers that were sent so far.
    pub(super) fn number(&self) -> u64 {
        self.next.fetch_add(1, SeqCst)
    }

    /// Writes one marker into each volume of a service. Returns whether that was acknowledged.
    pub(super) fn write(&self, board: usize, service: usize, entrance: Entrance) -> bool {
        let number = self.number();
        let answer = match entrance {
            Entrance::PublishedPort => self.ask(board, PORTS[service], &format!("write={number}")),
            Entrance::SharedNetwork => {
                self.ask(board, RELAY_PORT, &format!("{}={number}", SERVICES[service]))
            }
        };
        answer.map(|it| self.acknowledged.lock().unwrap()[service].extend(markers(&it))).is_some()
    }

    /// The live data of a service, as a client sees it.
    pub(super) fn read(&self, board: usize, service: usize) -> Option<String> {
        self.ask(board, PORTS[service], "read")
    }

    /// What each service has acknowledged since the last call.
    pub(super) fn take_acknowledged(&self) -> [Markers; SERVICES.len()] {
        std::mem::take(&mut *self.acknowledged.lock().unwrap())
    }

    fn keep_writing(&self, boards: usize, service: usize, entrance: Entrance) {
        let (mut due, mut board) = (Instant::now(), self.number() as usize);
        while !self.is_stopping.load(SeqCst) {
            if Instant::now() >= due {
                board = (board + 1) % boards;
                self.write(board, service, entrance);
                due = Instant::now() + WRITE_INTERVAL;
            }
            thread::sleep(POLL_INTERVAL);
        }
    }

    /// None unless the whole answer of `app.sh` has arrived.
    fn ask(&self, board: usize, port: u16, query: &str) -> Option<String> {
        let address = format!("{}:{port}", Lan::address(board)).parse().unwrap();
        let mut stream = TcpStream::connect_timeout(&address, CONNECT_TIMEOUT).ok()?;
        stream.set_read_timeout(Some(POLL_INTERVAL)).unwrap();
        stream.write_all(format!("GET /cgi-bin/app?{query} HTTP/1.0\r\n\r\n").as_bytes()).ok()?;
        let (mut answer, deadline) = (Vec::new(), Instant::now() + ANSWER_TIMEOUT);
        while stream.read_to_end(&mut answer).is_err_and(|it| it.kind() == ErrorKind::WouldBlock) {
            if self.is_stopping.load(SeqCst) || Instant::now() > deadline {
                break;
            }
        }
        String::from_utf8_lossy(&answer).strip_suffix("end\n").map(str::to_owned)
    }
}

impl Drop for Stop<'_> {
    fn drop(&mut self) {
        self.0.is_stopping.store(true, SeqCst);
    }
}

/// `compose` in `operator.sh` publishes these ports.
const PORTS: [u16; SERVICES.len()] = [8001, 8002];
const RELAY_PORT: u16 = 8000;
const WRITE_INTERVAL: Duration = Duration::from_millis(600);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
const ANSWER_TIMEOUT: Duration = Duration::from_secs(6);
