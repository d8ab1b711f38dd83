//! The commands that `status` proposes work as they are written, on the board that proposes them.

use std::fs;

use hedgerow_testkit::{Board, Lan, board_number, until, until_some};
use serde_json::Value;

use crate::harness::boards::copy_operator;
use crate::harness::program::{HEDGEROW, file};

const SERVICE: &str = "name = 'a'\ncommand = ['sleep', '999']\nstate = 'state'\n";

/// The problems and notices with this code.
fn entries(board: &Board, code: &str) -> Vec<Value> {
    let status = board.status().unwrap_or_default();
    let all = ["problems", "notices"].into_iter().filter_map(|list| status[list].as_array());
    all.flatten().filter(|entry| entry["code"] == code).cloned().collect()
}

/// The first problem or notice with this code.
pub(crate) fn entry(board: &Board, code: &str) -> Option<Value> {
    entries(board, code).into_iter().next()
}

/// The arguments of each command that the first entry with this code proposes.
pub(crate) fn proposed(board: &Board, code: &str) -> Vec<Vec<String>> {
    commands_in(&entry(board, code).unwrap_or_default())
}

fn commands_in(entry: &Value) -> Vec<Vec<String>> {
    let texts = ["text", "next"].map(|key| entry[key].as_str().unwrap_or_default());
    let quoted = texts.into_iter().flat_map(|text| text.split('`').skip(1).step_by(2));
    let commands = quoted.filter_map(|text| text.strip_prefix("hedgerow "));
    commands.map(|text| text.split(' ').map(str::to_owned).collect()).collect()
}

/// Runs the `recover` that an entry with this code proposes. Returns what the command says before it is forced.
pub(crate) fn force_the_proposed_recovery(board: &Board, code: &str) -> String {
    let command = until_some("status names the command", || {
        entries(board, code).iter().flat_map(commands_in).find(|words| words[0] == "recover")
    });
    let mut words = Vec::from_iter(command.iter().map(String::as_str));
    let refusal = board.try_json(&words).failure(2, "not-forced");

    words.push("--force");
    until("the old lease is over", || board.try_json(&words).code == Some(0));
    refusal
}

/// Runs all that an entry proposes. A command may be refused until the leases of a dead board are over.
pub(crate) fn follow_advice(board: &Board, code: &str) {
    let all = until_some(code, || Some(proposed(board, code)).filter(|all| !all.is_empty()));
    for command in all {
        let words = Vec::from_iter(command.iter().map(String::as_str));
        until(&command.join(" "), || board.text(&words).code == Some(0));
    }
}

fn until_all_is_well(board: &Board) {
    until("all is well", || board.text(&["status", "--check"]).code == Some(0));
}

/// Three boards with the operator's key, and the numbers of the active, the standby and the idle one.
fn three_boards() -> Option<(Lan, Vec<Board>, [usize; 3])> {
    let lan = Lan::new(3)?;
    let boards = lan.mesh(HEDGEROW, "sd", &["--listen", "/ip4/0.0.0.0/tcp/0"]);
    boards[1..].iter().for_each(|board| copy_operator(&boards[0], board));
    boards[0].json(&["run", &file(&boards[0], SERVICE)]);
    until("it is protected", || boards[0].instance("a")["ready"] == true);

    let [active, standby] =
        ["active", "standby"].map(|it| board_number(&boards[0].instance("a")[it]));
    Some((lan, boards, [active, standby, 3 - active - standby]))
}

#[test]
fn the_advice_for_one_dead_board_makes_the_mesh_whole() {
    let Some((lan, boards, [active, standby, _])) = three_boards() else { return };
    lan.kill_all(active);
    follow_advice(&boards[standby], "board-down");
    until_all_is_well(&boards[standby]);
}

#[test]
fn the_advice_for_a_lost_majority_lets_the_last_board_continue() {
    let Some((lan, boards, [active, standby, idle])) = three_boards() else { return };
    let survivor = &boards[standby];
    lan.kill_all(idle);
    until("it is down", || entry(survivor, "board-down").is_some());
    lan.kill_all(active);

    let code = until_some("status names the command", || {
        let recovers = |code: &&str| proposed(survivor, code).iter().any(|it| it[0] == "recover");
        ["no-master", "isolated"].into_iter().find(recovers)
    });
    follow_advice(survivor, code);
    until("the service runs there", || {
        let row = survivor.instance("a");
        row["state"] == "running" && board_number(&row["active"]) == standby
    });
    for _ in [active, idle] {
        let before = until_some("a board is down", || entry(survivor, "board-down"));
        follow_advice(survivor, "board-down");
        until("it is forgotten", || {
            entry(survivor, "board-down").is_none_or(|it| it["subject"] != before["subject"])
        });
    }
    until_all_is_well(survivor);
}

#[test]
fn the_advice_for_one_board_and_for_a_failing_service_can_be_followed() {
    let board = Board::founder(HEDGEROW);
    board.until_master();
    follow_advice(&board, "alone");

    board.try_run("a.toml", &SERVICE.replace("'sleep', '999'", "'false'"));
    follow_advice(&board, "service-failing");
    board.json(&["rm", "a"]);

    board.run(
        "a.toml",
        &SERVICE.replace("'sleep', '999'", "'sh', '-c', 'date > state/a; sleep 999'"),
    );
    until("it has data", || board.home.join("services/a/state/a").exists());
    board.json(&["rm", "a"]);
    follow_advice(&board, "set-aside");
}

#[test]
fn the_advice_for_a_service_with_only_an_older_copy_names_its_age_and_continues() {
    let Some(lan) = Lan::new(3) else { return };
    let mut boards = lan.mesh(HEDGEROW, "sd", &["--listen", "/ip4/0.0.0.0/tcp/0"]);
    boards[1..].iter().for_each(|board| copy_operator(&boards[0], board));
    let script = "'sh', '-c', 'while sleep 0.2; do date >> state/a; sync state/a; done'";
    let path = file(&boards[0], &SERVICE.replace("'sleep', '999'", script));
    boards[0].json(&["run", &path, "--constraint", "node.hostname != pi-2"]);
    until("it is protected", || boards[2].instance("a")["fsync"] == "protected");
    let [active, standby] =
        ["active", "standby"].map(|it| board_number(&boards[2].instance("a")[it]));

    assert!(lan.plug(standby, false));
    let data = boards[active].home.join("services/a/state/a");
    let lines = || fs::read_to_string(&data).unwrap_or_default().lines().count();
    let before = lines();
    until("it syncs alone", || lines() > before + 3);
    lan.kill_all(active);
    boards[active].kill();
    assert!(lan.plug(standby, true));

    let survivor = &boards[standby];
    assert!(force_the_proposed_recovery(survivor, "board-down").contains(" ago"));
    until("the service runs there", || {
        let row = survivor.instance("a");
        row["state"] == "running" && board_number(&row["active"]) == standby
    });
    follow_advice(survivor, "board-down");
    until("it is forgotten", || entry(survivor, "board-down").is_none());
}

#[test]
fn the_advice_for_a_full_disk_and_for_full_memory_can_be_followed() {
    let mut board = Board::new(HEDGEROW);
    board.init_or_join(None);
    let thresholds = "thresholds = { disk = '1%', memory = '1%' }";
    fs::write(board.home.join("hedgerow.toml"), thresholds).unwrap();
    board.up("founder");
    follow_advice(&board, "disk");

    // Without this flag, the table refreshes until it is interrupted.
    let command = until_some("memory", || proposed(&board, "memory").pop());
    let words = Vec::from_iter(command.iter().map(String::as_str).chain(["--no-stream"]));
    assert_eq!(board.text(&words).code, Some(0));
}
