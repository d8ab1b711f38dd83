//! `scrub` finds flipped bits on the active and on the standby.

use std::fs::{self, File};
use std::os::unix::fs::FileExt as _;

use hedgerow_testkit::{Board, random_bytes, until};

use super::{NOTES, run, state};
use crate::harness::boards::founder_and_guest;

/// Flips a bit of these bytes in the packs of a board.
fn damage(board: &Board, bytes: &[u8]) {
    let mut count = 0;
    for pack in fs::read_dir(board.home.join("copies/notes.0/states")).unwrap() {
        let path = pack.unwrap().path();
        // The pack of an older state may be removed meanwhile.
        let content = fs::read(&path).unwrap_or_default();
        let found = content.windows(bytes.len()).position(|it| it == bytes);
        if let Some(at) = found.filter(|_| path.extension().is_some_and(|it| it == "pack")) {
            let file = File::options().write(true).open(&path).unwrap();
            file.write_all_at(&[bytes[0] ^ 1], at as u64).unwrap();
            count += 1;
        }
    }
    assert!(count > 0, "the board does not have these bytes");
}

#[test]
fn a_standby_that_has_lost_its_newest_state_protects_nothing() {
    let (founder, guest) = founder_and_guest();
    // With the write log, a new state would follow at once.
    run(&founder, &NOTES.replace("every =", "engine = 'folder', every ="), &["--drill", "off"]);
    until("it is protected", || founder.ps()[0]["ready"] == true);
    let (active, standby) =
        if founder.ps()[0]["active"] == "guest" { (&guest, &founder) } else { (&founder, &guest) };
    // No other board can repair the list of files.
    let name = "only-in-the-list-of-files";
    fs::write(state(active, "notes", name), "text").unwrap();
    founder.json(&["checkpoint", "notes"]);
    damage(standby, name.as_bytes());
    founder.try_json(&["scrub", "notes"]).failure(1, "data-damaged");
    until("the status of the active names the standby", || {
        let status = active.json(&["status"]);
        status["problems"].to_string().contains("standby-unable")
            && status["workloads"][0]["ready"] == false
    });
}

#[test]
fn each_board_repairs_the_other_and_damage_is_reported() {
    let (founder, guest) = founder_and_guest();
    run(&founder, &NOTES.replace("every", "engine = 'folder', every"), &["--drill", "off"]);
    until("it is protected", || founder.ps()[0]["ready"] == true);
    let active = if founder.ps()[0]["active"] == "founder" { &founder } else { &guest };
    let data = random_bytes(1, 64 << 10);
    fs::write(state(active, "notes", "data"), &data).unwrap();
    founder.json(&["checkpoint", "notes"]);
    let in_chunk = |index: usize| &data[(index << 14) + 100..][..32];

    damage(&founder, in_chunk(0));
    damage(&guest, in_chunk(1));
    for count in [1, 0] {
        let report = founder.json(&["scrub"]);
        for index in 0..2_usize {
            let found = &report["copies"][index]["result"];
            assert!(found["damaged"] == count && found["repaired"] == count, "{report}");
        }
        for board in [&founder, &guest] {
            until("the status agrees", || {
                let problems = board.json(&["status"])["problems"].to_string();
                problems.contains("data-damaged") == (count > 0)
            });
        }
    }

    damage(&founder, in_chunk(2));
    damage(&guest, in_chunk(2));
    founder.try_json(&["scrub", "notes"]).failure(1, "data-damaged");
    until("the node knows", || active.events().contains("here cannot be read"));
    founder.try_json(&["scrub", "nothing"]).failure(4, "not-found");
}
