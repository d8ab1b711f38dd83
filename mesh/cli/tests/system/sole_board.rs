//! A service that no other board may take.

use std::io::Read as _;
use std::net::TcpStream;

use hedgerow_testkit::{Board, TIMEOUT, until};

use crate::harness::program::HEDGEROW;
use crate::health::file;
use crate::write_log::Cluster;

/// It answers with a number that is new at each start.
const PINNED: &str = r#"
name = "stick"
command = ["python3", "-c", """
import os, socket, time
run, server = b"%d" % time.time_ns(), socket.create_server(("", int(os.environ["PORT_TCP"])))
while True: server.accept()[0].sendall(run)
"""]
state = "state"
port = [{ name = "tcp", publish = 28631 }]
place.constraints = ["node.hostname == 1"]
"#;

fn answer() -> Option<String> {
    let (mut client, mut text) = (TcpStream::connect("127.0.0.1:28631").ok()?, String::new());
    client.set_read_timeout(Some(TIMEOUT / 10)).ok()?;
    client.read_to_string(&mut text).ok().filter(|length| *length > 0).map(|_| text)
}

#[test]
fn a_pinned_service_runs_and_starts_without_the_other_boards() {
    let Some(mut cluster) = Cluster::with(&[]) else { return };
    cluster.boards[0].json(&["run", &file(&cluster.boards[0], PINNED)]);
    let mut first = None;
    until("it answers", || {
        first = answer();
        first.is_some()
    });
    [0, 2].into_iter().for_each(|board| cluster.cut_power(board));
    until("the others are down", || cluster.boards[1].status().unwrap()["down"] == 2);
    until("the same process answers", || answer() == first);

    cluster.cut_power(1);
    cluster.up(1);
    until("a new process answers", || answer().is_some_and(|it| Some(it) != first));
}

#[test]
fn run_says_what_a_pinned_process_needs_to_run_alone() {
    let board = Board::founder(HEDGEROW);
    for (keys, warns) in [("name = 'a'", true), ("name = 'b'\nstate = 'state'", false)] {
        let file = file(&board, &format!("{keys}\ncommand = ['sleep', '99']"));
        let ran = board.text(&["run", &file, "--constraint", "node.hostname == founder"]);
        assert_eq!((ran.code, ran.err.contains("tied to one board")), (Some(0), warns), "{ran:?}");
    }
}
