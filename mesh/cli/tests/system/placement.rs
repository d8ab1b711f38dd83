//! The commands and messages about replicas, capacity and moves.

use std::fs;

use hedgerow_testkit::{Board, Outcome, until};
use serde_json::{Value, json};

use crate::harness::program::{
    FailsWith as _, HEDGEROW, assert_contains, assert_fits_screen, file,
};

/// Starts the next board of a mesh, with these settings.
fn add_board(boards: &mut Vec<Board>, settings: &str) {
    let mut board = Board::new(HEDGEROW);
    board.init_or_join(boards.first());
    fs::write(board.home.join("hedgerow.toml"), settings).unwrap();
    board.up(&format!("pi-{}", boards.len()));
    boards.push(board);
    until("all are up", || boards[0].status().unwrap()["up"] == boards.len());
}

fn run(board: &Board, name: &str, keys: &str) -> Outcome {
    let text = format!("name = '{name}'\ncommand = ['sleep', '1000']\n{keys}");
    board.try_json(&["run", &file(board, &text)])
}

/// One field of each instance.
fn column(instances: &Value, field: &str) -> Value {
    instances.as_array().unwrap().iter().map(|it| it[field].clone()).collect()
}

#[test]
fn an_operator_scales_moves_and_updates_services() {
    let mut boards = Vec::new();
    (0..2).for_each(|_| add_board(&mut boards, "memory = '2 GiB'\ncores = 2"));
    scales(&boards[0]);
    refusals_change_nothing(&boards[0]);
    let status = boards[0].text(&["status", "-v"]).prose();
    assert!(status.contains("WARNING the mesh does not survive"), "{status}");

    add_board(&mut boards, "memory = '8 GiB'\ncores = 4");
    let founder = &boards[0];
    let nodes = founder.nodes();
    let class = |name: &str| {
        &nodes.as_array().unwrap().iter().find(|it| it["name"] == name).unwrap()["class"]
    };
    assert_eq!((class("pi-0"), class("pi-2")), (&json!("Med"), &json!("Hi")));
    rebalances(founder);
    let moved = founder.json(&["failover", "web.0", "--to", "pi-2", "--fast"]);
    assert_eq!((&moved["to"], &founder.ps()[0]["active"]), (&json!("pi-2"), &json!("pi-2")));
    let why = founder.text(&["why", "pi-2"]).prose();
    assert!(why.contains("of its 8192 MiB") && why.contains("`web` counts 200 MiB"), "{why}");
    until("the mesh survives a death", || founder.status().unwrap()["survives"] == true);
    let status = founder.text(&["status", "-v"]);
    assert_fits_screen(&status.out);
    assert!(status.prose().contains("FAILOVER the mesh survives"), "{status:?}");

    updates(founder);
    assert_eq!(founder.json(&["stop", "web"])["done"], "stopped");
    assert_eq!(column(&founder.ps(), "state"), json!(["stopped", "stopped"]));
    founder.json(&["rm", "web"]);
    assert_eq!(founder.ps(), json!([]));
}

const RESERVE: &str = "reserve = { memory = '200 MiB' }";

fn scales(founder: &Board) {
    let first = run(founder, "web", RESERVE).json();
    let up = founder.json(&["scale", "web", "3"]);
    assert_eq!(column(&up["instances"], "state"), json!(["running", "running", "running"]));
    let down = founder.text(&["scale", "web=2"]);
    assert_fits_screen(&down.out);
    assert!(down.prose().starts_with("web runs with 2 instances"), "{down:?}");
    assert_eq!(column(&founder.ps(), "instance"), json!(["web", "web.1"]));
    assert_eq!(founder.ps()[0]["epoch"], first["epoch"]);
}

fn refusals_change_nothing(founder: &Board) {
    let state = || ["instance", "epoch", "spec", "state"].map(|field| column(&founder.ps(), field));
    let before = state();
    let full = run(founder, "big", "reserve = { memory = '3 GiB' }").failure(1, "no-room");
    assert!(full.contains("it needs 3072 MiB"), "{full}");
    founder.try_json(&["scale", "web", "64"]).fails_with(1, "no-room", "of its 64 instances fit");
    for count in ["0", "65"] {
        let range = founder.try_json(&["scale", "web", count]).failure(2, "usage");
        assert!(range.contains(&format!("1 to 64 instances, not {count}")), "{range}");
    }
    run(founder, "web.1", "state = 'data'").failure(1, "name-taken");
    founder.try_json(&["scale", "nothing", "2"]).failure(4, "not-found");
    founder.try_json(&["failover", "web", "--to", "pi-9"]).failure(4, "not-found");
    assert_eq!(state(), before);
}

/// The new board is the largest one, and has no work.
fn rebalances(founder: &Board) {
    let actives = || column(&founder.ps(), "active");
    let (before, plan) = (actives(), founder.json(&["rebalance", "--dry-run"]));
    assert_eq!(column(&plan["moves"], "to"), json!(["pi-2"]), "{plan}");
    assert_eq!(actives(), before);
    let done = founder.json(&["rebalance"]);
    assert_eq!(column(&done["moves"], "moved"), json!([true]));
    assert!(actives().as_array().unwrap().contains(&json!("pi-2")));
    assert!(founder.text(&["rebalance"]).out.starts_with("No move"));
    // Move the instance back, so that the new board is free for `web`.
    let (instance, from) = (&done["moves"][0]["instance"], &done["moves"][0]["from"]);
    founder.json(&["failover", instance.as_str().unwrap(), "--to", from.as_str().unwrap()]);
    assert_eq!(actives(), before);
}

/// A failing version reaches only the first instance. A good version reaches both instances before `run` returns.
fn updates(founder: &Board) {
    let before = founder.ps();
    let bad = format!("name = 'web'\ncommand = ['false']\nreplicas = 2\n{RESERVE}");
    let halted = founder.try_json(&["run", &file(founder, &bad)]).failure(1, "not-running");
    assert_contains(&halted, &["has halted", "web.1 still runs the old"]);
    assert_eq!(founder.ps()[1]["spec"], before[1]["spec"]);
    let ran = run(founder, "web", &format!("replicas = 2\nabout = 'new'\n{RESERVE}")).json();
    assert_eq!(column(&ran["instances"], "about"), json!(["new", "new"]));
    assert_eq!(column(&ran["instances"], "current"), json!([true, true]));
}

#[test]
fn a_board_runs_64_instances_and_says_what_to_do_about_more() {
    let mut boards = Vec::new();
    add_board(&mut boards, "memory = '8G'\ncores = 4");
    run(&boards[0], "many", "replicas = 64").json();
    assert_eq!(column(&boards[0].ps(), "state"), json!(vec!["running"; 64]));
    let refused = run(&boards[0], "more", "");
    assert!(refused.code != Some(0) && refused.err.contains("one compose file"), "{refused:?}");
}

#[test]
fn a_setting_below_the_labels_gets_a_warning() {
    let mut boards = Vec::new();
    add_board(&mut boards, "memory = '1.5GB'\n[labels]\nclass = 'edge'\npreset = 'lan'");
    let log = boards[0].log();
    assert!(log.contains("`preset = \"lan\"` is below `[labels]`"), "{log}");
    assert!(!log.contains("`class = "), "{log}");
}
