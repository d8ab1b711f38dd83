//! Measures how long a command takes from a client computer on a LAN, and how long the same command takes on a board.

use std::fs;
use std::time::Instant;

use hedgerow_testkit::{Board, Lan, until};

use crate::client::median;
use crate::harness::program::HEDGEROW;

const RUNS: usize = 30;

pub(crate) fn commands() {
    let Some(lan) = Lan::new(4) else { return };
    let boards = lan.mesh(HEDGEROW, "sd", &[]);
    until("all are up", || boards.iter().all(|it| it.status().unwrap()["up"] == 3));
    lan.go_to(3);
    let client = boards[0].client();
    let list = client.home.join("client.json");
    let with_first_board = fs::read(&list).unwrap();
    measure("on a board", &boards[1], || {});
    measure("on the client", &client, || {});
    // Unplug the board: a board without power neither answers nor refuses connections.
    assert!(lan.plug(0, false));
    measure("its last entry board is dead", &client, || {
        fs::write(&list, &with_first_board).unwrap()
    });
    measure("after that", &client, || {});
}

fn measure(what: &str, caller: &Board, prepare: impl Fn()) {
    let once = |_| {
        prepare();
        let begun = Instant::now();
        caller.json(&["ps"]);
        begun.elapsed().as_secs_f64() * 1000.0
    };
    let times: Vec<f64> = (0..RUNS).map(once).collect();
    let worst = times.iter().copied().fold(0.0, f64::max);
    println!("client: {what} {:.0} / {worst:.0} ms", median(times));
}
