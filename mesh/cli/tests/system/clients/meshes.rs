//! Several meshes on one computer, which may be a board, too.

use std::fs;

use hedgerow_testkit::{Board, finish};

use crate::harness::program::{FailsWith as _, HEDGEROW, assert_fits_screen};
use crate::update::{RELEASE_0_3, released};

#[test]
fn meshes_have_names_also_beside_a_board() {
    let (here, there) = (Board::founder(HEDGEROW), Board::founder(HEDGEROW));
    let (client, mesh) = (here.client(), |board: &Board| board.status().unwrap()["mesh"].clone());
    for args in [&["up"][..], &["init", "other"], &["leave"]] {
        client.try_json(args).failure(2, "not-for-clients");
    }
    let printed = there.text(&["ticket", "new", "--role", "operator"]).out;
    assert_fits_screen(&printed);
    let join = |args: &[&str]| finish(client.command(args), &printed);
    join(&["join", "--client", "-", "-o", "json"]).failure(5, "other-mesh");
    let joined = join(&["join", "--client", "-", "--mesh", "farm"]);
    assert!(joined.prose().contains("Its ticket expires on 20"), "{joined:?}");

    client.try_json(&["ps"]).failure(2, "several-meshes");
    client.try_json(&["ps", "--mesh", "barn"]).failure(4, "no-such-mesh");
    assert_eq!(client.json(&["status", "--mesh", "home"])["mesh"], mesh(&here));
    client.json(&["mesh", "use", "farm"]);
    assert_eq!(client.json(&["status"])["mesh"], mesh(&there));
    let mut by_variable = client.command(&["status", "-o", "json"]);
    by_variable.env("HEDGEROW_MESH", "home");
    assert_eq!(finish(by_variable, "").json()["mesh"], mesh(&here));
    client.json(&["mesh", "rm", "farm"]);
    assert_eq!(client.json(&["status"])["mesh"], mesh(&here));

    fs::copy(there.home.join("root.key"), client.home.join("root.key")).unwrap();
    assert_eq!(client.json(&["mesh", "ls"])[0]["root_key"], "wrong");
    client.try_json(&["doctor"]).failure(10, "unfit");
    client.try_json(&["mesh", "rm", "home"]).failure(2, "not-forced");

    here.json(&["join", "--client", &there.operator_ticket(), "--mesh", "farm"]);
    assert_eq!(here.json(&["status"])["mesh"], mesh(&here));
    assert_eq!(here.json(&["status", "--mesh", "farm"])["mesh"], mesh(&there));
    here.try_json(&["leave", "--force", "--mesh", "farm"]).failure(2, "not-for-clients");
}

#[test]
fn a_client_skips_a_board_of_0_3() {
    let Some(program) = released(RELEASE_0_3) else { return };
    let mut old = Board::new(HEDGEROW);
    old.program = program;
    old.json(&["init", "home"]);
    old.up("old");
    old.client().try_json(&["ps"]).fails_with(3, "no-gateway", "serves no clients");
    let _new = Board::joined(&old, "new");
    let client = old.client();
    assert_eq!(client.json(&["status"])["name"], "new");
    assert_eq!(client.text(&["exec", "old", "echo", "here"]).out, "here\n");
}
