//! Clients reach three replicas through one board. Another board loses power, and then a new version of the service
//! rolls out.
//!
//! With `HEDGEROW_TEST_RETURN=1`, the board also comes back, and must get a replica again. That takes a minute more.
//! That run gives a figure, and opens 50 connections a second instead of 30.

use std::collections::BTreeSet;
use std::io;
use std::net::TcpStream;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use hedgerow_testkit::{Board, Lan, TIMEOUT, round_trip, skip, until, until_within};
use serde_json::Value;

use crate::harness::program::HEDGEROW;
use crate::harness::site::{PHONE, SLOW_TIMEOUT};

/// The board that the clients know.
const BALANCER: &str = "192.0.2.1:28404";
/// The floating address.
const FLOATING: &str = "192.0.2.50";
const VICTIM: usize = 2;

/// A service that answers with its version and a random id of its process. The answer is delayed, so that every replica
/// always has requests in flight. The stop signal kills the service at once.
const WEB: &str = r#"
name = "web"
replicas = 3
command = ["python3", "-c", """
import os, socketserver, time
RUN = os.urandom(8).hex().encode()
class Answer(socketserver.StreamRequestHandler):
    def handle(self):
        if self.rfile.readline():
            time.sleep(0.1)
            self.wfile.write(b"VERSION %s." % RUN)
socketserver.ThreadingTCPServer.request_queue_size = 128
socketserver.ThreadingTCPServer(("", int(os.environ["PORT_HTTP"])), Answer).serve_forever()
"""]
port = [{ name = "http", publish = 28404 }]
address = "192.0.2.50/24"
"#;

#[derive(Debug)]
struct Request {
    begun: Instant,
    took: Duration,
    answer: io::Result<String>,
}

/// Clients that send requests from the host `PHONE`, until this value is dropped.
#[derive(Default)]
struct Clients {
    ended: Arc<Mutex<Vec<Request>>>,
    stop: Arc<AtomicBool>,
    pacer: Option<thread::JoinHandle<()>>,
}

impl Clients {
    fn start(lan: &Lan, interval: Duration) -> Self {
        let mut clients = Self::default();
        let (ended, stop) = (clients.ended.clone(), clients.stop.clone());
        let pacer = move || {
            let mut due = Instant::now();
            thread::scope(|scope| {
                while !stop.load(Ordering::Relaxed) {
                    scope.spawn(|| {
                        let (begun, answer) = (Instant::now(), ask());
                        ended.lock().unwrap().push(Request {
                            begun,
                            took: begun.elapsed(),
                            answer,
                        });
                    });
                    due += interval;
                    thread::sleep(due.saturating_duration_since(Instant::now()));
                }
            });
        };
        let at_phone = || {
            lan.go_to(PHONE);
            thread::spawn(pacer)
        };
        clients.pacer = Some(thread::scope(|scope| scope.spawn(at_phone).join().unwrap()));
        clients
    }

    /// Waits until three processes of this version have answered new clients.
    fn reach_all_of(&self, version: &str) {
        let since = Instant::now();
        until("every replica gets clients", || {
            let ended = self.ended.lock().unwrap();
            let answers = ended.iter().filter(|it| it.begun > since).flat_map(|it| &it.answer);
            answers.filter(|it| it.starts_with(version)).collect::<BTreeSet<_>>().len() >= 3
        });
    }

    /// All requests, also those that are still in flight.
    fn finish(self) -> Vec<Request> {
        let ended = self.ended.clone();
        drop(self);
        std::mem::take(&mut ended.lock().unwrap())
    }
}

impl Drop for Clients {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        let _ = self.pacer.take().map(thread::JoinHandle::join);
    }
}

fn ask() -> io::Result<String> {
    let answer = round_trip(TcpStream::connect(BALANCER)?, "hello\n", TIMEOUT)?;
    answer.ends_with('.').then_some(answer).ok_or(io::ErrorKind::UnexpectedEof.into())
}

fn run(board: &Board, version: &str) {
    board.run("web.toml", &WEB.replace("VERSION", version));
}

fn count(board: &Board, predicate: impl Fn(&Value) -> bool) -> usize {
    let replicas = board.ps();
    replicas
        .as_array()
        .unwrap()
        .iter()
        .filter(|it| it["state"] == "running" && predicate(it))
        .count()
}

#[test]
fn only_requests_in_flight_on_a_dead_board_fail_and_none_in_a_rolling_update() {
    let Some(lan) = Lan::new(4) else { return };
    if !lan.output(PHONE, "command -v python3").status.success() {
        return skip("python3 is not installed");
    }
    let mut boards = lan.mesh(HEDGEROW, "sd", &["--listen", "/ip4/0.0.0.0/tcp/0"]);
    run(&boards[0], "one");
    until("each replica is protected", || count(&boards[0], |it| it["ready"] == true) == 3);
    let on_victim = |replica: &Value| replica["active"] == format!("pi-{VICTIM}");
    assert_eq!(count(&boards[0], on_victim), 1);
    let returns = std::env::var_os("HEDGEROW_TEST_RETURN").is_some();
    let clients = Clients::start(&lan, Duration::from_millis(if returns { 20 } else { 33 }));
    clients.reach_all_of("one");

    let has_address = |host: &usize| lan.shell(*host, "ip addr").contains(FLOATING);
    until("a board has the address", || (0..3).any(|host| has_address(&host)));
    assert_eq!(count(&boards[0], |it| it["address_fault"].as_str().is_none_or(str::is_empty)), 3);

    let before_cut = Instant::now();
    assert!(lan.plug(VICTIM, false));
    let cut = Instant::now();
    lan.kill_all(VICTIM);
    boards[VICTIM].wait_exit();
    until("another board has taken over", || count(&boards[0], |it| !on_victim(it)) == 3);
    clients.reach_all_of("one");

    run(&boards[0], "two");
    until("each replica has the new file", || count(&boards[0], |it| it["current"] == true) == 3);
    clients.reach_all_of("two");

    if returns {
        assert!(lan.plug(VICTIM, true));
        let back = Instant::now();
        lan.up(&mut boards[VICTIM], VICTIM, &format!("pi-{VICTIM}"), "sd");
        until_within("the board has a replica again", SLOW_TIMEOUT, || {
            count(&boards[0], on_victim) == 1
        });
        println!("the board has a replica again after {:.1?}", back.elapsed());
        clients.reach_all_of("two");
    }

    let requests = clients.finish();
    (0..3).for_each(|host| lan.kill_all(host));
    let (served, failed): (Vec<_>, Vec<_>) = requests.iter().partition(|it| it.answer.is_ok());
    let slowest = served.iter().map(|it| it.took).max().unwrap();
    println!("{} served, the slowest in {slowest:.1?}; {} failed", served.len(), failed.len());
    for request in failed {
        let was_in_flight = request.begun < cut && request.begun + request.took > before_cut;
        let late = request.begun.saturating_duration_since(cut);
        assert!(was_in_flight, "{late:?} after the power cut: {request:?}");
    }
}
