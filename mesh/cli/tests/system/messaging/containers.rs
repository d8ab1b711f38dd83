//! The socket that the key `messaging` gives to a container.

use std::fs;
use std::path::Path;
use std::process::Command;

use hedgerow_testkit::{
    Board, Lan, board_number, files_below, finish, form_mesh, has_programs, temp_dir, until,
    until_some,
};

use super::client::Api;
use crate::harness::program::HEDGEROW;
use crate::update::{RELEASE_0_4, released};

/// Each right covers only the name that equals its own. At its start, `app` prints what its socket answers.
const COMPOSE: &str = r#"
name: farm
services:
  app:
    image: ./image
    command: sh -c "curl -sS --unix-socket /run/hedgerow.sock -d 1 http://localhost/v1/queues/send; echo; exec sleep 1000"
    user: "1000"
    init: true
    read_only: true
    tmpfs: [/run]
    volumes: [data:/data]
    x-hedgerow:
      messaging:
        publish: [publish]
        subscribe: [subscribe, "barn:*"]
        send: [send]
        receive: [receive]
        read: [read]
        write: [write]
        lead: [lead]
        observe: [observe]
  plain:
    image: ./image
    command: sleep 1000
    init: true
volumes: {data: {}}
"#;

const RIGHTS: [&str; 8] =
    ["publish", "subscribe", "send", "receive", "read", "write", "lead", "observe"];
/// Each route, with the right that it needs.
const ROUTES: [(&str, &str); 15] = [
    ("POST /v1/topics/NAME", "publish"),
    ("DELETE /v1/topics/NAME", "publish"),
    ("GET /v1/topics/NAME", "subscribe"),
    ("POST /v1/queues/NAME", "send"),
    ("POST /v1/queues/NAME/receive", "receive"),
    ("POST /v1/queues/NAME/ack/0", "receive"),
    ("GET /v1/maps/NAME", "read"),
    ("GET /v1/maps/NAME?follow=true", "read"),
    ("GET /v1/maps/NAME/key", "read"),
    ("POST /v1/maps/NAME", "write"),
    ("PUT /v1/maps/NAME/key", "write"),
    ("DELETE /v1/maps/NAME/key", "write"),
    ("POST /v1/leaders/NAME", "lead"),
    ("POST /v1/leaders/NAME/resign/0", "lead"),
    ("GET /v1/leaders/NAME", "observe"),
];

#[test]
fn a_container_has_only_its_rights_also_after_a_restart_of_the_agent_and_a_move() {
    let Some(lan) = Lan::new(2) else { return };
    let dir = temp_dir();
    let Some(file) = project(dir.path()) else { return };
    let start = |board: &mut Board, host| lan.up(board, host, &format!("pi-{host}"), "wan");
    let mut boards = form_mesh(HEDGEROW, 2, start);
    boards[0].json(&["run", &file, "--drill", "1s"]);
    let active = until_protected(&boards[0]);
    Api::of(&boards[0].home).until_maps_work();
    assert_rights(&socket_of_app(&boards[active]));

    let has_socket = |container| {
        boards[0].text(&["exec", container, "ls", "/run/hedgerow.sock"]).code == Some(0)
    };
    assert!(has_socket("farm/app") && !has_socket("farm/plain"));

    // A copy in a drill would acknowledge real messages.
    let drill_logs = boards[1 - active].home.join("run/drill");
    let answer = until_some("the copy in a drill has used its socket", || {
        let mut texts = files_below(&drill_logs).into_iter().flat_map(fs::read_to_string);
        texts.find(|text| text.contains(r#""code":"#) || text.contains(r#""done":"#))
    });
    assert!(answer.contains(r#""code":"drill""#), "{answer}");

    let send = |board: &Board| {
        let curl = "curl -sS --unix-socket /run/hedgerow.sock -d 2 http://localhost/v1/queues/send";
        board.text(&["exec", "farm/app", "sh", "-c", curl]).out
    };
    let epoch = boards[0].instance("farm")["epoch"].take();
    boards[active].crash();
    start(&mut boards[active], active);
    until("the container reaches the new agent", || send(&boards[0]) == r#"{"done":true}"#);
    assert_eq!(boards[0].instance("farm")["epoch"], epoch, "it is the same container");

    until("the service moves", || boards[0].try_json(&["failover", "farm"]).code == Some(0));
    assert_eq!(until_protected(&boards[0]), 1 - active);
    until("the container reaches the other agent", || send(&boards[0]) == r#"{"done":true}"#);
    assert_rights(&socket_of_app(&boards[1 - active]));
}

#[test]
fn the_key_is_refused_while_a_board_has_release_0_4() {
    let (Some(old), Some(lan)) = (released(RELEASE_0_4), Lan::new(2)) else { return };
    let dir = temp_dir();
    let Some(file) = project(dir.path()) else { return };
    let boards = form_mesh(HEDGEROW, 2, |board, host| {
        if host == 1 {
            board.program = old.clone();
        }
        lan.up(board, host, &format!("pi-{host}"), "wan");
    });
    until("both boards are members", || boards[0].status().unwrap()["up"] == 2);
    boards[0].until_master();

    assert!(boards[0].try_json(&["run", &file]).failure(1, "update-first").contains("pi-1"));
    let of_old_program = boards[1].try_json(&["run", &file, "--dry-run"]);
    assert!(of_old_program.code == Some(6), "{of_old_program:?}");

    let everywhere = "name = 'each'\nimage = './image'\neverywhere = true\nmessaging.send = ['a']";
    let file = dir.path().join("each.toml");
    fs::write(&file, everywhere).unwrap();
    boards[0].try_json(&["run", file.to_str().unwrap()]).failure(1, "update-first");
}

fn assert_rights(api: &Api) {
    for (route, right) in ROUTES {
        for name in RIGHTS {
            let request = route.replace("NAME", name);
            let outcome = api.send(&request, r#"{"put": {"key": 1}}"#).outcome();
            let expected: &[&str] =
                if name == right { &["200", "404 not-found"] } else { &["403 not-allowed"] };
            assert!(expected.contains(&&*outcome), "{request}: {outcome}");
        }
    }

    for (pattern, status) in [("barn:a", 200), ("barn:*", 200), ("*:*", 403), ("barn:a:b", 403)] {
        assert_eq!(api.send(&format!("GET /v1/topics/{pattern}"), "").status, status, "{pattern}");
    }
    let of_socket = include_str!("../../interface/routes.txt").lines();
    for (path, _) in of_socket.filter_map(|line| line.strip_prefix("socket ")?.split_once(": ")) {
        for method in ["GET", "POST"] {
            let request = format!("{method} {}", path.replace(['{', '}'], ""));
            let outcome = api.send(&request, "{}").outcome();
            let is_refused = ["403 not-allowed", "405 no-such-method"].contains(&&*outcome);
            assert!(is_refused, "{request}: {outcome}");
        }
    }

    let mut streams = Vec::new();
    until("the container has 64 streams", || {
        let stream = api.send("GET /v1/topics/subscribe", "");
        streams.extend(Some(stream).filter(|it| it.status == 200));
        streams.len() == 64
    });
    assert_eq!(api.send("POST /v1/queues/send", "1").outcome(), "503 too-many-connections");
}

/// The socket that is mounted in the first container.
fn socket_of_app(board: &Board) -> Api {
    Api::Socket(board.home.join("services/farm/.hedgerow-containers/messaging/0"))
}

/// Returns the active board.
fn until_protected(board: &Board) -> usize {
    until_some("the service is protected", || {
        let farm = board.instance("farm");
        (farm["state"] == "running" && farm["ready"] == true).then(|| board_number(&farm["active"]))
    })
}

/// Writes the image and the compose file. Returns the path of that file.
fn project(folder: &Path) -> Option<String> {
    make_image(folder, "curl")?;
    let file = folder.join("compose.yaml");
    fs::write(&file, COMPOSE).unwrap();
    Some(file.display().to_string())
}

/// Makes `image` in this folder, with busybox and one further program of this computer.
pub(super) fn make_image(folder: &Path, program: &str) -> Option<()> {
    has_programs(&["runc", "nft", "umoci", "busybox", program]).then_some(())?;
    let mut script =
        Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/system/containers/image.sh"));
    script.arg(folder).args(["", program]);
    finish(script, "").success();
    Some(())
}
