//! The data folders of the first release: a stopped service with a checkpoint, a running service, and tickets.

use hedgerow_testkit::{Board, until};

use super::Release;
use super::large::{Services, read, unpack};
use crate::harness::loopback::own_network;
use crate::harness::program::HEDGEROW;

#[test]
fn the_folders_of_the_first_release_open_whole() {
    // The boards know each other by fixed ports.
    let Some(network) = own_network() else { return };
    let Some(dir) = unpack("format-1.tar.zst") else { return };
    let mut release = Release { boards: Vec::new(), dir };
    let _services = Services(&network);
    for number in 1..=3 {
        let name = format!("p{number}");
        let mut board = Board::at(HEDGEROW, release.dir.path().join(&name));
        let listen = format!("/ip4/127.0.0.1/udp/{}/quic-v1", 28_450 + number);
        board.up_as(board.command(&["up", "--name", &name, "--no-mdns", "--listen", &listen]));
        release.boards.push(board);
    }
    release.wait_for_all_boards();
    let founder = &release.boards[0];
    assert_eq!(founder.json(&["ticket", "ls"]).as_array().unwrap().len(), 4);
    until("`idle` runs", || release.instance("idle")["state"] == "running");

    let (_, active) = release.settled("counter", "stopped", 0);
    assert_eq!(read(active, "counter", "n"), "38\n");
    assert_eq!(read(active, "counter", "sub/kept.txt"), "fixed\n");
    let states = founder.states("counter");
    assert!(states["states"].as_array().unwrap().iter().any(|it| it["pinned"] == true), "{states}");

    founder.json(&["run", release.dir.path().join("counter.toml").to_str().unwrap()]);
    until("the counter continues", || {
        let count = read(active, "counter", "n").trim().parse::<u64>();
        count
            .inspect(|it| assert!(*it >= 38, "the counter is back at {it}"))
            .is_ok_and(|it| it > 38)
    });
}
