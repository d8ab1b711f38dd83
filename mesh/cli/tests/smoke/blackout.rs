//! A board that is started while all others are off shows what it remembers, and which board it waits for.

use hedgerow_testkit::{Board, until};

use crate::harness::program::{HEDGEROW, assert_fits_screen};

#[test]
fn a_board_that_starts_alone_shows_what_it_remembers_and_waits_for_the_voter() {
    let mut founder = Board::founder(HEDGEROW);
    founder.until_master();
    founder.run("a.toml", "name = \"a\"\ncommand = [\"sleep\", \"999\"]\nstate = \"state\"\n");
    // The guest is the standby. An active would find its service again, and show it as paused.
    let mut guest = Board::joined(&founder, "guest");
    until("it has a copy", || founder.ps()[0]["ready"] == true);
    assert_eq!(guest.status().unwrap()["waits_for"], "");
    for board in [&mut guest, &mut founder] {
        board.crash();
    }

    guest.up("guest");
    until("it is remembered", || guest.ps()[0]["state"] == "unknown");
    let listed = guest.text(&["ps"]).out;
    assert!(!listed.contains("ready"), "{listed}");
    let ps = guest.ps();
    assert_eq!(ps[0]["instance"], "a");
    assert!(
        ps[0]["why"].as_str().unwrap().contains("its newest snapshot on this board is from 20")
    );
    let waits = guest.status().unwrap()["waits_for"].to_string();
    assert!(waits.contains("founder, the only voter"), "{waits}");
    for args in [&["ps"][..], &["status"], &["why", "a"]] {
        let message = guest.text(args);
        assert!(message.out.contains("unknown"), "{message:?}");
        assert_fits_screen(&message.out);
    }
    guest.try_json(&["resolve", "a"]).failure(1, "not-serving");
}
