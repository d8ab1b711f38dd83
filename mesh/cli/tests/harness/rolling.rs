//! Three agents that restart one after the other, while a client writes to `hedgerow kv`.

use std::fs;
use std::net::TcpStream;
use std::thread::{scope, sleep};
use std::time::{Duration, Instant};

use hedgerow_testkit::{Board, TIMEOUT, form_mesh, get, status_and_body, until, until_formed};
use rustix::process::Signal;
use serde_json::Value;

use super::program::HEDGEROW;

/// Three voters, and a store whose writes are acknowledged when the standby has them.
pub(crate) struct Trio {
    pub(crate) boards: Vec<Board>,
    preset: &'static str,
    /// The pause of the client after each write.
    pause: Duration,
    /// Where each board listens.
    listen: Vec<String>,
    /// The address of the store. The store never moves to another board.
    store: String,
    /// The keys up to this number were acknowledged.
    written: u64,
}

impl Trio {
    pub(crate) fn new(preset: &'static str, pause: Duration) -> Self {
        let mut listen = Vec::new();
        let boards = form_mesh(HEDGEROW, 3, |board, at| {
            up(board, at, "/ip4/127.0.0.1/udp/0/quic-v1", preset);
            let me = board.own_node();
            listen.push(me["addresses"][0].as_str().unwrap().to_owned());
        });
        until_formed(&boards);
        let mut trio = Self { boards, preset, pause, listen, store: String::new(), written: 0 };
        let (file, program) =
            (trio.boards[0].home.with_file_name("kv.toml"), &trio.boards[0].program);
        let text = format!(
            "name = \"kv\"\nstate = \"state\"\nport = [{{ name = \"http\" }}]\n\
             replicate = {{ commit = \"standby\" }}\n\
             command = [{program:?}, \"kv\", \"--data\", \"state\", \"--port\", \"${{PORT_HTTP}}\", \
             \"--commit\", \"standby\"]\n"
        );
        fs::write(&file, text).unwrap();
        trio.boards[0].json(&["run", file.to_str().unwrap()]);
        trio.until_ready(0);
        let found: Value =
            serde_json::from_str(&get(&trio.boards[0].home, "/v1/resolve/kv").unwrap()).unwrap();
        found["endpoints"]["http"].as_str().unwrap().clone_into(&mut trio.store);
        until("the store answers", || http(&trio.store, "GET", "/healthz").is_some());
        trio
    }

    /// The field `master` in the status of this board.
    pub(crate) fn master(&self, at: usize) -> Value {
        self.boards[at].status().unwrap()["master"].take()
    }

    /// Stops an agent with SIGTERM, as systemd does. Returns as soon as the agent has exited.
    pub(crate) fn stop(&mut self, at: usize) {
        self.boards[at].signal(Signal::TERM);
        assert!(self.boards[at].daemon.take().unwrap().wait().unwrap().success());
    }

    /// Starts an agent, and waits until the store's standby is ready, as the manual advises.
    pub(crate) fn start(&mut self, at: usize) {
        up(&mut self.boards[at], at, &self.listen[at], self.preset);
        self.until_ready(at);
    }

    fn until_ready(&self, at: usize) {
        until("the store is ready", || {
            let store = &self.boards[at].ps()[0];
            store["ready"] == true && store["current"] == true
        });
    }

    /// Writes to the store before, during and after `work`. Returns the longest time without an acknowledgement.
    pub(crate) fn gap_during(&mut self, work: impl FnOnce(&mut Self) + Send) -> Duration {
        let (store, pause, mut written) = (self.store.clone(), self.pause, self.written);
        let (mut gap, mut last) = (Duration::ZERO, Instant::now());
        scope(|scope| {
            let working = scope.spawn(|| work(self));
            let mut is_done = false;
            while !is_done {
                let has_ended = working.is_finished();
                if http(&store, "PUT", &format!("/k/{}", written + 1)).is_some() {
                    (written, gap) = (written + 1, gap.max(last.elapsed()));
                    (last, is_done) = (Instant::now(), has_ended);
                }
                assert!(last.elapsed() < TIMEOUT, "no write was acknowledged for {TIMEOUT:?}");
                sleep(pause);
            }
        });
        self.written = written;
        gap
    }

    /// The epoch and the process id of the store. Panics if it lacks an acknowledged write.
    pub(crate) fn instance(&self) -> (Value, Value) {
        let answer: Value =
            serde_json::from_str(&http(&self.store, "GET", "/epoch").unwrap()).unwrap();
        assert_eq!(answer["keys"], self.written, "acknowledged writes are lost");
        (answer["epoch"].clone(), answer["pid"].clone())
    }
}

fn up(board: &mut Board, at: usize, listen: &str, preset: &str) {
    let name = format!("board-{at}");
    let args = ["up", "--name", &name, "--no-mdns", "--listen", listen, "--preset", preset];
    board.up_as(board.command(&args));
}

/// The body of the answer to a request without a body. None if the request has failed.
fn http(address: &str, method: &str, path: &str) -> Option<String> {
    let request = format!("{method} {path} HTTP/1.0\r\ncontent-length: 0\r\n\r\n");
    let (status, body) = status_and_body(TcpStream::connect(address).ok()?, &request, TIMEOUT)?;
    (200..300).contains(&status).then_some(body)
}
