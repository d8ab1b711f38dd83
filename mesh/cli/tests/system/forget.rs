//! `forget` on three boards, of which one dies.

use hedgerow_testkit::{Board, until};
use serde_json::{Value, json};

use crate::harness::program::{HEDGEROW, file};

/// The first board lacks the label that these services need, so that board cannot replace a standby.
const SERVICE: &str = r#"
command = ["/bin/sh", "-c", "exec sleep 1000"]
state = "state"
place = { labels = { disk = "yes" } }
"#;

fn start(boards: &mut [Board], at: usize) {
    let mut command = boards[at].up_command(&format!("pi-{at}"));
    command.args(["--preset", "sd"]);
    if at > 0 {
        command.args(["--label", "disk=yes"]);
    }
    boards[at].up_as(command);
}

fn all(board: &Board, key: &str) -> Vec<Value> {
    board.ps().as_array().unwrap().iter().map(|row| row[key].clone()).collect()
}

/// Whether a board sees exactly `members` members, all of them up, and `voters` voters.
fn has_view(board: &Board, members: usize, voters: usize) -> bool {
    let status = board.status().unwrap();
    status["nodes"].as_array().unwrap().len() == members
        && status["up"] == members
        && status["master"]["voters"].as_array().map(Vec::len) == Some(voters)
}

#[test]
fn a_dead_voter_is_forgotten_across_restarts_and_is_a_member_again_if_it_returns() {
    let mut boards = [Board::new(HEDGEROW), Board::new(HEDGEROW), Board::new(HEDGEROW)];
    boards[0].json(&["init", "home"]);
    start(&mut boards, 0);
    boards[1].join(&boards[0].ticket());
    start(&mut boards, 1);
    until("two are up", || has_view(&boards[0], 2, 1));
    for name in ["runs", "stops"] {
        boards[0].json(&["run", &file(&boards[0], &format!("name = \"{name}\"{SERVICE}"))]);
    }
    boards[2].join(&boards[0].ticket());
    start(&mut boards, 2);
    until("pi-2 votes and stands by", || {
        has_view(&boards[0], 3, 3) && all(&boards[0], "ready") == [true, true]
    });
    boards[0].json(&["stop", "stops"]);
    assert_eq!(all(&boards[0], "standby"), ["pi-2", "pi-2"]);
    boards[0].try_json(&["forget", "pi-2"]).failure(1, "not-down");
    boards[0].try_json(&["forget", "pi-9"]).failure(4, "not-found");

    let (dead, epochs) = (boards[2].id(), all(&boards[0], "epoch"));
    boards[2].crash();
    until("it is down", || {
        boards[..2].iter().all(|it| it.peer_state(&dead) == Some(json!("down")))
    });
    boards[0].json(&["drain", "pi-2"]);
    assert_eq!(boards[0].json(&["forget", "pi-2"]), json!({"done": "forgotten", "object": "pi-2"}));
    until("two are left, one votes, and no row names it", || {
        boards[..2]
            .iter()
            .all(|it| has_view(it, 2, 1) && all(it, "standby").iter().all(Value::is_null))
    });
    assert_eq!(all(&boards[0], "epoch"), epochs);
    let status = boards[1].text(&["status"]).out;
    assert!(!status.contains("pi-2"), "{status}");

    boards[..2].iter_mut().for_each(Board::crash);
    start(&mut boards, 0);
    assert_eq!(boards[0].peer_state(&dead), None, "its own journal says so");
    // A restarted board has another port, so the other boards need a new ticket to find it.
    boards[1].join(&boards[0].ticket());
    start(&mut boards, 1);
    until("both are back", || boards[..2].iter().all(|it| has_view(it, 2, 1)));

    boards[2].join(&boards[0].ticket());
    start(&mut boards, 2);
    until("it votes and stands by again", || {
        boards.iter().all(|it| has_view(it, 3, 3)) && all(&boards[0], "standby")[0] == "pi-2"
    });
}
