//! A mesh of two boards, which has one vote.

use std::fs;
use std::path::Path;

use hedgerow_testkit::{Board, until};
use rustix::process::Signal;
use serde_json::json;

use crate::harness::program::HEDGEROW;
use crate::health::file;

const SERVICE: &str = "name = \"a\"\ncommand = [\"sleep\", \"999\"]\nstate = \"state\"\n";

/// The founder, which runs a service, and its standby.
fn pair() -> (Board, Board) {
    let founder = Board::founder(HEDGEROW);
    until("a master is elected", || decides(&founder, "founder"));
    founder.json(&["run", &file(&founder, SERVICE)]);
    let guest = Board::joined(&founder, "guest");
    until("it has a copy", || is_ready(&guest));
    (founder, guest)
}

fn decides(board: &Board, name: &str) -> bool {
    board
        .status()
        .is_some_and(|it| it["master"]["reigns"] == true && it["master"]["voters"] == json!([name]))
}

fn is_ready(board: &Board) -> bool {
    board.ps()[0]["ready"] == true
}

fn runs_on(board: &Board, name: &str) -> bool {
    let ps = board.ps();
    ps[0]["state"] == "running" && ps[0]["active"] == name
}

#[test]
fn the_vote_moves_before_either_board_stops() {
    let (mut founder, mut guest) = pair();
    founder.signal(Signal::TERM);
    founder.wait_exit();
    until("the guest continues", || decides(&guest, "guest") && runs_on(&guest, "guest"));

    founder.up("founder");
    until("it has a copy again", || is_ready(&founder));
    founder.json(&["drain", "guest"]);
    until("the guest is empty", || decides(&founder, "founder") && runs_on(&founder, "founder"));
    guest.kill();
    founder.json(&["stop", "a"]);
}

#[test]
fn nobody_is_told_to_add_a_board_while_the_standby_reboots() {
    let (founder, mut guest) = pair();
    guest.signal(Signal::POWER);
    guest.wait_exit();
    let why = || founder.ps()[0]["why"].to_string();
    until("`ps` names the reboot", || why().contains("while its standby is rebooting"));
    assert!(!why().contains("add a board"), "{}", why());
}

#[test]
fn the_survivor_continues_without_a_key_and_the_other_sets_its_writes_aside() {
    let (mut founder, guest) = pair();
    let recover = ["recover", "--dead", "founder", "--force"];
    founder.kill();
    fs::write(founder.home.join("services/a/state/late"), "only here").unwrap();

    until("status names the command", || {
        guest.status().unwrap().to_string().contains(&recover.join(" "))
    });
    assert!(guest.try_json(&recover[..3]).failure(2, "not-forced").contains("run twice"));
    until("the old lease is over", || guest.try_json(&recover).code == Some(0));
    until("the guest continues", || decides(&guest, "guest") && runs_on(&guest, "guest"));
    assert!(guest.try_json(&["stop", "a"]).err.contains("operator.key"));

    founder.up("founder");
    until("the founder follows", || runs_on(&founder, "guest") && is_ready(&founder));
    until("its writes are set aside", || {
        let found = founder.json(&["prune", "a", "--dry-run"]);
        let mut paths =
            found["items"].as_array().unwrap().iter().filter_map(|it| it["path"].as_str());
        paths.any(|it| Path::new(it).join("late").exists())
    });
}
