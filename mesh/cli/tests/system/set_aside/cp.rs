//! `cp` into a service, with true power cuts right after the command.

use std::fs;

use hedgerow_testkit::{Hardware, Unflushed, WeakMesh, board_number, temp_dir, until};

use super::content;
use crate::harness::program::HEDGEROW;

const SERVICE: &str = "name = 'notes'\ncommand = ['sleep', '900']\nstate = 'state'
place.constraints = ['node.hostname != pi-0']";

#[test]
fn a_copy_is_durable_on_both_boards_and_keeps_what_it_overwrites() {
    let Some(mut mesh) = WeakMesh::new(HEDGEROW, &[Hardware::default(); 3]) else { return };
    mesh.start(&["--preset", "wan"]);
    let (dir, operator) = (temp_dir(), &mesh.boards[0]);
    let file = |name: &str, text: &str| {
        fs::write(dir.path().join(name), text).unwrap();
        dir.path().join(name).display().to_string()
    };
    let cp = |name: &str, text: &str| {
        let outcome = operator.text(&["cp", &file(name, text), "notes:state/"]).success();
        outcome.err.contains("files.tar")
    };
    operator.json(&["run", &file("notes.toml", SERVICE)]);
    until("it is protected", || operator.ps()[0]["ready"] == true);
    assert_eq!(
        ["first text", "first text", "later text"].map(|it| cp("a", it)),
        [false, false, true]
    );
    operator.json(&["stop", "notes"]);
    let row = operator.ps()[0].take();
    let [active, standby]: [usize; 2] = ["active", "standby"].map(|role| board_number(&row[role]));
    cp("b", "while stopped");

    mesh.cut_power(&[active, standby], Unflushed::Lost);
    mesh.boot(standby);
    mesh.power_on(active);
    let files = |mesh: &WeakMesh, board: usize| {
        ["a", "b"].map(|it| content(&mesh.boards[board].home.join("services/notes/state").join(it)))
    };
    assert_eq!(files(&mesh, active), ["later text", "while stopped"]);
    assert!(content(&mesh.boards[active].home.join("set-aside")).contains("first text"));
    until("the standby runs it", || mesh.boards[0].try_json(&["start", "notes"]).code == Some(0));
    assert_eq!(files(&mesh, standby), ["later text", "while stopped"]);
}
