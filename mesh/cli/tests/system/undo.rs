//! The state from before each update, `rollback --with-data`, and the report of a version that fails.

use std::fs;
use std::io::{self, Read as _};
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
    let said = format!("{} {}", outcome.err, outcome.out);
    (said.split_whitespace().collect::<Vec<_>>().join(" "), first().unwrap())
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
    assert_eq!(board.text(&["states", "db"]).out.matches(&state).count(), 1);
    assert!(said.contains("rollback db 2 --with-data"), "{said}");
    let (_, start) = start_after(board, dir, &["rollback", "db", "2", "--with-data"], "v2");
    assert!(start.starts_with("v2: v1 v1-stop v2"), "{start}");

    // Revision 1 keeps its own state, although its version has run again on other data.
    let (said, start) = start_after(board, dir, &["rollback", "db", "1"], "v1");
    assert!(said.contains("rollback db 1 --with-data") && start.ends_with("v2-stop"), "{said}");
    let (_, start) = start_after(board, dir, &["rollback", "db", "1", "--with-data"], "v1");
    assert_eq!(start, "v1: v1 v1-stop");
    let (said, start) = start_after(board, dir, &["restore", "db", "--at", &state], "v1");
    let why = board.text(&["why", "db"]).prose();
    assert!(!said.contains(&state) && !why.contains(&state), "{said}\n{why}");
    assert_eq!(start, "v1: v1 v1-stop");

    board.json(&["stop", "db"]);
    fs::write(dir.join("v3"), "").unwrap();
    let failed = run(board, dir, "v3", "");
    let said = format!("{}{}", failed.out, failed.err);
    assert!(failed.code != Some(0) && said.contains(" --with-data` undoes"), "{said}");
    assert!(said.contains("` undoes it; after a data migration"), "{said}");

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
    boards[0].until_three_voters();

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
    board.until_master();
    let (dir, engine) = (dir.path(), "replicate.engine = 'folder'");
    run(&board, dir, "v1", engine).json();
    run(&board, dir, "v2", engine).json();
    let mut large = fs::File::create(board.home.join("services/db/state/large")).unwrap();
    io::copy(&mut fs::File::open("/dev/urandom").unwrap().take(64 << 20), &mut large).unwrap();
    drop(large);

    let before = service(&board);
    let tried = run(&board, dir, "v3", &format!("{engine}\nupdate = 'move'"));
    let said = format!("{}{}", tried.out, tried.err);
    assert!(tried.code != Some(0) && said.contains("if its trial fails"), "{said}");
    let refused = run(&board, dir, "v3", engine);
    let said = format!("{}{}", refused.out, refused.err);
    assert!(refused.code != Some(0) && said.contains("keep_states.update_days"), "{said}");
    assert!(["spec", "starts"].iter().all(|key| service(&board)[key] == before[key]));

    // No board is asked about a stopped service, so only its start is refused.
    board.json(&["stop", "db"]);
    let refused = run(&board, dir, "v3", engine);
    let said = format!("{}{}", refused.out, refused.err);
    assert!(refused.code != Some(0) && said.contains("keep_states.update_days"), "{said}");
    let (_, start) = start_after(&board, dir, &["rollback", "db"], "v2");
    assert!(start.ends_with("v2-stop") && !start.contains("v3"), "{start}");

    let (said, _) = start_after(&board, dir, &["rollback", "db", "1"], "v1");
    assert!(said.contains("could not keep"), "{said}");
    run(&board, dir, "v3", &format!("{engine}\nkeep_states.update_days = 0")).json();
}

#[test]
fn a_job_returns_to_its_data_from_before_an_update() {
    let (boards, dir) = (mesh_of(1), temp_dir());
    let (board, file) = (&boards[0], dir.path().join("db.toml"));
    for script in ["echo rows >> state/db", "rm state/db"] {
        let text = format!(
            "name = 'db'\nstate = 'state'\nschedule = '@yearly'\ncommand = ['sh', '-c', '{script}']"
        );
        fs::write(&file, text).unwrap();
        board.json(&["run", file.to_str().unwrap()]);
        board.json(&["start", "db"]);
    }

    let data = board.home.join("services/db/state/db");
    assert!(!data.exists());
    board.json(&["rollback", "db", "--with-data"]);
    until("the data is back", || fs::read(&data).is_ok_and(|it| it == b"rows\n"));
}

#[test]
fn each_shard_returns_to_its_own_data() {
    let (boards, dir) = (mesh_of(1), temp_dir());
    let (board, dir) = (&boards[0], dir.path());
    let has_started = |line: &str| {
        until(line, || fs::read_to_string(dir.join("starts")).is_ok_and(|it| it.contains(line)));
    };
    for version in ["a", "b"] {
        run(board, dir, &format!("{version}$HEDGEROW_ORDINAL"), "shards = 3").json();
        has_started(&format!("{version}2:"));
    }
    board.json(&["scale", "db", "2"]);
    let (said, start) = start_after(board, dir, &["rollback", "db", "--with-data"], "a0");
    assert_eq!(start, "a0: a0 a0-stop");
    has_started("a1: a1 a1-stop\n");
    assert!(said.contains("db.2 is scaled away") && said.contains("db 3 --with-data"), "{said}");
    let (_, start) = start_after(board, dir, &["rollback", "db", "3", "--with-data"], "b1");
    assert!(start.starts_with("b1: a1 a1-stop b1"), "{start}");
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
    let (v1, usb) = (path("v1.toml"), path("usb"));
    let during_trial = |end: &[&str]| {
        std::thread::scope(|scope| {
            let hangs = "update = 'move'\nhealth = { command = ['false'], grace = '5m' }";
            let update = scope.spawn(|| run(board, dir, "v2", hangs));
            until("the trial has written", || {
                fs::read_to_string(path("starts")).unwrap().contains("v2:")
                    && service(board)["update"] == "on-trial"
            });
            if end[0] == "stop" {
                let backup = board.text(&["backup", &usb, &passphrase]);
                assert_eq!(backup.code, Some(11), "it names the stored state: {}", backup.err);
            }
            board.json(end);
            assert_ne!(update.join().unwrap().code, Some(0));
        });
    };
    let steps: [(&[&str], &[&str]); 3] = [
        (&["stop", "db"], &["start", "db"]),
        (&["rm", "db", "--force"], &["run", &v1, "--resume"]),
        (&["rm", "db"], &["restore", "--from", &usb, "db", "--yes", &passphrase]),
    ];
    for (end, args) in steps {
        during_trial(end);
        let (_, start) = start_after(board, dir, args, "v");
        assert!(start.starts_with("v1: v1 v1-stop") && !start.contains("v2"), "{start}");
    }
}

#[test]
fn a_time_after_a_rollback_does_not_bring_the_discarded_data_back() {
    let (boards, dir) = (mesh_of(1), temp_dir());
    let (board, dir) = (&boards[0], dir.path());
    run(board, dir, "v1", "").json();
    run(board, dir, "v2", "").json();
    board.json(&["checkpoint", "db"]);
    start_after(board, dir, &["rollback", "db", "--with-data"], "v1");
    let rewinds = board.states("db")["rewinds"].clone();
    assert_eq!(rewinds[0]["state"], kept(board).last().unwrap()["state"], "{rewinds}");

    // After a second rewind, the first one is known only from the list.
    // Times have whole seconds, and that of a rewind can be one second early.
    let after_rollback = jiff::Timestamp::now().as_second() + 1;
    until("two seconds have passed", || jiff::Timestamp::now().as_second() > after_rollback + 1);
    start_after(board, dir, &["rollback", "db", "2", "--with-data"], "v2");
    let time = jiff::Timestamp::from_second(after_rollback).unwrap().to_string();
    let (_, start) = start_after(board, dir, &["restore", "db", "--at", &time], "v2");
    assert!(start.starts_with("v2: v1 v1-stop") && start.matches("v2").count() == 1, "{start}");
}
