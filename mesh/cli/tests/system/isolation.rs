//! A service that keeps running in isolation, and what happens afterwards (rule `isolated-run`). Three boards
//! are on a LAN, and the cable of the board with the service is pulled.

use std::fs;

use hedgerow_testkit::{Board, Lan, board_number, form_mesh, until, until_some};
use serde_json::Value;

use crate::harness::program::HEDGEROW;
use crate::health::service;
use crate::set_aside::content;

/// The service ends by itself, in case the test is killed.
const KEEPS_RUNNING: &str = r#"
name = "goes-on"
command = ["/bin/sh", "-c", "for i in $(seq 1200); do echo $i >> state/log; sleep 0.1; done"]
state = "state"
on_isolation = "keep-running"
replicate = { every = "500ms" }
"#;

fn log(board: &Board) -> String {
    fs::read_to_string(board.home.join("services/goes-on/state/log")).unwrap_or_default()
}

#[test]
fn a_service_that_ran_in_isolation_stops_when_its_board_is_connected_again() {
    let Some(lan) = Lan::new(3) else { return };
    let boards =
        form_mesh(HEDGEROW, 3, |board, host| lan.up(board, host, &format!("pi-{host}"), "sd"));
    let voters = |status: Value| status["master"]["voters"].as_array().map_or(0, Vec::len);
    until("three boards are voters", || boards.iter().all(|b| b.status().map_or(0, voters) == 3));
    boards[0].run("goes-on.toml", KEEPS_RUNNING);
    until("it is protected", || {
        let row = service(&boards[0]);
        row["state"] == "running" && row["ready"] == true
    });
    let before = service(&boards[0]);
    let (alone, epoch) = (board_number(&before["active"]), before["epoch"].as_u64().unwrap());
    let other = (alone + 1) % 3;
    assert!(lan.plug(alone, false));
    until("another board runs the service", || {
        let row = service(&boards[other]);
        row["epoch"].as_u64() > Some(epoch) && row["state"] == "running"
    });
    let length = log(&boards[alone]).len();
    until("the isolated service runs on", || log(&boards[alone]).len() > length + 50);
    let starts = log(&boards[alone]).lines().filter(|line| *line == "1").count();
    assert_eq!(starts, 1, "the service was not restarted");
    assert_eq!(
        service(&boards[alone])["epoch"],
        before["epoch"],
        "this board cannot know a newer epoch"
    );

    assert!(lan.plug(alone, true));
    until("the isolated service has stopped", || {
        let row = service(&boards[alone]);
        row["epoch"].as_u64() > Some(epoch) && row["active"] != before["active"]
    });
    until("its board reports that the service ran twice", || {
        boards[alone].events().contains("split-ran")
    });
    let aside = until_some("the data of the isolated service is set aside", || {
        let items = boards[alone].json(&["prune", "--dry-run"])["items"].take();
        items.as_array().unwrap().iter().find(|row| row["reason"] == "split").cloned()
    });
    let written = content(aside["path"].as_str().unwrap().as_ref());
    assert!(written.len() > length + 50, "all its data is kept");
    boards[0].json(&["rm", "goes-on"]);
}
