//! Several instances of one service on one board. Each instance has its own data and log. An instance that is removed
//! first drains its connections.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::process::{Command, Stdio};

use hedgerow_testkit::{Board, TIMEOUT, until};

use crate::harness::containers::Home;
use crate::harness::program::HEDGEROW;

const SHARDS: &str = r#"
name = "db"
command = ["/bin/sh", "-c", "echo data $HEDGEROW_ORDINAL >> state/mine; echo log $HEDGEROW_ORDINAL; exec sleep 600"]
state = "state"
shards = 2
"#;

const CONTAINERS: &str = r#"
name = "web"
image = "127.0.0.1:5000/mosquitto:2"
command = ["sh", "-c", "echo page $HEDGEROW_ORDINAL > /www/index.html; cat /www/index.html; exec httpd -f -p 80 -h /www"]
port = [{ name = "http", port = 80, publish = 8080 }]
replicas = 2
spare = 0
place = { constraints = ["node.hostname == pi-0"] }
"#;

/// A service that echoes each line of a client. SIGTERM kills the service at once.
const ECHO: &str = r#"
name = "echo"
command = ["python3", "-c", """
import os, socketserver
class Echo(socketserver.StreamRequestHandler):
    def handle(self):
        for line in self.rfile:
            self.wfile.write(line)
socketserver.ThreadingTCPServer(('0.0.0.0', int(os.environ['PORT_LINES'])), Echo).serve_forever()
"""]
port = [{ name = "lines" }]
health = { tcp = "${PORT_LINES}", every = "200ms" }
replicas = 2
"#;

const LARGE: &str = r#"
name = "large"
command = ["python3", "-c", "import time; data = b'x' * (200 << 20); time.sleep(600)"]
"#;

fn has_logged(board: &Board, name: &str, line: &str) -> bool {
    let lines = board.json(&["logs", name])["lines"].clone();
    matches!(&lines.as_array().unwrap()[..], [one] if one.as_str().unwrap().ends_with(line))
}

#[test]
fn shards_on_one_board_have_their_own_data_and_only_a_removed_one_is_set_aside() {
    let board = Board::founder(HEDGEROW);
    board.run("service.toml", SHARDS);
    // The name of this separate service looks like the name of a shard.
    board.run("service.toml", &SHARDS.replace("\"db\"", "\"db.7\"").replace("shards = 2", ""));
    for (name, line) in [("db", "log 0"), ("db.0", "log 0"), ("db.1", "log 1"), ("db.7", "log 0")] {
        until("the instance has its own log", || has_logged(&board, name, line));
    }
    let _standby = Board::joined(&board, "standby");
    until("the shard is protected", || board.instance("db.1")["ready"] == true);
    board.sync_standby("db.1");
    let archive = board.home.join("shard.tar");
    board.json(&["export", "db.1", archive.to_str().unwrap()]);
    let unpacked = Command::new("tar").arg("-xOf").arg(&archive).arg("mine").output().unwrap();
    assert_eq!(String::from_utf8_lossy(&unpacked.stdout), "data 1\n");

    let set_aside = |name: &str| {
        let all = board.json(&["prune", "--dry-run", "--board", "founder", name]);
        let files = all["items"].as_array().unwrap().iter().find(|it| it["reason"] == "removed");
        files.map(|it| it["path"].clone()).unwrap_or_default()
    };
    let mine =
        |name: &str| fs::read_to_string(board.home.join(format!("services/{name}/state/mine")));
    board.json(&["rm", "db.7"]);
    until("the data of the removed service is set aside", || set_aside("db.7").is_string());
    assert_eq!(mine("db").unwrap(), "data 0\n");
    assert_eq!(mine("db.1").unwrap(), "data 1\n");

    board.json(&["rm", "db.1"]);
    until("the data of the removed shard is set aside", || set_aside("db.1").is_string());
    let kept = format!("{}/mine", set_aside("db.1").as_str().unwrap());
    assert_eq!(fs::read_to_string(kept).unwrap(), "data 1\n");
    assert!(set_aside("db").is_null());
    assert_eq!(mine("db").unwrap(), "data 0\n");
}

#[test]
fn two_replicas_of_a_container_run_on_one_board() {
    let Some(home) = Home::new("wan", "") else { return };
    home.try_run("web.toml", CONTAINERS, &[]).json();
    let board = &home.boards[0];
    for (name, page) in [("web", "page 0"), ("web.1", "page 1")] {
        until("the replica answers", || {
            let endpoint = board.instance(name)["endpoints"][0].clone();
            let Some((_, address)) = endpoint.as_str().and_then(|it| it.split_once('=')) else {
                return false;
            };
            let answer = home.lan.output(0, &format!("curl -sf -m 12 http://{address}/")).stdout;
            String::from_utf8_lossy(&answer).trim() == page
        });
        assert_eq!(board.instance(name)["active"], "pi-0");
        until("the replica has its own log", || has_logged(board, name, page));
    }
    until("another board leads to them", || home.page(1, "").starts_with("page"));
}

#[test]
fn a_removed_replica_first_drains_its_connections() {
    let board = Board::founder(HEDGEROW);
    board.run("service.toml", ECHO);
    let port = |name: &str| {
        board.instance(name)["endpoints"][0].as_str()?.rsplit(':').next()?.parse::<u16>().ok()
    };
    until("both serve", || port("echo").is_some() && port("echo.1").is_some());
    let stream = TcpStream::connect(("127.0.0.1", port("echo.1").unwrap())).unwrap();
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    let mut client = BufReader::new(stream);

    let mut scale = board.command(&["scale", "echo", "1"]).stdout(Stdio::null()).spawn().unwrap();
    until("it gets no new clients", || port("echo.1").is_none());
    // This loop takes longer than a lease.
    for _ in 0..14 {
        std::thread::sleep(std::time::Duration::from_millis(500));
        client.get_mut().write_all(b"still here\n").unwrap();
        let mut answer = String::new();
        client.read_line(&mut answer).unwrap();
        assert_eq!(answer, "still here\n");
    }
    drop(client);
    until("the replica is gone", || board.instance("echo.1").is_null());
    assert!(scale.wait().unwrap().success());
    assert!(!board.log().contains("still has clients"), "it ended with its client");
}

#[test]
fn why_shows_the_measured_memory_of_a_service() {
    let board = Board::founder(HEDGEROW);
    board.run("service.toml", LARGE);
    until("its memory is measured", || {
        let why = board.text(&["why", "large"]).prose();
        // Values are rounded up, and Python needs some memory itself.
        [208, 224, 240]
            .iter()
            .any(|mib| why.contains(&format!("counts {mib} MiB (its measured peak)")))
    });
}
