//! The state from before each update, `rollback --with-data`, and the report of a version that fails.

use std::fs;
use std::path::Path;

use hedgerow_testkit::{Board, Outcome, SmallDisk, temp_dir, until};
use serde_json::Value;

use crate::harness::loopback::mesh_of;
use crate::harness::program::HEDGEROW;
use crate::health::service;

/// Runs a version that appends to its data at its start and at its stop. Each start also writes the data that it finds to
/// `starts` in `dir`. The version crashes while `dir` has a file with its name.
fn run(board: &Board, dir: &Path, version: &str, settings: &str) -> Outcome {
    let (file, dir) = (dir.join("db.toml"), dir.display());
    let script = format!(
        "trap 'echo {version}-stop >> state/db; exit' TERM; found=$(cat state/db); echo {version} >> state/db; \
         echo {version}: $found >> {dir}/starts; until [ -e {dir}/{version} ]; do sleep 0.1; done; exit 1"
    );
    let text =
        format!("name = 'db'\nstate = 'state'\ncommand = ['sh', '-c', \"{script}\"]\n{settings}");
    fs::write(&file, text).unwrap();
    board.try_json(&["run", file.to_str().unwrap()])
}

/// Gives a command, and returns its messages and the first start of `version` after it.
fn start_after(board: &Board, dir: &Path, args: &[&str], version: &str) -> (String, String) {
    fs::write(dir.join("starts"), "").unwrap();
    let outcome = board.text(args);
    assert_eq!(outcome.code, Some(0), "{}", outcome.err);
    let first = || {
        let all = fs::read_to_string(dir.join("starts")).unwrap();
        all.lines().find(|line| line.starts_with(version)).map(str::to_owned)
    };
    until("it has started", || first().is_some());
    (outcome.err.split_whitespace().collect::<Vec<_>>().join(" "), first().unwrap())
}

fn kept(board: &Board) -> Vec<Value> {
    board.states("db")["before_updates"].as_array().unwrap().clone()
}

#[test]
fn one_board_undoes_an_update_with_its_data_and_redoes_it() {
    let (boards, dir) = (mesh_of(1), temp_dir());
    let (board, dir) = (&boards[0], dir.path());
    run(board, dir, "v1", "").json();
    run(board, dir, "v2", "").json();
    assert!(board.text(&["states", "db"]).out.contains("revision 1"));
    let state = kept(board)[0]["state"].as_str().unwrap().to_owned();
    assert!(board.text(&["export", "db", "-", "--at", &state]).out.contains("v1\nv1-stop\n\0"));

    let (said, start) = start_after(board, dir, &["rollback", "db", "--with-data"], "v1");
    assert_eq!(start, "v1: v1 v1-stop");
    assert!(said.contains("rollback db 2 --with-data"), "{said}");
    let (_, start) = start_after(board, dir, &["rollback", "db", "2", "--with-data"], "v2");
    assert!(start.starts_with("v2: v1 v1-stop v2"), "{start}");

    // Revision 1 keeps its own state, although its version has run again on other data.
    let (said, start) = start_after(board, dir, &["rollback", "db", "1"], "v1");
    assert!(said.contains("rollback db 1 --with-data") && start.ends_with("v2-stop"), "{said}");
    let (_, start) = start_after(board, dir, &["rollback", "db", "1", "--with-data"], "v1");
    assert_eq!(start, "v1: v1 v1-stop");
    let (_, start) = start_after(board, dir, &["restore", "db", "--at", &state], "v1");
    assert_eq!(start, "v1: v1 v1-stop");

    board.json(&["stop", "db"]);
    fs::write(dir.join("v3"), "").unwrap();
    let failed = run(board, dir, "v3", "");
    let said = format!("{}{}", failed.out, failed.err);
    assert!(failed.code != Some(0) && said.contains(" --with-data` undoes"), "{said}");

    run(board, dir, "v4", "keep_states = { update_days = 0 }").json();
    until("the states have expired", || kept(board).is_empty());
    let before = service(board);
    board.try_json(&["rollback", "db", "1", "--with-data"]).failure(4, "no-such-state");
    assert!(["epoch", "spec", "state"].iter().all(|key| service(board)[key] == before[key]));
}

#[test]
fn a_late_failure_names_the_rollback_whose_data_outlives_its_board() {
    let (mut boards, dir) = (mesh_of(3), temp_dir());
    let dir = dir.path();
    boards[0].json(&["drain", "pi-0"]);
    run(&boards[0], dir, "v1", "").json();
    until("it is protected", || service(&boards[0])["ready"] == true);
    run(&boards[0], dir, "v2", "").json();
    boards[0].json(&["undrain", "pi-0"]);
    let has_two_copies = |board: &Board| kept(board).iter().any(|it| it["boards"][1].is_string());
    until("the standby has the state", || has_two_copies(&boards[0]));
    until("all three vote", || boards[0].status().unwrap()["master"]["voters_up"] == 3);

    let active = if service(&boards[0])["active"] == "pi-1" { 1 } else { 2 };
    boards.remove(active).kill();
    until("it has a new standby", || service(&boards[0])["standby"] == "pi-0");
    until("that has the state", || has_two_copies(&boards[0]));

    fs::write(dir.join("v2"), "").unwrap();
    let is_named = |text: &Value| text.to_string().contains("rollback db 1 --with-data");
    for board in &boards {
        until("status names the command", || is_named(&board.status().unwrap()["problems"]));
        until("ps names it", || is_named(&service(board)["why"]));
        until("why names it", || is_named(&board.json(&["why", "db"])));
    }
    let (_, start) = start_after(&boards[0], dir, &["rollback", "db", "1", "--with-data"], "v1");
    assert_eq!(start, "v1: v1 v1-stop");
}

#[test]
fn an_update_is_refused_if_the_old_data_cannot_be_kept() {
    let Some(disk) = SmallDisk::ext4(128) else { return };
    let (mut board, dir) = (disk.board(HEDGEROW), temp_dir());
    board.json(&["init", "home"]);
    board.up("founder");
    until("a master is elected", || board.status().unwrap()["master"]["reigns"] == true);
    let (dir, engine) = (dir.path(), "replicate.engine = 'folder'");
    run(&board, dir, "v1", engine).json();
    fs::write(board.home.join("services/db/state/large"), vec![1_u8; 64 << 20]).unwrap();

    let before = service(&board);
    let refused = run(&board, dir, "v2", engine);
    let said = format!("{}{}", refused.out, refused.err);
    assert!(refused.code != Some(0) && said.contains("keep_states.update_days"), "{said}");
    assert!(["spec", "starts"].iter().all(|key| service(&board)[key] == before[key]));
    run(&board, dir, "v2", &format!("{engine}\nkeep_states.update_days = 0")).json();
}

#[test]
fn a_backup_or_a_removal_during_a_trial_keeps_the_old_version_and_data() {
    let (boards, dir) = (mesh_of(1), temp_dir());
    let (board, dir) = (&boards[0], dir.path());
    let path = |name: &str| dir.join(name).to_str().unwrap().to_owned();
    let passphrase = format!("--passphrase-file={}", path("passphrase"));
    fs::write(path("passphrase"), "tulip and aster").unwrap();
    run(board, dir, "v1", "").json();
    fs::copy(path("db.toml"), path("v1.toml")).unwrap();
    std::thread::scope(|scope| {
        let hangs = "update = 'move'\nhealth = { command = ['false'], grace = '5m' }";
        let update = scope.spawn(|| run(board, dir, "v2", hangs));
        until("the trial has written", || {
            fs::read_to_string(path("starts")).unwrap().contains("v2:")
        });
        board.try_json(&["backup", &path("usb"), &passphrase]);
        board.json(&["rm", "db"]);
        assert_ne!(update.join().unwrap().code, Some(0));
    });
    let resume = ["run", &path("v1.toml"), "--resume"];
    let restore = ["restore", "--from", &path("usb"), "db", "--yes", &passphrase];
    for args in [&resume[..], &restore] {
        let (_, start) = start_after(board, dir, args, "v");
        assert!(start.starts_with("v1: v1 v1-stop") && !start.contains("v2"), "{start}");
    }
}
