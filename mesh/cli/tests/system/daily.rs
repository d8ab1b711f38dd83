//! `logs`, `start`, `restart` and `down` with processes.

use std::fs;

use hedgerow::net::{Home, KeyFile};
use hedgerow_testkit::{Board, Outcome, until};
use serde_json::Value;

use crate::harness::boards::founder_and_guest;
use crate::harness::follow::Follow;
use crate::harness::program::{FailsWith as _, HEDGEROW};
use crate::update::{RELEASE_0_3, released};

/// A service that prints numbered lines. Its first run begins with `PADDING` bytes, which can nearly fill one log file.
const COUNTS: &str = r#"
command = ["sh", "-c", "trap 'echo saved; exit' TERM; [ -z $PADDING ] || [ -e padded ] || { : >padded; printf '%*s\n' $PADDING x; }; read run < /proc/sys/kernel/random/uuid; while sleep 0.05; do i=$((i+1)); printf 'count %s %s %*s\n' $run $i $WIDTH x; done"]
restart = { max = 1, within = "600s" }
"#;

fn run(board: &Board, name: &str, width: u32, keys: &str) -> Outcome {
    let text = format!("name = '{name}'\nenv.WIDTH = '{width}'\n{keys}\n{COUNTS}");
    board.try_run("service.toml", &text)
}

fn states(board: &Board, service: &str) -> Vec<Value> {
    let all = board.json(&["ps", service]);
    all.as_array().unwrap().iter().map(|it| it["state"].clone()).collect()
}

/// Checks that the log ends with `saved`. The service's shell may also write a line to standard error when it is
/// stopped.
fn assert_log_ends_with_saved(board: &Board) {
    let Outcome { out, err, .. } = board.text(&["logs", "talks", "-n", "2"]);
    assert!(out.ends_with("saved\n") && out.lines().chain(err.lines()).count() == 2, "{out}{err}");
}

#[test]
fn a_log_is_followed_through_rotation_a_restart_of_the_agent_and_a_restart_of_the_service() {
    let (founder, mut guest) = founder_and_guest();
    let keys = "env.PADDING = '3950000'\nplace.constraints = ['node.hostname == guest']";
    run(&founder, "talks", 3_000, keys).json();
    // The guest has no operator's key.
    let mut all = [&founder, &guest].map(|board| Follow::start(board, &["talks"]));
    all.iter().for_each(|follow| follow.until_runs(1));
    guest.crash();
    guest.up("guest");
    until("the log was rotated", || all[0].counts().values().all(|count| *count > 100));
    assert!(guest.home.join("run/talks.0/service.log.1").exists());

    let before = founder.ps()[0].clone();
    assert_eq!(founder.json(&["restart", "talks"])["done"], "restarted");
    let after = founder.json(&["ps"])[0].take();
    assert_eq!((&after["epoch"], &after["failing"]), (&before["epoch"], &false.into()));
    until("its board tells the uptime", || founder.json(&["ps"])[0]["uptime_ms"].is_u64());
    guest.try_json(&["restart", "talks"]).fails_with(7, "no-operator", "operator.key");
    founder.json(&["stop", "talks"]);
    founder.try_json(&["restart", "talks"]).failure(1, "stopped");
    for follow in &mut all {
        follow.wait_exit();
        assert_eq!((follow.counts().len(), follow.out().matches("saved").count()), (2, 2));
    }
    assert_log_ends_with_saved(&founder);
    assert_eq!(founder.text(&["logs", "talks", "--until", "1h"]).out, "");
}

#[test]
fn a_stopped_service_starts_with_its_count_unless_its_port_is_taken_or_its_operator_revoked() {
    let board = Board::founder(HEDGEROW);
    let port = "port = [{ name = 'http', publish = 28977 }]";
    run(&board, "web", 1, port).json();
    board.json(&["scale", "web", "2"]);
    assert_eq!(board.text(&["restart", "web"]).out.matches("runs again").count(), 2);
    let lines = board.text(&["logs", "web", "--tail", "all"]).out;
    let offset = |text: &str| lines.find(text).unwrap_or_else(|| panic!("{text}: {lines}"));
    let between = &lines[offset("web   | saved")..offset("web.1 | saved")];
    assert!(between.contains("web   | count"), "the first one runs before the second one ends");

    board.json(&["stop", "web"]);
    run(&board, "other", 1, port).json();
    board.try_json(&["start", "web"]).failure(1, "port-taken");
    let third = board.home.join("third.toml");
    fs::write(&third, format!("name = 'third'\ncommand = ['true']\n{port}")).unwrap();
    let tried = board.text(&["run", "--dry-run", third.to_str().unwrap()]);
    assert!(tried.code != Some(0) && tried.err.contains("other publishes port"), "{tried:?}");
    assert!(
        board.try_json(&["down", "otter", "other"]).code == Some(4),
        "it goes on after a failure"
    );
    board.json(&["start", "web.1"]);
    assert_eq!(states(&board, "web"), ["stopped", "running"]);
    board.json(&["start", "web"]);
    assert_eq!(states(&board, "web"), ["running", "running"]);
    assert!(!board.events().contains("fails on"), "a stop is no failure: {}", board.events());
    let first = board.text(&["stats", "--no-stream", "web.0"]).out;
    assert!(!first.contains("web.1"), "{first}");
    until("it has metrics", || board.text(&["stats", "--no-stream", "web.0"]).out.contains("web "));

    board.json(&["stop", "web"]);
    let key = Home::at(&board.home).key(KeyFile::Operator).unwrap().public().to_string();
    board.json(&["ticket", "revoke", "--operator", &key]);
    for file in ["operator.key", "operator.credential"] {
        fs::remove_file(board.home.join(file)).unwrap();
    }
    board.try_json(&["start", "web"]).fails_with(1, "refused", "a revoked operator");
}

#[test]
fn a_service_that_runs_everywhere_is_restarted_on_one_board() {
    let board = Board::founder(HEDGEROW);
    let command = COUNTS.lines().nth(1).unwrap();
    let text = format!("name = 'agent'\neverywhere = true\nenv.WIDTH = '1'\n{command}");
    board.run("agent.toml", &text);
    let follow = Follow::start(&board, &["agent"]);
    follow.until_runs(1);
    board.json(&["restart", "agent"]);
    follow.until_runs(2);
    assert!(!board.log().contains("service agent: "), "it is no failure: {}", board.log());
    board.json(&["stop", "agent"]);
    until("it is gone", || board.ps()[0].is_null());
    board.try_json(&["start", "agent"]).fails_with(1, "failed", "rollback");
}

#[test]
fn a_log_on_a_board_of_release_0_3_is_filtered_and_followed() {
    let Some(program) = released(RELEASE_0_3) else { return };
    let (founder, mut old) = (Board::founder(HEDGEROW), Board::new(HEDGEROW));
    old.program = program;
    old.join(&founder.ticket());
    fs::write(old.home.join("hedgerow.toml"), "labels.site = 'barn'").unwrap();
    old.up("old");
    until("it runs", || run(&founder, "talks", 1, "place.labels.site = 'barn'").code == Some(0));
    let mut follow = Follow::start(&founder, &["talks"]);
    follow.until_runs(1);
    founder.try_json(&["restart", "talks"]).fails_with(1, "refused", "update the board");
    assert_eq!(states(&founder, "talks"), ["running"]);
    founder.json(&["stop", "talks"]);
    follow.wait_exit();
    assert!(follow.counts().len() == 1 && follow.out().ends_with("saved\n"));
    assert_log_ends_with_saved(&founder);
    founder.try_json(&["start", "talks"]).failure(1, "update-first");
}
