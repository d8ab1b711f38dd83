//! Load-balancing weights on real boards: the command `route`, and how the clients are distributed.

use std::io::{Read as _, Write as _};
use std::net::{TcpStream, UdpSocket};

use hedgerow_testkit::{Board, TIMEOUT, until};
use rustix::process::Signal;
use serde_json::{Value, json};

use crate::harness::program::HEDGEROW;

/// A service that answers each connection and each datagram with the ordinal of its instance.
const WEB: &str = r#"
name = "web"
replicas = 3
command = ["python3", "-c", """
import os, socket, threading
ME, AT = os.environ["HEDGEROW_ORDINAL"].encode(), ("", int(os.environ["PORT_MAIN"]))
def datagrams(own):
    while True:
        own.sendto(ME, own.recvfrom(9)[1])
own = socket.socket(type=socket.SOCK_DGRAM)
own.bind(AT)
threading.Thread(target=datagrams, args=[own]).start()
server = socket.create_server(AT)
while True:
    with server.accept()[0] as client:
        client.recv(1)
        client.send(ME)
"""]
port = [{ name = "main", publish = 28431 }]
health = { tcp = "${PORT_MAIN}", every = "200ms" }
route = { policy = "equal" }
"#;
const CLIENTS: usize = 70;

/// A board with an address of its own, so that each one has the published port.
fn up(board: &mut Board, number: usize) {
    let mut command = board.command(&["up", "--name", &format!("pi-{number}"), "--no-mdns"]);
    command.args(["--listen", &format!("/ip4/{}/tcp/0", host(number))]);
    board.up_as(command);
}

fn host(number: usize) -> String {
    format!("127.40.1.{}", number + 1)
}

/// Calls `ask` once for each of the `CLIENTS`, and counts the answers of each instance.
fn spread(ask: impl FnMut(usize) -> u8) -> [usize; 3] {
    let answers: Vec<u8> = (0..CLIENTS).map(ask).collect();
    b"012".map(|it| answers.iter().filter(|answer| **answer == it).count())
}

fn connections(board: usize) -> [usize; 3] {
    spread(|_| {
        let (mut stream, mut answer) = (TcpStream::connect((host(board), 28431)).unwrap(), [0]);
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        stream
            .write_all(b"?")
            .and_then(|()| stream.read_exact(&mut answer))
            .map_or(0, |()| answer[0])
    })
}

fn datagrams(board: usize) -> [usize; 3] {
    // A port that is used again would be the same client.
    let clients: Vec<_> = (0..CLIENTS).map(|_| UdpSocket::bind("127.0.0.1:0").unwrap()).collect();
    spread(|number| {
        let (client, mut answer) = (&clients[number], [0]);
        client.set_read_timeout(Some(TIMEOUT)).unwrap();
        client.send_to(b"?", (host(board), 28431)).unwrap();
        client.recv(&mut answer).map_or(0, |_| answer[0])
    })
}

/// Waits until the distribution is within three percentage points of `wanted`. Retries are needed, because a slow
/// instance on a busy machine is skipped for a while.
fn expect(wanted: [usize; 3], measure: impl Fn() -> [usize; 3]) {
    until(&format!("the clients are spread as {wanted:?}"), || {
        let seen = measure();
        eprintln!("{seen:?}");
        seen.iter().zip(wanted).all(|(seen, wanted)| seen.abs_diff(wanted) * 100 <= 3 * CLIENTS)
    });
}

fn until_route(board: &Board, policy: &str, weights: Value) {
    until(&format!("the board has the weights {weights}"), || {
        let route = &board.json(&["route", "web"])[0];
        let targets = route["targets"].as_array().into_iter().flatten();
        route["policy"] == policy
            && weights == Value::from_iter(targets.map(|it| it["weight"].clone()))
    });
}

fn epochs(board: &Board) -> Vec<Value> {
    let of = |it: &Value| json!([it["epoch"], it["endpoints"]]);
    board.ps().as_array().unwrap().iter().map(of).collect()
}

#[test]
fn weights_spread_the_clients_of_all_boards_and_outlive_the_master() {
    let mut boards = [(); 3].map(|()| Board::new(HEDGEROW));
    boards[0].json(&["init", "home"]);
    up(&mut boards[0], 0);
    for number in 1..3 {
        let ticket = boards[0].operator_ticket();
        boards[number].join(&ticket);
        up(&mut boards[number], number);
    }
    until("three boards vote", || {
        boards[0].status().is_some_and(|it| it["master"]["voters_up"] == 3)
    });
    boards[0].run("web.toml", WEB);
    until_route(&boards[0], "equal", json!([null, null, null]));
    let before = epochs(&boards[0]);

    let routed = boards[1].json(&["route", "web", "web.0=1", "web.1=2", "web.2=4"]);
    assert_eq!(routed["routes"][0]["published"], 28431);
    for (number, board) in boards.iter().enumerate() {
        until_route(board, "manual", json!([1, 2, 4]));
        expect([10, 20, 40], || connections(number));
    }
    expect([10, 20, 40], || datagrams(1));
    assert_eq!(epochs(&boards[0]), before, "nothing restarts");
    let table = boards[2].text(&["route"]).prose();
    assert!(table.contains("web.2") && table.contains("28431/tcp"), "{table}");

    let refused = |args: &[&str], exit, code| boards[0].try_json(args).failure(exit, code);
    assert!(refused(&["route", "web", "web.3=1"], 1, "refused").contains("no instance `web.3`"));
    assert!(
        refused(&["route", "web", "web=0", "web.1=0", "web.2=0"], 1, "refused").contains("stop")
    );
    for word in ["fast", "web.1=256", "db.1=2"] {
        refused(&["route", "web", word], 2, "usage");
    }

    until("each instance has a standby", || {
        boards[0].ps().as_array().unwrap().iter().all(|it| it["ready"] == true)
    });
    let master = boards[0].status().unwrap()["master"]["node"].clone();
    let dead = boards.iter().position(|it| it.id() == master).unwrap();
    boards[dead].signal(Signal::KILL);
    let (number, board) = ((dead + 1) % 3, &boards[(dead + 1) % 3]);
    until("the other boards run all instances", || {
        let targets = board.json(&["route", "web"])[0]["targets"].clone();
        targets.as_array().into_iter().flatten().filter(|it| it["node"] != master).count() == 3
    });
    expect([10, 20, 40], || connections(number));

    board.json(&["route", "web", "web.1=0"]);
    until_route(board, "manual", json!([1, 0, 4]));
    assert_eq!(connections(number)[1], 0, "weight 0 drains");
    board.json(&["route", "web", "auto"]);
    until_route(board, "equal", json!([null, null, null]));
    board.json(&["route", "web", "latency"]);
    until_route(board, "latency", json!([null, null, null]));
    board.json(&["rm", "web", "--force"]);
    board.run("web.toml", WEB);
    until_route(board, "equal", json!([null, null, null]));
}
