//! A copy of a member's data folder starts beside the original.

use std::fs;
use std::process::{Command, Stdio};

use hedgerow_testkit::{Board, form_mesh, until, until_formed};
use serde_json::Value;

use crate::harness::program::HEDGEROW;
use crate::health::service;

const SERVICE: &str = r#"
name = "notes"
command = ["sh", "-c", "mkdir -p state; echo started >> state/starts; exec sleep 1000"]
state = "state"
"#;
const CLONE_ADDRESS: &str = "127.0.0.77";

fn up_command(board: &Board, address: &str) -> Command {
    board.command(&["up", "--no-mdns", "--listen", &format!("/ip4/{address}/udp/0/quic-v1")])
}

/// The problem with this code.
fn problem(board: &Board, code: &str) -> Option<Value> {
    board.status()?["problems"].as_array()?.iter().find(|it| it["code"] == code).cloned()
}

fn start_clone(clone: &mut Board) {
    let mut command = up_command(clone, CLONE_ADDRESS);
    clone.spawn(command.args(["--name", "copied"]).stdout(Stdio::null()));
    until("the clone knows what it is", || {
        problem(clone, "is-clone").is_some() && clone.home.join(".hedgerow-clone").exists()
    });
}

#[test]
fn a_clone_of_the_active_runs_nothing_is_named_and_becomes_a_new_member() {
    let boards = form_mesh(HEDGEROW, 3, |board, number| {
        fs::write(board.home.join("hedgerow.toml"), format!("name = 'pi-{number}'\n")).unwrap();
        let command = up_command(board, "127.0.0.1");
        board.up_as(command);
    });
    until_formed(&boards);
    let file = boards[0].home.with_file_name("notes.toml");
    fs::write(&file, SERVICE).unwrap();
    boards[0].json(&["run", file.to_str().unwrap()]);
    until("the standby is ready", || service(&boards[0])["ready"] == true);
    let before = service(&boards[0]);
    let original =
        boards.iter().find(|it| it.status().unwrap()["name"] == before["active"]).unwrap();
    let starts =
        |board: &Board| fs::read_to_string(board.home.join("services/notes/state/starts")).ok();
    until("the service has written", || starts(original).is_some_and(|it| !it.is_empty()));

    let mut clone = Board::new(HEDGEROW);
    // A temporary file may vanish during the copy.
    until("the folder is copied", || {
        Command::new("cp")
            .arg("-aT")
            .args([&original.home, &clone.home])
            .status()
            .unwrap()
            .success()
    });
    // This link leads into memory, which is on no card.
    let _ = fs::remove_file(clone.home.join("run/live"));
    let copied = starts(&clone);
    start_clone(&mut clone);
    for board in &boards {
        until("each board names the clone", || {
            problem(board, "has-clone").is_some_and(|it| {
                it["text"].to_string().contains(&format!("was seen at /ip4/{CLONE_ADDRESS}"))
            })
        });
    }
    clone.kill();
    start_clone(&mut clone);
    assert_eq!((starts(original), starts(&clone)), (copied.clone(), copied.clone()));
    assert_eq!(service(&boards[0])["epoch"], before["epoch"]);

    for command in ["status", "ps"] {
        let text = clone.text(&[command]).prose();
        assert!(text.contains("`hedgerow ticket new` on a member"), "{text}");
    }
    let ticket = boards[0].ticket();
    let taken = if before["active"] == "pi-1" { "pi-2" } else { "pi-1" };
    clone.try_json(&["join", "--as-new", taken, &ticket]).failure(1, "name-taken");
    let renew = ["join", "--as-new", "pi-new", &ticket];
    original.try_json(&renew).failure(7, "not-a-clone");
    clone.json(&renew);
    until("it is a fourth member", || boards[0].status().is_some_and(|it| it["up"] == 4));
    assert_eq!(clone.status().unwrap()["name"], "pi-new");
    let mut entries = fs::read_dir(clone.home.join("set-aside")).unwrap().flatten();
    assert_eq!(
        entries.find_map(|it| fs::read_to_string(it.path().join("notes/state/starts")).ok()),
        copied
    );
}
