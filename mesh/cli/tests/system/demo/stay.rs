//! `demo --stay`, as a person uses it.

use std::fs::{self, File};
use std::net::{TcpListener, TcpStream};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::PathBuf;
use std::process::{Child, Stdio};

use hedgerow_testkit::{
    Board, Outcome, TIMEOUT, TempDir, children, finish, is_alive, process_ids, status_and_body,
    temp_dir, until, until_some,
};
use rustix::process::{Pid, Signal, geteuid, kill_process};
use serde_json::{Value, json};

use crate::harness::demo::{demo, leftovers};
use crate::harness::program::{FailsWith as _, HEDGEROW};

const STAY: [&str; 5] = ["--stay", "--nodes", "3", "--preset", "wan"];

#[test]
fn data_dashboard_and_ports_survive_an_unplugged_board_and_nothing_is_left() {
    let dir = temp_dir();
    let mut stay = Stay::start(&dir);
    let ready = stay.until_event("ready", "");
    let text = |key: &str| ready[key].as_str().unwrap();
    let client = Board::at(HEDGEROW, text("home").into());
    let (dashboard, code) = text("dashboard").split_once("/#login=").unwrap();
    let login = http(dashboard, "POST /v1/login", "", &json!({ "code": code }).to_string());
    let login: Value = serde_json::from_str(&login.unwrap()).unwrap();
    let token = login["token"].as_str().unwrap();
    let api = |path: &str| -> Value {
        let body = http(dashboard, &format!("GET {path}"), token, "");
        body.map_or(Value::Null, |body| serde_json::from_str(&body).unwrap())
    };
    let active = || {
        let status = client.json(&["status"]);
        let kv = status["workloads"].as_array().unwrap().iter().find(|it| it["instance"] == "kv");
        kv.unwrap()["active"].as_str().unwrap().to_owned()
    };

    ask(&dir, &["unplug", "stable"]).fails_with(4, "not-found", "barn, shed, attic");
    ask(&dir, &STAY).failure(1, "demo-runs");

    // Unplug the board with the data, then the first board (the target of the ports), then the board through which the
    // dashboard connects.
    let choices: [&dyn Fn() -> String; 3] = [&active, &|| "barn".to_owned(), &|| {
        api("/v1/status")["name"].as_str().unwrap().to_owned()
    }];
    let mut unplugged = Vec::new();
    for board in choices.iter().map(|choose| choose()) {
        if unplugged.contains(&board) {
            continue;
        }
        let (put, get) = (format!("PUT /k/{board}"), format!("GET /k/{board}"));
        until("kv stores a value", || http(text("kv"), &put, "", "hello").is_some());
        let processes = processes_in(&folder(&dir).join(&board));
        assert!(!processes.is_empty());
        assert_eq!(ask(&dir, &["unplug", &board]).json()["done"], "unplugged");
        until("the board has no process", || !processes.iter().any(|id| is_alive(*id)));
        stay.until_event("unplugged", &board);
        if unplugged.is_empty() {
            stay.until_event("moved", "kv continues on");
            assert_ne!(active(), board);
        }
        stay.until_event("kept", "No write is lost");
        until("kv has the value", || http(text("kv"), &get, "", "").as_deref() == Some("hello"));
        until("web answers", || http(text("web"), "GET /", "", "").is_some());
        until("the dashboard shows the dead board", || api("/v1/status")["down"] == 1);
        assert_eq!(api("/v1/session")["can_order"], true);

        ask(&dir, &["plug", &board]).json();
        stay.until_event("up", &board);
        until("any board may die again", || api("/v1/status")["survives"] == true);
        unplugged.push(board);
    }
    until("the job has run", || client.text(&["logs", "report"]).out.contains("written on"));

    assert_eq!(stay.end(Signal::HUP), Some(0));
    assert_eq!((processes_in(dir.path()), leftovers(&dir)), (Vec::new(), 0));
}

#[test]
fn a_killed_demo_leaves_nothing_and_a_start_removes_what_a_crash_has_left() {
    let dir = temp_dir();
    fs::DirBuilder::new().mode(0o700).create(folder(&dir)).unwrap();
    for file in ["demo.sock", "barn"] {
        fs::write(folder(&dir).join(file), "").unwrap();
    }
    let mut stay = Stay::start(&dir);
    stay.until_event("ready", "");
    assert_eq!(stay.end(Signal::KILL), None);
    until("nothing is left", || processes_in(dir.path()).is_empty() && leftovers(&dir) == 0);
}

#[test]
fn no_demo_a_taken_port_and_a_foreign_folder_are_reported() {
    let dir = temp_dir();
    ask(&dir, &["unplug", "barn"]).fails_with(3, "no-demo", "--stay");
    ask(&dir, &["--stay", "plug", "barn"]).failure(2, "usage");

    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = taken.local_addr().unwrap().port().to_string();
    assert!(ask(&dir, &["--stay", "--port", &port]).failure(8, "cannot-listen").contains(&port));
    assert_eq!(leftovers(&dir), 0);

    fs::DirBuilder::new().mode(0o700).create(folder(&dir)).unwrap();
    fs::write(folder(&dir).join("mine"), "").unwrap();
    ask(&dir, &STAY).failure(7, "data-folder");
    assert!(folder(&dir).join("mine").exists());
}

#[test]
fn a_temporary_folder_in_memory_is_not_used() {
    let mut command = demo(&temp_dir(), &["--nodes", "3", "--preset", "wan"]);
    command.env("TMPDIR", "/dev/shm").stdin(Stdio::null()).stdout(Stdio::null());
    let mut running = command.spawn().unwrap();
    let mut args = String::new();
    until("a board runs", || {
        let of = |id| fs::read_to_string(format!("/proc/{id}/cmdline")).ok();
        args = children(running.id()).into_iter().filter_map(of).collect();
        args.contains("/pi-1")
    });
    kill_process(Pid::from_child(&running), Signal::INT).unwrap();
    running.wait().unwrap();
    assert!(args.contains("/var/tmp/hedgerow-demo-"), "{args}");
}

/// A demo that runs in the background.
struct Stay {
    process: Child,
    output: TempDir,
    /// The number of output lines that `until_event` skips.
    read: usize,
}

impl Stay {
    fn start(dir: &TempDir) -> Self {
        let (output, mut command) = (temp_dir(), demo(dir, &STAY));
        let file = |name| File::create(output.path().join(name)).unwrap();
        command.args(["--port", "0", "-o", "json"]).stdin(Stdio::null());
        let process = command.stdout(file("out")).stderr(file("err")).spawn().unwrap();
        Self { process, output, read: 0 }
    }

    /// Waits for an event since the last `unplugged`.
    fn until_event(&mut self, event: &str, text: &str) -> Value {
        let (number, line) = until_some(&format!("the demo tells `{event}` with `{text}`"), || {
            assert!(self.process.try_wait().unwrap().is_none(), "the demo has ended");
            let out = fs::read_to_string(self.output.path().join("out")).unwrap();
            let lines = out.lines().map_while(|line| serde_json::from_str::<Value>(line).ok());
            lines.enumerate().skip(self.read).find(|(_, it)| {
                it["event"] == event && it["text"].as_str().unwrap_or_default().contains(text)
            })
        });
        if event == "unplugged" {
            self.read = number + 1;
        }
        line
    }

    /// Returns the exit code, once no child of the demo is left.
    fn end(&mut self, signal: Signal) -> Option<i32> {
        let children = children(self.process.id());
        kill_process(Pid::from_child(&self.process), signal).unwrap();
        until("the demo ends", || self.process.try_wait().unwrap().is_some());
        until("its children end", || !children.iter().any(|id| is_alive(*id)));
        self.process.wait().unwrap().code()
    }
}

impl Drop for Stay {
    fn drop(&mut self) {
        if let Ok(None) = self.process.try_wait() {
            let _ = kill_process(Pid::from_child(&self.process), Signal::TERM);
            let _ = self.process.wait();
        }
        for name in ["out", "err"] {
            println!("{}", fs::read_to_string(self.output.path().join(name)).unwrap_or_default());
        }
    }
}

fn ask(dir: &TempDir, args: &[&str]) -> Outcome {
    finish(demo(dir, &[&["-o", "json"], args].concat()), "")
}

fn folder(dir: &TempDir) -> PathBuf {
    dir.path().join(format!("hedgerow-demo-{}", geteuid().as_raw()))
}

/// The processes that name this folder in their arguments or their environment: agents, shims and services.
fn processes_in(folder: &std::path::Path) -> Vec<u32> {
    let wanted = folder.as_os_str().as_bytes();
    let names_it = |id: &u32, file| {
        let args = fs::read(format!("/proc/{id}/{file}")).unwrap_or_default();
        // Another test's folder may begin with the same characters.
        args.windows(wanted.len() + 1)
            .any(|it| it.starts_with(wanted) && matches!(it[wanted.len()], b'/' | 0))
    };
    let ids = process_ids();
    ids.filter(|id| is_alive(*id) && (names_it(id, "cmdline") || names_it(id, "environ"))).collect()
}

/// The body of a successful answer.
fn http(url: &str, request: &str, token: &str, body: &str) -> Option<String> {
    let host = url.strip_prefix("http://").unwrap();
    let stream = TcpStream::connect(host).ok()?;
    let request = format!(
        "{request} HTTP/1.0\r\nhost: {host}\r\nauthorization: Bearer {token}\r\n\
         content-type: application/json\r\ncontent-length: {}\r\n\r\n{body}",
        body.len()
    );
    let (status, body) = status_and_body(stream, &request, TIMEOUT)?;
    (200..300).contains(&status).then_some(body)
}
