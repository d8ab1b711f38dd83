//! Raw HTTP requests to the control socket, without the program's own client.

use std::io::{Read as _, Write as _};
use std::os::unix::net::UnixStream;

use hedgerow_testkit::{Board, TIMEOUT};
use serde_json::Value;

use crate::harness::boards::founder_and_guest;
use crate::harness::program::{HEDGEROW, file};
use crate::update::{RELEASE_0_3_1, released};

/// Makes one request. Returns the status, the header and the body.
fn http(board: &Board, method: &str, path: &str, body: &[u8]) -> (u16, String, String) {
    let mut socket = UnixStream::connect(board.home.join("api.sock")).unwrap();
    socket.set_read_timeout(Some(TIMEOUT)).unwrap();
    let length = body.len();
    let head = format!(
        "{method} {path} HTTP/1.1\r\nhost: x\r\nconnection: close\r\ncontent-length: {length}\r\n\r\n"
    );
    socket.write_all(head.as_bytes()).unwrap();
    // The board may not read the body of a refused request to its end.
    let _ = socket.write_all(body);
    let mut answer = String::new();
    let _ = socket.read_to_string(&mut answer);
    let (head, body) = answer.split_once("\r\n\r\n").unwrap();
    let status = head.split(' ').nth(1).unwrap().parse().unwrap();
    (status, head.to_lowercase(), body.to_owned())
}

#[test]
fn errors_are_problems_with_a_code_and_a_sentence() {
    let board = Board::founder(HEDGEROW);
    let long = format!("/v1/why/{}", "x".repeat(129));
    let long_name = format!("/v1/resolve/{}", "x".repeat(64));
    for (method, path, body, status, code) in [
        ("GET", "/v2/status", &b""[..], 404, "no-such-path"),
        ("POST", "/v1/status", b"", 405, "no-such-method"),
        ("GET", "/v1/why/nobody", b"", 404, "not-found"),
        ("GET", "/v1/why/%2e%2e%2fx%20y", b"", 404, "not-found"),
        ("GET", &long, b"", 400, "object-too-long"),
        ("GET", "/v1/events?follow=perhaps", b"", 400, "bad-query"),
        ("POST", "/v1/revoke", b"rubbish", 400, "not-a-revocation"),
        ("GET", &long_name, b"", 400, "name-too-long"),
        ("GET", "/v1/resolve/nobody", b"", 404, "not-found"),
        ("POST", "/v1/order", &[255; 232 * 1024], 400, "not-an-order"),
        ("POST", "/v1/order", &[0; 232 * 1024 + 1], 413, "too-large"),
        ("POST", "/v1/image", b"redis.tar", 400, "not-a-path"),
        ("POST", "/v1/image", b"/nowhere/redis.tar", 400, "image"),
        ("POST", "/v1/image", &[b'/'; 4097], 413, "too-large"),
        ("POST", "/v1/publish/t", &[0; 16 * 1024 + 1], 413, "too-large"),
    ] {
        let (got, head, text) = http(&board, method, path, body);
        assert_eq!(got, status, "{method} {path}: {text}");
        assert!(head.contains("application/problem+json"), "{head}");
        let problem: Value = serde_json::from_str(&text).unwrap();
        assert_eq!(problem["code"], code);
        assert!(problem["message"].as_str().unwrap().len() > 10);
    }
}

#[test]
fn a_revocation_by_another_root_is_refused() {
    use hedgerow::proto::id::{Keypair, MeshId};
    use hedgerow::proto::signed::Signed;
    use hedgerow::proto::ticket::{Revocation, Revoked};
    use hedgerow::proto::wire::codec;

    let board = Board::founder(HEDGEROW);
    let other = Keypair::from_seed(&[3; 32]);
    let revocation = Revocation {
        mesh: MeshId::of_root(&other.public()),
        target: Revoked::Node(other.public()),
        at: 1,
    };
    let signed: Signed<Revocation> = Signed::seal(&revocation, &other).unwrap();
    let body = codec::encode(&signed).unwrap();
    let (status, _, text) = http(&board, "POST", "/v1/revoke", &body);
    assert_eq!(status, 403, "{text}");
    let (_, _, revocations) = http(&board, "GET", "/v1/revocations", b"");
    assert_eq!(revocations, "[]");
}

#[test]
fn an_order_that_no_operator_of_this_mesh_signed_is_refused_with_the_reason() {
    use hedgerow::proto::bounded::{List, Text};
    use hedgerow::proto::id::{CellId, Keypair, MeshId};
    use hedgerow::proto::order::{Action, Order, SignedOrder};
    use hedgerow::proto::ticket::{Credential, Role, Ticket, TicketRequest};
    use hedgerow::proto::wire::codec;

    let founder = Board::founder(HEDGEROW);
    founder.until_master();
    let own = founder.json(&["ticket", "new"])["ticket"].as_str().unwrap().to_owned();
    let member = Ticket::parse(&own).unwrap();
    let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap().as_secs();
    let stranger = Keypair::from_seed(&[7; 32]);
    let request = TicketRequest {
        mesh_name: Text::capped("home"),
        role: Role::Operator,
        issued: now,
        expires: 0,
        bootstrap: List::new(),
    };
    let foreign = Ticket::issue(&stranger, request, hedgerow::net::random_seed()).unwrap();
    let order = |nonce: u8, seconds| Order {
        mesh: MeshId::of_root(&member.root),
        cell: CellId::default(),
        operator: stranger.public(),
        nonce: [nonce; 16],
        issued: now,
        expires: now + seconds,
        action: Action::Remove { service: Text::capped("shop"), force: false },
    };
    let key = hedgerow::net::Home::open(&founder.home).unwrap();
    let operator = key.key(hedgerow::net::KeyFile::Operator).unwrap();
    let credential = std::fs::read(founder.home.join("operator.credential")).unwrap();
    let credential: Credential = codec::decode(&credential).unwrap();
    let genuine = |order: Order| Order { operator: operator.public(), ..order };
    let tampered = |order| SignedOrder::seal(&genuine(order), &stranger, credential.clone());
    let late = Order { issued: now - 100, expires: now - 1, ..genuine(order(4, 0)) };
    for (signed, why) in [
        // The ticket of a board gives no right to order, and neither does the ticket of another mesh or the
        // operator's name alone.
        (
            SignedOrder::seal(&order(1, 100), &stranger, member.bind_operator(&stranger.public())),
            "role",
        ),
        (
            SignedOrder::seal(&order(2, 100), &stranger, foreign.bind_operator(&stranger.public())),
            "mesh",
        ),
        (tampered(order(3, 100)), "forged"),
        (SignedOrder::seal(&late, &operator, credential.clone()), "expired"),
        (SignedOrder::seal(&genuine(order(5, 100_000)), &operator, credential.clone()), "expired"),
    ] {
        let body = codec::encode(&signed.unwrap()).unwrap();
        let (status, _, text) = http(&founder, "POST", "/v1/order", &body);
        let problem: Value = serde_json::from_str(&text).unwrap();
        assert_eq!((status, &problem["code"]), (403, &"refused".into()), "{why}: {text}");
        assert!(problem["message"].as_str().unwrap().contains(why), "{why}: {text}");
    }
}

#[test]
fn a_publication_is_received_on_the_other_board() {
    let (founder, guest) = founder_and_guest();
    let (status, _, text) = http(&founder, "POST", "/v1/publish/telemetry%3Ax%3Atemp", b"21");
    assert_eq!((status, text.as_str()), (200, "{\"done\":true}"));
    hedgerow_testkit::until("the other board has the message", || {
        let (_, head, events) = http(&guest, "GET", "/v1/events", b"");
        assert!(head.contains("application/x-ndjson"));
        events.lines().any(|line| {
            let event: Value = serde_json::from_str(line).unwrap();
            event["event"] == "topic" && event["topic"] == "telemetry:x:temp"
        })
    });
}

#[test]
fn programs_that_poll_boards_of_two_releases_hear_an_application_and_are_heard() {
    use futures::StreamExt as _;

    let Some(release) = released(RELEASE_0_3_1) else { return };
    for program in [release, HEDGEROW.into()] {
        let (board, folder) = (Board::founder(program), hedgerow_testkit::temp_dir());
        let runtime = tokio::runtime::Runtime::new().unwrap();
        let _inside = runtime.enter();
        let ticket = hedgerow::Ticket::parse(&board.ticket()).unwrap();
        let app = hedgerow::Mesh::builder().name("app").data_dir(folder.path()).ticket(ticket);
        let app = runtime
            .block_on(app.listen("/ip4/127.0.0.1/udp/0/quic-v1").mdns(false).upnp(false).start())
            .unwrap();
        let topic = app.topic::<u8>("readings").unwrap();
        let mut readings = topic.subscribe();
        hedgerow_testkit::until("the board has a reading", || {
            let _ = topic.try_publish(&1);
            http(&board, "GET", "/v1/events", b"").2.contains("\"readings\"")
        });
        assert_eq!(http(&board, "POST", "/v1/publish/readings", b"2").0, 200);
        let heard = runtime.block_on(tokio::time::timeout(TIMEOUT, readings.next())).unwrap();
        assert!(matches!(heard, Some(hedgerow::mesh::Heard::Message(_, 2))), "{heard:?}");
    }
}

#[test]
fn many_silent_connections_do_not_lock_other_clients_out() {
    let board = Board::founder(HEDGEROW);
    let silent: Vec<UnixStream> =
        (0..340).map_while(|_| UnixStream::connect(board.home.join("api.sock")).ok()).collect();
    assert!(silent.len() > 320, "more connections than the API serves at once");
    // The API closes silent connections after some seconds and serves the next one.
    let (status, _, _) = http(&board, "GET", "/v1/version", b"");
    assert_eq!(status, 200);
    drop(silent);
}

/// Most tests query the socket directly, so this test checks that the commands print the same fields.
#[test]
fn the_commands_print_the_fields_that_the_socket_answers() {
    let board = Board::founder(HEDGEROW);
    let service = "name = 'a'\ncommand = ['sleep', '1000']\nstate = 'state'";
    board.json(&["run", &file(&board, service)]);
    let fields = |it: &Value| it.as_object().unwrap().keys().cloned().collect::<Vec<_>>();
    // `ps` adds the fields of `/v1/details`.
    let mut instance = board.json(&["ps"])[0].take();
    instance
        .as_object_mut()
        .unwrap()
        .retain(|key, _| !["uptime_ms", "restarts", "containers"].contains(&&**key));
    for (printed, answered) in [
        (board.json(&["status"]), board.status().unwrap()),
        (instance, board.ps()[0].take()),
        (board.json(&["nodes"])[0].take(), board.nodes()[0].take()),
        (board.json(&["states", "a"]), board.states("a")),
        (board.json(&["update", "status"]), board.updates()),
    ] {
        assert_eq!(fields(&printed), fields(&answered));
    }
}
