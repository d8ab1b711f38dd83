//! A service counts as protected only while its standby could continue.

use std::fs;

use hedgerow_testkit::{Board, SmallDisk, until};

use crate::harness::program::HEDGEROW;

/// A mesh of one board, which runs `script` once as the service `a`.
fn founder_with(script: &str) -> Board {
    founder_with_keys(script, "")
}

fn founder_with_keys(script: &str, keys: &str) -> Board {
    let founder = Board::founder(HEDGEROW);
    founder.until_master();
    let command = format!("['sh', '-c', '{script}; echo written; exec sleep 1000']");
    founder.run("a.toml", &format!("name = 'a'\ncommand = {command}\nstate = 'state'\n{keys}"));
    until("it has written", || founder.text(&["logs", "a"]).out.contains("written"));
    founder
}

fn has_problem(board: &Board, code: &str) -> bool {
    board.status().unwrap()["problems"].as_array().unwrap().iter().any(|it| it["code"] == code)
}

fn until_protected_by(board: &Board, standby: &str) {
    until(&format!("{standby} protects it"), || {
        let row = &board.ps()[0];
        row["standby"] == standby && row["ready"] == true
    });
}

#[test]
fn a_standby_without_space_to_start_is_reported_and_replaced() {
    let Some(disk) = SmallDisk::ext4(16) else { return };
    let founder = founder_with_keys("yes | head -c 20000000 >state/data", IN_STORE);
    let mut small = disk.board(HEDGEROW);
    small.init_or_join(Some(&founder));
    small.up("small");
    for board in [&founder, &small] {
        until("the board reports it", || has_problem(board, "standby-unable"));
        assert_eq!(board.ps()[0]["ready"], false);
    }
    assert!(small.text(&["why", "a"]).prose().contains("of free disk space"));
    founder.try_json(&["failover", "a"]).failure(1, "standby-unable");
    let mut large = Board::invited_by(&founder);
    large.up("large");
    until_protected_by(&founder, "large");
}

#[test]
fn a_stopped_service_gets_a_standby_with_its_data() {
    let mut founder = founder_with("cat state/data; echo tulip >state/data");
    founder.json(&["stop", "a"]);
    until("it is stopped", || founder.ps()[0]["state"] == "stopped");
    founder.kill();
    founder.up("founder");
    let mut first = Board::joined(&founder, "first");
    until_protected_by(&founder, "first");

    first.kill();
    until("one copy is left", || founder.ps()[0]["ready"] == false);
    let second = Board::joined(&founder, "second");
    until_protected_by(&founder, "second");

    first.up("first");
    until("the mesh survives a death", || founder.status().unwrap()["survives"] == true);
    // Without the folder of the active, only the copy has the data.
    fs::remove_dir_all(founder.home.join("services/a")).unwrap();
    // The command may report that the state is lost.
    let _ = founder.try_json(&["start", "a"]);
    until("the standby has the data", || second.text(&["logs", "a"]).out.contains("tulip"));
}

#[test]
fn data_beside_an_empty_state_is_not_protected() {
    let founder = founder_with("(while date >>data; do sleep 1; done &)");
    let guest = Board::joined(&founder, "guest");
    until("the standby knows it", || {
        let row = &guest.ps()[0];
        let why = row["why"].as_str().unwrap_or_default();
        row["ready"] == false && why.contains("its data is not in its state folder")
    });
}

#[test]
fn drain_names_a_service_that_cannot_move() {
    let Some(disk) = SmallDisk::ext4(16) else { return };
    let founder = founder_with_keys("yes | head -c 20000000 >state/data", IN_STORE);
    let mut small = disk.board(HEDGEROW);
    small.init_or_join(Some(&founder));
    small.up("small");
    until("the standby lacks space", || has_problem(&founder, "standby-unable"));
    let drained = founder.text(&["drain", "founder"]);
    let said = format!("{}{}", drained.out, drained.err);
    assert!(drained.code == Some(0) && said.contains("a may stay there"), "{said}");
}

/// The store keeps equal chunks once, so a copy can fit where its files do not.
const IN_STORE: &str = "replicate.engine = 'folder'";
