//! The maps through power cuts, with a witness, in backups, and beside release 0.4.0.

use std::thread::{scope, sleep};
use std::time::Duration;

use hedgerow_testkit::{
    Board, Hardware, Health, Unflushed, WeakMesh, board_number, form_mesh, until, until_formed,
    until_some,
};
use rustix::process::Signal;

use super::client::Api;
use crate::harness::boards::copy_operator;
use crate::harness::program::{HEDGEROW, file};
use crate::update::{RELEASE_0_4, released};
use crate::witness::{join_witness, up};

const MAPS: &str = "hedgerow-maps";

/// Fails if a put returns before the card of the standby has it.
#[test]
fn the_card_of_the_standby_has_each_acknowledged_put() {
    let Some(mut mesh) = WeakMesh::new(HEDGEROW, &[Hardware::default(); 3]) else { return };
    mesh.start(&["--preset", "wan"]);
    put(&mesh.boards[0], "early", 1);
    let (active, standby) = until_protected(&mesh.boards);
    let third = 3 - active - standby;
    put(&mesh.boards[third], "protected", 2);

    let (api, dead) = (Api::of(&mesh.boards[third].home), [active, standby]);
    mesh.card(standby).set_health(Health::Stalled);
    let outcome = scope(|scope| {
        let call = scope.spawn(|| api.send("PUT /v1/maps/farm/late", "3").status);
        // Time for a false acknowledgement. A correct program passes with any pause.
        sleep(Duration::from_millis(500));
        mesh.cut_power(&dead, Unflushed::Lost);
        call.join().unwrap()
    });

    mesh.boot(standby);
    let reader = &mesh.boards[third];
    assert_eq!([get(reader, "early"), get(reader, "protected")], [Some(1), Some(2)]);
    assert!(outcome != 200 || get(reader, "late") == Some(3), "an acknowledged put is lost");

    mesh.boot(active);
    until_protected(&mesh.boards);
    put(&mesh.boards[third], "last", 4);
    mesh.cut_power(&[0, 1, 2], Unflushed::Torn { seed: 1 });
    (0..3).for_each(|index| mesh.boot(index));
    assert_eq!(get(&mesh.boards[third], "last"), Some(4));
}

#[test]
fn two_boards_and_a_witness_keep_maps_and_leaders_through_one_death() {
    let mut boards = form_mesh(HEDGEROW, 2, |board, index| {
        board.up_as(up(board, &format!("pi-{index}")));
    });
    let mut witness = join_witness(&boards[0]);
    put(&boards[0], "before", 1);
    until("any member may die", || {
        boards.iter().all(|it| it.status().unwrap()["survives"] == true)
    });

    let (active, standby) = until_protected(&boards);
    let mut leading = Api::of(&boards[active].home).send("POST /v1/leaders/pump", "");
    let epoch = leading.event("leading")["epoch"].as_u64().unwrap();
    put(&boards[standby], "last", 2);
    boards[active].kill();

    let survivor = &boards[standby];
    assert_eq!([get(survivor, "before"), get(survivor, "last")], [Some(1), Some(2)]);
    put(survivor, "alone", 3);
    let next = Api::of(&survivor.home).send("POST /v1/leaders/pump", "").event("leading");
    assert!(next["epoch"].as_u64().unwrap() > epoch, "{next}");
    until("ps says that one disk has the maps", || survivor.instance(MAPS)["ready"] == false);

    // No other board may take the maps, so they need no master.
    witness.kill();
    until("there is no master", || survivor.status().unwrap()["master"]["reigns"] == false);
    put(survivor, "without-witness", 4);
}

#[test]
fn a_board_that_is_cut_off_prints_its_last_value_as_stale() {
    let mut boards = form_mesh(HEDGEROW, 2, |board, index| board.up(&format!("pi-{index}")));
    put(&boards[0], "key", 3);
    until_protected(&boards);
    let (founder, [guest]) = boards.split_first_mut().unwrap() else { panic!() };

    let refused = guest.text(&["map", "put", "farm", "key", "4", "--ttl", "0s"]);
    assert!(refused.err.contains("leave `--ttl` out"), "{refused:?}");

    let get_stale = || guest.text(&["map", "get", "farm", "key", "--stale"]).success();
    assert_eq!(get_stale().err, "");
    founder.kill();
    until("the value is stale", || get_stale().err.contains("the last value"));
    assert_eq!(get_stale().out, "3\n");
}

#[test]
fn with_auto_the_maps_get_short_leases_and_continue_after_a_pause() {
    let boards = form_mesh(HEDGEROW, 2, |board, index| {
        board.up_with(&format!("pi-{index}"), &["--preset", "auto"]);
    });
    let before = put(&boards[0], "before", 1);
    let (active, standby) = until_protected(&boards);

    // A busy computer may keep the longest lease, but for another reason.
    until("the lease follows the delays", || {
        let why = boards[active].text(&["why", MAPS]).prose();
        why.contains("its leases last") && !why.contains("cannot be paused")
    });

    boards[active].signal(Signal::STOP);
    sleep(Duration::from_secs(6));
    boards[active].signal(Signal::CONT);
    assert!(put(&boards[standby], "after", 2) > before);
    assert_eq!(get(&boards[active], "before"), Some(1));
}

#[test]
fn a_restore_brings_the_keys_of_a_backup_back_with_rising_versions() {
    let boards = form_mesh(HEDGEROW, 2, |board, index| board.up(&format!("pi-{index}")));
    let board = &boards[0];
    put(board, "kept", 1);
    until_protected(&boards);
    put(board, "changed", 2);

    let (folder, phrase) = (board.home.with_file_name("backups"), file(board, "a long passphrase"));
    let folder = folder.to_str().unwrap();
    board.json(&["backup", folder, "--passphrase-file", &phrase]);
    put(board, "changed", 3);
    let newest = put(board, "added", 4);
    board.json(&["restore", MAPS, "--from", folder, "--yes", "--passphrase-file", &phrase]);

    until("the restored maps run", || get(board, "added").is_none());
    assert_eq!([get(board, "kept"), get(board, "changed")], [Some(1), Some(2)]);
    assert!(put(board, "added", 5) > newest);
    until_protected(&boards);
}

#[test]
fn the_maps_move_between_release_0_4_and_this_one() {
    let Some(old) = released(RELEASE_0_4) else { return };
    let boards = form_mesh(HEDGEROW, 3, |board, index| {
        if index != 2 {
            board.program = old.clone();
        }
        board.up_with(&format!("pi-{index}"), &["--preset", "wan"]);
    });
    let new = &boards[2];
    copy_operator(&boards[0], new);
    until_formed(&boards);
    put(new, "0", 0);

    for (number, target) in [(1, 0), (2, 2), (3, 1)] {
        if until_protected(&boards).0 != target {
            new.json(&["failover", MAPS, "--to", &format!("pi-{target}")]);
        }
        until("the maps have moved", || until_protected(&boards).0 == target);
        put(new, &number.to_string(), number);
        (0..=number).for_each(|it| assert_eq!(get(new, &it.to_string()), Some(it)));
    }
    new.try_json(&["map", "ls", "farm"]).failure(1, "update-first");
}

/// Waits until all boards see the maps with a ready standby. Returns the active and the standby.
fn until_protected(boards: &[Board]) -> (usize, usize) {
    until_some("the maps are protected", || {
        let rows: Vec<_> = boards.iter().map(|board| board.instance(MAPS)).collect();
        let is_protected = rows.iter().all(|row| {
            let waits_for_standby = row["fsync"].is_null() || row["fsync"] == "protected";
            row["ready"] == true && waits_for_standby && row["active"] == rows[0]["active"]
        });
        is_protected.then(|| (board_number(&rows[0]["active"]), board_number(&rows[0]["standby"])))
    })
}

/// Repeats a put until it is acknowledged, and returns its version.
fn put(board: &Board, key: &str, value: u64) -> u64 {
    until_some("a put is acknowledged", || {
        let reply =
            Api::of(&board.home).send(&format!("PUT /v1/maps/farm/{key}"), &value.to_string());
        (reply.status == 200).then(|| reply.json()["version"].as_u64().unwrap())
    })
}

/// Waits until the maps answer.
fn get(board: &Board, key: &str) -> Option<u64> {
    until_some("the maps answer", || {
        let reply = Api::of(&board.home).send(&format!("GET /v1/maps/farm/{key}"), "");
        match reply.status {
            200 => Some(reply.json()["value"].as_u64()),
            404 => Some(None),
            _ => None,
        }
    })
}
