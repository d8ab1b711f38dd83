//! Topics, queues, maps and leaders over HTTP, and their commands. Only the tests with containers need root.

mod client;
mod containers;
mod example;
mod maps;

use std::io::Read as _;
use std::process::Stdio;
use std::time::{Duration, Instant};

use futures::StreamExt as _;
use hedgerow::Mesh;
use hedgerow_testkit::{Board, TIMEOUT, finish, temp_dir, until, until_some};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::json;
use tokio::runtime::Runtime;

use self::client::{Api, Reply};
use crate::harness::boards::{founder_and_guest, shut_down, until_connected};
use crate::harness::program::HEDGEROW;

/// A value that a parser would change: by its order, its long number, or its trailing zero.
const EXACT: &str = r#"{"z":1.10,"a":[123456789012345678901234567890,null,"é\u0007"]}"#;

#[test]
fn a_script_reads_what_another_board_has_published() {
    let (founder, guest) = founder_and_guest();
    until_connected(&founder, &guest);
    let (near, far) = (Api::of(&founder.home), Api::of(&guest.home));

    // The retained message also shows that the subscription has reached the publisher.
    near.send("POST /v1/topics/barn:gate?retain=true", r#""open""#).json();
    let mut heard = far.send("GET /v1/topics/barn:*", "");
    assert_eq!(heard.event("message")["value"], "open");
    let gate =
        json!({"topic": "barn:gate", "from": founder.id(), "retained": true, "value": "open"});
    assert_eq!(far.send("GET /v1/topics/barn:*", "").event("message"), gate);

    near.send("POST /v1/topics/barn:temp", EXACT).json();
    assert!(heard.event_text("message").ends_with(&format!(r#""value":{EXACT}}}"#)));
    near.send_as("POST /v1/topics/barn:raw", "application/octet-stream", b"\xff\n\n").json();
    assert_eq!(heard.event("message")["base64"], "/woK");
    near.send("POST /v1/publish/barn:old", "null").json();
    assert!(heard.event_text("message").ends_with(r#""value":null}"#));

    // A line break in a name or in a value begins no field of the stream.
    far.send("POST /v1/topics/barn:a%0A%0Aevent", "[1,\r\n\n2]").json();
    let own = heard.event("message");
    assert_eq!((&own["topic"], &own["value"]), (&json!("barn:a\n\nevent"), &json!([1, 2])));

    let first = |flags: &[&str]| {
        founder.text(&[&["topic", "subscribe", "barn:*", "-n", "1"], flags].concat()).success().out
    };
    assert_eq!(first(&[]), "barn:gate \"open\"\n");
    assert_eq!(first(&["--raw"]), "barn:gate base64:Im9wZW4i\n");
    founder.json(&["topic", "clear", "barn:gate"]);
    founder.json(&["topic", "publish", "barn:frost", "-3.5", "--retain"]);
    assert_eq!(first(&[]), "barn:frost -3.5\n");
    assert_eq!(near.send("POST /v1/topics/barn:*", "1").outcome(), "400 bad-name");
}

#[test]
fn a_message_comes_again_until_it_is_acknowledged_also_after_a_restart_of_its_sender() {
    let (founder, mut guest) = founder_and_guest();
    let gateway = Api::of(&founder.home);
    Api::of(&guest.home).send("POST /v1/queues/readings", EXACT).json();
    guest.crash();
    guest.up("guest");

    let mut batches = receive(&gateway);
    let text = batches.event_text("batch");
    assert!(text.contains(EXACT), "{text}");
    assert_eq!(gateway.send("POST /v1/queues/readings/receive", "").outcome(), "409 in-use");
    drop(batches);

    let mut batches = receive(&gateway);
    let (old, new) = (text.parse::<serde_json::Value>().unwrap(), batches.event("batch"));
    assert_eq!((&new["messages"], &new["from"]), (&old["messages"], &guest.id()));
    let ack = |queue: &str, batch: &serde_json::Value| {
        let receipt = batch["receipt"].as_str().unwrap();
        gateway.send(&format!("POST /v1/queues/{queue}/ack/{receipt}"), "").outcome()
    };
    assert_eq!(ack("readings", &old), "404 not-found");
    assert_eq!(ack("other", &new), "404 not-found");
    assert_eq!(ack("readings", &new), "200");

    finish(guest.command(&["queue", "send", "readings", "-"]), "2\n").success();
    assert_eq!(batches.event("batch")["messages"][0]["value"], 2);

    guest.json(&["queue", "send", "notes", "\"a\""]);
    assert_eq!(founder.text(&["queue", "receive", "notes", "-n", "1"]).success().out, "\"a\"\n");
}

/// The board may not have noticed yet that an earlier stream is closed.
fn receive(api: &Api) -> Reply {
    let open = || api.send("POST /v1/queues/readings/receive", "");
    until_some("the queue has no other receiver", || Some(open()).filter(|it| it.status != 409))
}

#[test]
fn a_map_has_versions_transactions_lists_watches_and_expiry() {
    let board = board_with_api();
    let api = Api::on_tcp(&board, "operate");
    api.until_maps_work();

    let version = api.send("PUT /v1/maps/farm/barn/a?version=0", EXACT).json()["version"].take();
    let entry = format!(r#"{{"key":"barn/a","value":{EXACT},"version":{version},"stale":false}}"#);
    assert_eq!(api.send("GET /v1/maps/farm/barn%2Fa", "").text(), entry);
    assert_eq!(api.send("PUT /v1/maps/farm/barn/a?version=0", "1").outcome(), "409 conflict");
    assert_eq!(api.send("DELETE /v1/maps/farm/barn/a?version=1", "").outcome(), "409 conflict");
    let mut changes = api.send("GET /v1/maps/farm?prefix=barn/&follow=true", "");
    assert_eq!(changes.event_text("put"), entry);

    let transaction =
        json!({"expect": {"barn/a": version}, "put": {"shed": null}, "remove": ["barn/a"]});
    api.send("POST /v1/maps/farm", &transaction.to_string()).json();
    assert_eq!(api.send("POST /v1/maps/farm", &transaction.to_string()).outcome(), "409 conflict");
    assert_eq!(changes.event("remove"), json!({"key": "barn/a", "version": 0, "stale": false}));
    assert_eq!(board.text(&["map", "ls", "farm"]).success().out, "shed null\n");
    assert_eq!(api.send("GET /v1/maps/farm?prefix=barn/", "").json(), json!([]));

    for key in ["a b", "c\nd"] {
        board.json(&["map", "put", "odd", key, "1"]);
    }
    assert_eq!(board.text(&["map", "ls", "odd"]).success().out, "\"a b\" 1\n\"c\\nd\" 1\n");
    assert!(board.text(&["map", "put", "odd", "e", "text"]).err.contains(r#"'"text"'"#));

    let version = board.json(&["map", "put", "farm", "barn/b", "1"])["version"].to_string();
    assert_eq!(changes.event("put")["value"], 1);
    assert_eq!(board.text(&["map", "get", "farm", "barn/b"]).success().out, "1\n");
    board.try_json(&["map", "rm", "farm", "barn/b", "--if-version", "1"]).failure(1, "conflict");
    board.json(&["map", "put", "farm", "barn/b", "2", "--if-version", &version, "--ttl", "1s"]);
    while changes.next().unwrap().0 != "remove" {}
    board.try_json(&["map", "get", "farm", "barn/b"]).failure(4, "not-found");
}

#[test]
fn a_leader_leads_while_its_stream_is_open() {
    let mut board = board_with_api();
    let (local, remote) = (Api::of(&board.home), Api::on_tcp(&board, "operate"));
    local.until_maps_work();
    assert_eq!(local.send("GET /v1/leaders/pump", "").outcome(), "404 not-found");

    let requested = Instant::now();
    let mut first = remote.send("POST /v1/leaders/pump", "");
    let elected = first.event("leading");
    let mut second = local.send("POST /v1/leaders/pump", "");
    let number = |event: &serde_json::Value, field: &str| event[field].as_u64().unwrap();
    assert!((1..=number(&elected, "until_ms")).contains(&number(&elected, "time_left_ms")));
    until("the lease is renewed", || {
        number(&first.event("leading"), "until_ms") > number(&elected, "until_ms") + 100
    });
    let shown = json!({"board": board.id(), "epoch": elected["epoch"]});
    assert_eq!(board.json(&["leader", "show", "pump"]), shown);

    // The program may not know that its stream has ended.
    let promised = Duration::from_millis(number(&first.event("leading"), "until_ms"));
    drop(first);
    let next = second.event("leading");
    assert!(requested.elapsed() >= promised && number(&next, "epoch") > number(&elected, "epoch"));

    local.send("POST /v1/leaders/pump/resign/0", "").json();
    assert_eq!(board.json(&["leader", "show", "pump"])["epoch"], next["epoch"]);
    remote
        .send(&format!("POST /v1/leaders/pump/resign/{}", next["receipt"].as_str().unwrap()), "")
        .json();
    assert_eq!(local.send("GET /v1/leaders/pump", "").outcome(), "404 not-found");

    let mut second = local.send("POST /v1/leaders/pump", "");
    second.event("leading");

    assert_eq!(shut_down(&mut board), Some(0));
    let last = std::iter::from_fn(|| second.next()).last();
    assert_eq!(last.unwrap().0, "fenced");
}

#[test]
fn leader_hold_resigns_at_a_signal_and_fails_when_its_agent_is_paused() {
    let board = Board::founder(HEDGEROW);
    Api::of(&board.home).until_maps_work();
    let hold = || {
        let mut command = board.command(&["leader", "hold", "pump"]);
        let mut child = command.stdout(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap();
        child.stdout.as_mut().unwrap().read_exact(&mut [0]).unwrap();
        child
    };

    let mut first = hold();
    kill_process(Pid::from_child(&first), Signal::TERM).unwrap();
    assert!(first.wait().unwrap().success());
    assert_eq!(Api::of(&board.home).send("GET /v1/leaders/pump", "").outcome(), "404 not-found");

    let mut second = hold();
    board.signal(Signal::STOP);
    let status = until_some("the command ends", || second.try_wait().unwrap());
    board.signal(Signal::CONT);
    assert_eq!(status.code(), Some(1));
}

#[test]
fn a_read_token_neither_writes_nor_receives_nor_leads() {
    let board = board_with_api();
    let (local, reader) = (Api::of(&board.home), Api::on_tcp(&board, "read"));
    local.until_maps_work();
    local.send("POST /v1/topics/a?retain=true", "1").json();

    for request in [
        "POST /v1/topics/a",
        "DELETE /v1/topics/a",
        "POST /v1/queues/a",
        "POST /v1/queues/a/receive",
        "POST /v1/queues/a/ack/0",
        "POST /v1/maps/first",
        "PUT /v1/maps/first/use",
        "DELETE /v1/maps/first/use",
        "POST /v1/leaders/a",
    ] {
        assert_eq!(reader.send(request, "{}").outcome(), "403 read-only", "{request}");
    }
    assert_eq!(reader.send("GET /v1/queues/a/receive", "").outcome(), "405 no-such-method");

    assert_eq!(reader.send("GET /v1/topics/a", "").event("message")["value"], 1);
    assert_eq!(reader.send("GET /v1/maps/first/use", "").json()["value"], 1);
    assert_eq!(reader.send("GET /v1/leaders/a", "").outcome(), "404 not-found");
}

#[test]
fn mistakes_and_limits_have_codes() {
    let board = board_with_api();
    let text = |bytes: usize| format!("\"{}\"", "x".repeat(bytes));
    let long_key = format!("PUT /v1/maps/a/{}", "k".repeat(257));

    for api in [Api::of(&board.home), Api::on_tcp(&board, "operate")] {
        for (request, body, outcome) in [
            ("POST /v1/topics/a", "open", "400 not-json"),
            ("POST /v1/queues/a", "NaN", "400 not-json"),
            ("PUT /v1/maps/a/b", "", "400 not-json"),
            ("PUT /v1/maps/a/b?ttl=5", "1", "400 bad-query"),
            ("PUT /v1/maps/a/b?ttl_ms=0", "1", "400 bad-query"),
            ("PUT /v1/maps/a/%FF", "1", "400 bad-path"),
            ("POST /v1/maps/a", r#"{"puts": {}}"#, "400 bad-body"),
            ("POST /v1/maps/a", r#"{"put": {"a": 1}, "remove": ["a"]}"#, "400 bad-body"),
            ("POST /v1/queues/..%2Fa", "1", "400 bad-name"),
            ("POST /v1/leaders/.a", "", "400 bad-name"),
            ("POST /v1/topics/.hedgerow:alerts", "1", "403 not-allowed"),
            ("PUT /v1/queues/a", "1", "405 no-such-method"),
            ("POST /v1/topics/a", &text(16 << 10), "413 too-large"),
            ("POST /v1/queues/a", &text(64 << 10), "413 too-large"),
            ("POST /v1/maps/a", &text(256 << 10), "413 too-large"),
            (&long_key, "1", "413 too-large"),
        ] {
            assert_eq!(api.send(request, body).outcome(), outcome, "{request}");
        }
    }
}

#[test]
fn open_streams_leave_capacity_for_commands_and_orders() {
    let board = board_with_api();
    let (local, remote) = (Api::of(&board.home), Api::on_tcp(&board, "operate"));

    // Those with `POST` are more than the orders that TCP takes at once.
    let receivers = (0..20).map(|it| remote.send(&format!("POST /v1/queues/q{it}/receive"), ""));
    let subscribers = (20..128).map(|_| local.send("GET /v1/topics/a", ""));
    let mut streams = Vec::from_iter(receivers.chain(subscribers));
    assert!(streams.iter().all(|stream| stream.status == 200));
    assert_eq!(local.send("GET /v1/topics/a", "").outcome(), "503 too-many-streams");

    board.json(&["status"]);
    assert_eq!(remote.send("POST /v1/services/absent/stop", "").outcome(), "404 not-found");
    remote.send("POST /v1/topics/a", "1").json();
    assert_eq!(streams[127].event("message")["value"], 1);

    streams.swap_remove(0);
    until("a closed stream frees its slot", || local.send("GET /v1/topics/a", "").status == 200);
}

#[test]
fn an_application_serves_the_routes_and_shares_its_queues_with_them() {
    let (runtime, dir) = (Runtime::new().unwrap(), temp_dir());
    let builder = Mesh::builder().name("barn").data_dir(dir.path()).found("farm").mdns(false);
    let mesh = runtime.block_on(builder.listen("/ip4/127.0.0.1/tcp/0").start()).unwrap();
    let (api, queue) = (Api::of(dir.path()), mesh.queue::<f64>("readings").unwrap());

    api.send("POST /v1/queues/readings", "0.30000000000000004").json();
    runtime.block_on(queue.send(&2.0)).unwrap();
    let values = runtime.block_on(async {
        let (mut batches, mut values) = (queue.receive().unwrap(), Vec::new());
        while values.len() < 2 {
            let batch = tokio::time::timeout(TIMEOUT, batches.next()).await.unwrap().unwrap();
            values.extend(batch.messages().iter().map(|message| message.value.clone().unwrap()));
            batch.ack();
        }
        values
    });
    assert_eq!(values, [0.1 + 0.2, 2.0]);
    runtime.block_on(mesh.shutdown());
}

fn board_with_api() -> Board {
    let mut board = Board::initialized(HEDGEROW);
    board.up_with("founder", &["--api", "127.0.0.1:0", "--preset", "sd"]);
    board.until_master();
    board
}
