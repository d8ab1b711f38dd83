//! A board whose clock shows 1970, because the board has no battery and no network yet. Such a board can join and stay
//! in a mesh. A command fails with an explanation if it would sign something that no board accepts with that date.

use std::fs;

use hedgerow_testkit::{Board, finish, until};

use crate::harness::boards::{shut_down, until_connected};
use crate::harness::machine::{in_1970, libfaketime};
use crate::harness::program::HEDGEROW;

#[test]
fn a_board_in_1970_is_let_in_and_comes_back() {
    let Some(library) = libfaketime() else { return };
    let founder = Board::founder(HEDGEROW);
    let ticket = founder.json(&["ticket", "new", "--expires", "1h"]);
    let mut guest = Board::new(HEDGEROW);
    let mut join = guest.command(&["join", "-", "-o", "json"]);
    in_1970(&mut join, &library);
    finish(join, ticket["ticket"].as_str().unwrap()).json();
    let mut up = guest.up_command("guest");
    in_1970(&mut up, &library);
    guest.up_as(up);
    until_connected(&founder, &guest);
    let log = guest.log();
    assert!(log.contains("1970-01-02T"), "the clock does show 1970: {log}");
    let warnings = || guest.status().unwrap()["warnings"].to_string();
    assert!(warnings().contains("the clock shows 1970-01-02"), "{}", warnings());

    // After a restart its clock shows another time, but it is the same board with a higher incarnation.
    assert_eq!(shut_down(&mut guest), Some(0));
    guest.up("guest");
    assert!(!guest.status().unwrap()["warnings"].to_string().contains("clock"));
    let id = guest.id();
    until("the founder sees it again", || founder.peer_state(&id) == Some("up".into()));
}

#[test]
fn a_founder_in_1970_makes_no_ticket_that_is_expired_at_birth() {
    let Some(library) = libfaketime() else { return };
    let mut founder = Board::new(HEDGEROW);
    let mut init = founder.command(&["init", "home", "-o", "json"]);
    in_1970(&mut init, &library);
    finish(init, "").json();
    let mut up = founder.up_command("founder");
    in_1970(&mut up, &library);
    founder.up_as(up);
    let new = |expires: &str| {
        let mut command = founder.command(&["ticket", "new", "--expires", expires, "-o", "json"]);
        in_1970(&mut command, &library);
        finish(command, "")
    };
    let message = new("1h").failure(1, "clock");
    assert!(message.contains("1970") && message.contains("--expires never"), "{message}");
    // A ticket that never expires needs no clock.
    let ticket = new("never").json();
    let mut guest = Board::new(HEDGEROW);
    guest.join(ticket["ticket"].as_str().unwrap());
    guest.up("guest");
    until_connected(&founder, &guest);

    founder.until_master();
    let file = founder.home.join("service.toml");
    fs::write(&file, "name = \"a\"\ncommand = [\"/bin/true\"]\n").unwrap();
    let mut run = founder.command(&["run", file.to_str().unwrap(), "-o", "json"]);
    in_1970(&mut run, &library);
    let outcome = finish(run, "");
    assert!(outcome.code != Some(0) && outcome.err.contains("clock"), "{outcome:?}");
}
