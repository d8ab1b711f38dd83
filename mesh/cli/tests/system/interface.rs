//! Compares exit codes, error codes, routes and JSON fields with the lists in `tests/interface`.
//! `docs/develop/compatibility.md` describes the lists. These tests need no root.

#[path = "../interface/list.rs"]
mod list;
mod openapi;
mod output;
mod sources;

use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::os::unix::net::UnixStream;

use hedgerow::control::ShortPath;
use hedgerow_testkit::{Board, Outcome, TIMEOUT, finish, until};
use serde_json::Value;

use self::list::List;
use crate::harness::program::HEDGEROW;

#[test]
fn released_routes_fields_and_exit_codes_remain() {
    let (mut founder, mut guest) = (Board::new(HEDGEROW), Board::new(HEDGEROW));
    let mut output = output::Recorder::new();
    output.command(&founder, "init home");
    start(&mut founder, "a");
    output.add("join", &guest.join(&founder.ticket()).json());
    start(&mut guest, "b");
    until("both boards are up, and one is the master", || {
        let status = founder.status().unwrap();
        status["up"] == 2 && status["master"]["reigns"] == true
    });

    let description = serde_json::from_str(&tcp_get(&founder, "/openapi.json")).unwrap();
    openapi::fields(&description).check();
    routes(&founder, &description).check();
    exit_codes(&founder).check();
    output.run_all(&founder, &guest).check();
}

fn start(board: &mut Board, name: &str) {
    board.up_with(name, &["--preset", "wan", "--api", "127.0.0.1:0"]);
}

fn routes(board: &Board, description: &Value) -> List {
    let mut list = List::open("routes.txt");
    for (method, path, _) in openapi::operations(description) {
        list.add(&format!("tcp {path}"), &method);
    }
    for path in ["/", "/openapi.json"] {
        tcp_get(board, path);
        list.add(&format!("tcp {path}"), "GET");
    }
    let socket = ShortPath::of(&board.home.join("api.sock")).unwrap();
    for path in sources::socket_paths() {
        let stream = UnixStream::connect(socket.path()).unwrap();
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        // No route has this method. The board does nothing, and names the methods that the route has.
        let request = format!("OPTIONS {} HTTP/1.0", path.replace(['{', '}'], ""));
        let (head, _) = exchange(stream, &request);
        let methods = head.lines().find_map(|line| line.strip_prefix("allow: "));
        for method in methods.unwrap_or("clients-only").split(',') {
            list.add(&format!("socket {path}"), method);
        }
    }
    list
}

fn exit_codes(running: &Board) -> List {
    let mut list = List::open("exit-codes.txt");
    let help = running.text(&["--help"]).out;
    let table = help.split_once("Exit codes:").unwrap().1;
    for word in table.lines().filter_map(|line| line.split_whitespace().next()) {
        if word.parse::<u8>().is_ok() {
            list.add("--help", word);
        }
    }
    let (empty, stopped) = (Board::new(HEDGEROW), Board::new(HEDGEROW));
    stopped.json(&["init", "other"]);
    fs::write(running.home.with_file_name("broken.toml"), "name = ").unwrap();
    let cases = [
        ("no mesh", &empty, "--no-such-flag; status; join nonsense; join hedge1aaaa; ticket new"),
        ("stopped", &stopped, "status; init again; up --no-mdns --listen /ip4/127.0.0.1/udp/0"),
        (
            "running",
            running,
            "up --no-mdns --listen /ip4/127.0.0.1/tcp/0; run broken.toml; run missing.toml",
        ),
        (
            "running",
            running,
            "why missing; resolve missing; states missing; history missing; logs missing",
        ),
        (
            "running",
            running,
            "stop missing; failover missing; ping missing; drain missing; forget b",
        ),
        (
            "running",
            running,
            "token rm missing; mesh use missing; update keys; delta inspect broken.toml; clusters",
        ),
    ];
    for (state, board, lines) in cases {
        for line in lines.split("; ") {
            let (subject, outcome) = (format!("({state}) {line}"), run(board, line));
            list.add(&subject, &outcome.code.unwrap().to_string());
            let last = outcome.err.lines().last().unwrap_or_default();
            if let Ok(error) = serde_json::from_str::<Value>(last) {
                assert!(
                    error["exit"] == outcome.code.unwrap() && error["message"].is_string(),
                    "{error}"
                );
                list.add(&subject, error["code"].as_str().unwrap());
            }
        }
    }
    list
}

/// Runs a command line with JSON output, in the folder above the data folder.
fn run(board: &Board, line: &str) -> Outcome {
    let mut command = board.command(&["-o", "json"]);
    command.args(line.split(' ')).current_dir(board.home.parent().unwrap());
    finish(command, "")
}

/// The body of a route on TCP that needs no token.
fn tcp_get(board: &Board, path: &str) -> String {
    until("the API listens", || board.log().contains("the API listens"));
    let log = board.log();
    let address = log.split_once("url=\"http://").unwrap().1.split(['/', '"']).next().unwrap();
    let stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    let (head, body) = exchange(stream, &format!("GET {path} HTTP/1.0\r\nhost: {address}"));
    assert_eq!(head.split(' ').nth(1), Some("200"), "{path}: {body}");
    body
}

/// Sends the head of a request. Returns the head and the body of the response.
fn exchange(mut stream: impl Read + Write, request: &str) -> (String, String) {
    stream.write_all(format!("{request}\r\n\r\n").as_bytes()).unwrap();
    let mut response = Vec::new();
    stream.read_to_end(&mut response).unwrap();
    let response = String::from_utf8_lossy(&response);
    let (head, body) = response.split_once("\r\n\r\n").unwrap();
    (head.to_owned(), body.to_owned())
}
