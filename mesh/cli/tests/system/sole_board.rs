//! A service that no other board may take.

use std::io::Read as _;
use std::net::TcpStream;

use hedgerow_testkit::{TIMEOUT, until, until_some};

use crate::harness::program::file;
use crate::write_log::Cluster;

/// It answers with a number that is new at each start.
const PINNED: &str = r#"
name = "stick"
command = ["python3", "-c", """
import os, socket, time
run, server = b"%d" % time.time_ns(), socket.create_server(("", int(os.environ["PORT_TCP"])))
while True: server.accept()[0].sendall(run)
"""]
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
    let first = until_some("it answers", answer);
    [0, 2].into_iter().for_each(|board| cluster.cut_power(board));
    until("the others are down", || cluster.boards[1].status().unwrap()["down"] == 2);
    until("the same process answers", || answer().as_ref() == Some(&first));

    cluster.cut_power(1);
    cluster.up(1);
    until("a new process answers", || answer().is_some_and(|it| it != first));
}

#[test]
fn without_its_constraint_a_pinned_service_gets_a_standby_that_takes_over() {
    let Some(mut cluster) = Cluster::with(&[]) else { return };
    let pinned = PINNED.replace("publish = 28631", "port = 0");
    for text in [pinned.clone(), pinned.replace("place.constraints", "# ")] {
        cluster.boards[0].json(&["run", &file(&cluster.boards[0], &text)]);
    }
    until("it is protected", || cluster.boards[0].ps()[0]["ready"] == true);
    cluster.cut_power(1);
    until("another board runs it", || {
        let ps = cluster.boards[0].ps();
        ps[0]["state"] == "running" && ps[0]["active"] != "1"
    });
}
