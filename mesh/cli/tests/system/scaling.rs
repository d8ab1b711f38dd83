//! Autoscaling on real boards: a replica is added and removed, full disks add shards, and a shard hands its data over.

use std::collections::BTreeSet;
use std::fs;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::{scope, sleep};
use std::time::{Duration, Instant};

use hedgerow_testkit::{Board, SmallDisk, TIMEOUT, temp_dir, until};
use rustix::process::Signal;
use serde_json::Value;

use crate::harness::loopback::{FIRST, mesh_of, up};
use crate::harness::program::HEDGEROW;

/// Each request takes 10 ms of CPU, so ten requests per second saturate an instance.
const WEB: &str = r#"
name = "web"
command = ["python3", "-c", """
import http.server, os, time
class Work(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        end = time.thread_time() + 0.01
        while time.thread_time() < end: pass
        self.send_response(204)
        self.end_headers()
    def log_message(self, *_): pass
http.server.ThreadingHTTPServer(("", int(os.environ["PORT_HTTP"])), Work).serve_forever()
"""]
port = [{ name = "http", publish = 28471, protocol = "http" }]
health = { tcp = "${PORT_HTTP}" }
scale = { max = 2, cores = 0.1, shrink_after = "4s" }
"#;

/// A service that stores each received key as a file, and answers with all its keys. The high thresholds let the
/// service shrink even on a computer that is nearly full. The handover waits for two files of the test.
const KEYS: &str = r#"
name = "keys"
command = ["python3", "-c", """
import os, socket
server = socket.create_server(("", int(os.environ["PORT_MAIN"])))
while True:
    with server.accept()[0] as client, socket.socket(socket.AF_UNIX) as control:
        if key := client.recv(99).decode().strip():
            open("state/" + key, "w").close()
            control.connect(os.environ["HEDGEROW_CONTROL"])
            control.send(b"commit\\n")
            if control.recv(99).startswith(b"ok"):
                client.sendall(" ".join(os.listdir("state")).encode())
"""]
state = "state"
shards = 2
replicate = { commit = "standby" }
port = [{ name = "main", publish = 28472 }]
health = { tcp = "${PORT_MAIN}" }
route = { policy = "equal" }

[scale]
policy = "manual"
min = 1
max = 2
cores = 1
above = 99
below = 98
shrink_after = "1s"
retire = ["python3", "-c", """
import itertools, os, socket, sys, time
assert os.environ["HEDGEROW_SHARDS"] == "1"
for moved, key in enumerate(os.listdir("state")):
    while not os.path.exists(sys.argv[1 if moved < 4 else 2]): time.sleep(0.1)
    for board in itertools.cycle([31, 32, 33]):
        time.sleep(0.3)
        try:
            with socket.create_connection((f"127.0.0.{board}", 28472), 3) as other:
                other.send(key.encode())
                if other.recv(1): break
        except OSError: pass
""", "GATES/begin", "GATES/finish"]
"#;

const STORE: &str = r#"
name = "store"
command = ["sleep", "600"]
state = "state"
shards = 1
scale = { max = 4, grow_after = "2s" }
"#;
const DISK_MIB: u32 = 512;

/// The response of the published port on a board. Empty if there was no response.
fn ask(board: usize, port: u16, request: &str) -> String {
    let mut answer = String::new();
    let _ = TcpStream::connect((format!("127.0.0.{}", usize::from(FIRST) + board), port)).and_then(
        |mut stream| {
            stream.set_read_timeout(Some(TIMEOUT))?;
            stream.write_all(request.as_bytes())?;
            stream.read_to_string(&mut answer)
        },
    );
    answer
}

fn instances(board: &Board) -> Vec<Value> {
    serde_json::from_value(board.ps()).unwrap()
}

/// Ends the clients also if the test fails.
struct StopOnDrop<'a>(&'a AtomicBool);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

#[test]
fn a_step_of_load_adds_a_replica_which_goes_again_and_no_request_fails() {
    let boards = mesh_of(3);
    boards[0].run("service.toml", WEB);
    let (pause_ms, is_over) = (AtomicU64::new(1000), AtomicBool::new(false));
    let (sent, failed) = (AtomicU64::new(0), AtomicU64::new(0));
    let request = || {
        let board = sent.fetch_add(1, Ordering::Relaxed) as usize % 3;
        let answer = ask(board, 28471, "GET / HTTP/1.1\r\nHost: web\r\nConnection: close\r\n\r\n");
        failed.fetch_add(u64::from(!answer.starts_with("HTTP/1.1 204")), Ordering::Relaxed);
    };
    until("each board answers", || {
        (0..3).all(|board| ask(board, 28471, "GET / HTTP/1.0\r\n\r\n").contains(" 204 "))
    });
    scope(|threads| {
        let _stop = StopOnDrop(&is_over);
        threads.spawn(|| {
            while !is_over.load(Ordering::Relaxed) {
                threads.spawn(request);
                sleep(Duration::from_millis(pause_ms.load(Ordering::Relaxed)));
            }
        });
        sleep(Duration::from_secs(4));
        pause_ms.store(75, Ordering::Relaxed);
        let step = Instant::now();
        until("a replica is added", || instances(&boards[1]).len() == 2);
        eprintln!("the replica was added {:?} after the step", step.elapsed());
        assert!(step.elapsed() > Duration::from_secs(8), "a short peak adds nothing");
        until("it serves", || instances(&boards[1])[1]["endpoints"][0].is_string());
        until("it has a standby", || instances(&boards[1])[1]["standby"].is_string());
        let why = || boards[2].text(&["why", "web"]).prose();
        until("`why` gives the reason", || why().contains("grows from 1 to 2 instances: CPU at"));
        boards[0].run("service.toml", WEB);
        assert_eq!(instances(&boards[0])[1]["state"], "running", "`run` keeps the count");
        pause_ms.store(1000, Ordering::Relaxed);
        until("it goes again", || instances(&boards[1]).len() == 1);
    });
    eprintln!("{sent:?} requests");
    assert_eq!(failed.into_inner(), 0);
    for message in ["above 85 % for 10 s", "web shrinks from 2 instances to 1: CPU at"] {
        until("each board tells the decision", || {
            boards.iter().all(|it| it.events().contains(message))
        });
    }
}

#[test]
fn a_full_disk_adds_a_shard_and_its_standby_with_two_one_and_no_free_boards() {
    let disks: Option<Vec<_>> = (0..5).map(|_| SmallDisk::ext4(DISK_MIB)).collect();
    let Some(disks) = disks else { return };
    let mut boards: Vec<Board> =
        disks.iter().map(|it| Board::at(HEDGEROW, it.mount.join("board"))).collect();
    boards[0].json(&["init", "home"]);
    up(&mut boards[0], 0);
    for number in 1..5 {
        boards[number].join(&boards[0].ticket());
        up(&mut boards[number], number as u8);
    }
    until("all are up", || {
        boards[0].status().is_some_and(|it| it["up"] == 5 && it["master"]["voters_up"] == 3)
    });
    let roles = |ordinal: usize| {
        until("the shard is protected", || {
            let all = instances(&boards[0]);
            all.get(ordinal).is_some_and(|it| it["state"] == "running" && it["ready"] == true)
        });
        let shard = &instances(&boards[0])[ordinal];
        ["active", "standby"]
            .map(|role| (0..5).find(|it| shard[role] == format!("pi-{it}")).unwrap())
    };
    let fill = |board: usize| {
        let disk = rustix::fs::statvfs(&disks[board].mount).unwrap();
        let bytes = (disk.f_bavail - disk.f_blocks / 10) * disk.f_frsize;
        let filler = fs::File::create(disks[board].mount.join("filler")).unwrap();
        rustix::fs::fallocate(filler, rustix::fs::FallocateFlags::empty(), 0, bytes).unwrap();
    };
    boards[0].run("service.toml", STORE);
    let first = roles(0);

    fill(first[0]);
    let second = roles(1);
    assert!(second.iter().all(|it| !first.contains(it)), "two free boards: {first:?} {second:?}");
    let standbys = BTreeSet::from([first[1], second[1]]);

    fill(second[0]);
    let third = roles(2);
    let was_free = !first.contains(&third[0]) && !second.contains(&third[0]);
    assert!(was_free && standbys.contains(&third[1]), "one free board: {standbys:?} {third:?}");

    fill(third[0]);
    assert_eq!(BTreeSet::from(roles(3)), standbys, "no free board");
    let message = "store grows from 3 to 4 instances";
    until("the decision is told", || boards[0].events().contains(message));
}

#[test]
fn a_shard_hands_all_keys_over_although_the_master_dies() {
    let boards = mesh_of(3);
    let gates = temp_dir();
    boards[0].run("service.toml", &KEYS.replace("GATES", gates.path().to_str().unwrap()));
    until("both shards are protected", || {
        instances(&boards[0]).iter().all(|it| it["ready"] == true)
    });
    let keys: Vec<String> = (0..20).map(|number| format!("key{number}")).collect();
    for key in &keys {
        until("the key is kept", || !ask(0, 28472, key).is_empty());
    }
    let refused = |args: &[&str], exit, code| boards[0].try_json(args).failure(exit, code);
    refused(&["scale", "keys", "--policy", "No Name"], 2, "usage");
    refused(&["scale", "keys.1", "--policy", "reactive"], 1, "refused");
    boards[0].json(&["scale", "keys", "--policy", "reactive"]);

    until("the shard retires", || instances(&boards[0])[0]["scaling"]["retiring"] == "keys.1");
    let held = |board| ask(board, 28472, "key0").split(' ').map(str::to_owned).collect::<Vec<_>>();
    let before = held(0).len();
    assert!(before < keys.len(), "both shards have keys");
    fs::write(gates.path().join("begin"), "").unwrap();
    until("some keys have moved", || held(0).len() > before);
    let master = boards[0].status().unwrap()["master"]["node"].clone();
    let dead = boards.iter().position(|it| it.id() == master).unwrap();
    boards[dead].signal(Signal::KILL);
    fs::write(gates.path().join("finish"), "").unwrap();

    let other = (dead + 1) % 3;
    until("the shard is gone", || instances(&boards[other]).len() == 1);
    until("the first shard has all keys", || {
        let held = held(other);
        keys.iter().all(|key| held.contains(key))
    });
}
