//! `update remove` together with other packages, channels and CPU architectures, and with boards that are down or run
//! an earlier release.

use std::fs;

use hedgerow_testkit::{Board, until};

use crate::harness::boards::shut_down;
use crate::harness::program::HEDGEROW;
use crate::harness::publisher::{Publisher, version, without_upnp};
use crate::update::{RELEASE_0_3, released};

const JOB: &str = "name = 'job'\ncommand = ['sleep', '600']\n";

#[test]
fn a_removal_for_all_processors_is_revoked_and_another_package_waits_for_its_path() {
    let publisher = Publisher::new();
    publisher.add("1", &["--arch", std::env::consts::ARCH]);
    publisher.push_ok();
    publisher.update(&["remove", "app"]).json();
    publisher.push_ok();
    assert_eq!(publisher.board.updates()["releases"].as_array().unwrap().len(), 1);
    publisher.update(&["revoke", "app", "2", "--to", "1"]).json();
    publisher.push_ok();
    assert_eq!(version(&publisher.board), "1");

    publisher.update(&["remove", "app"]).json();
    publisher.add("other", &["--name", "other"]);
    publisher.update(&["push", "--wait"]).json();
    assert_eq!(version(&publisher.board), "other");
}

#[test]
fn a_service_leaves_all_its_channels_together() {
    let publisher = Publisher::new();
    publisher.write("job.toml", JOB);
    for channel in ["canary", "stable"] {
        publisher.update(&["channel", channel]).json();
        publisher.update(&["add", "job.toml", "--channel", channel]).json();
    }
    let message = publisher.update(&["remove", "job", "--channel", "canary"]).failure(6, "release");
    assert!(message.contains("the channel stable has it too"), "{message}");
    publisher.update(&["remove", "job"]).json();
    publisher.update(&["remove", "job", "--channel", "canary"]).failure(4, "no-release");
    publisher.update(&["add", "job.toml", "--to", "job", "--channel", "canary"]).json();
}

#[test]
fn a_removal_succeeds_while_both_boards_of_the_service_are_down() {
    let publisher = Publisher::new();
    let _voters = ["one", "two"].map(|name| publisher.guest(name));
    let voters = || publisher.board.status().unwrap()["master"]["voters"].clone();
    until("three vote", || voters().as_array().is_some_and(|it| it.len() == 3));
    let mut pair = ["pair", "pair"].map(|name| publisher.guest(name));
    publisher.write("job.toml", &format!("{JOB}state = 's'\nplace.labels.ring = 'pair'"));
    publisher.update(&["add", "job.toml", "--soak", "0s"]).json();
    publisher.push_ok();
    until("it has a standby", || publisher.board.ps()[0]["ready"] == true);
    for board in &mut pair {
        board.crash();
    }
    publisher.update(&["remove", "job"]).json();
    publisher.push_ok();
    assert_eq!(publisher.board.ps()[0]["state"], "removing");
    pair.iter_mut().for_each(|board| board.up("pair"));
    until("it is gone", || publisher.board.ps()[0].is_null());
}

#[test]
fn a_board_of_0_3_holds_no_removal_and_catches_up_with_its_next_program() {
    let Some(released) = released(RELEASE_0_3) else { return };
    let (publisher, mut old) = (Publisher::new(), Board::new(HEDGEROW));
    let current = std::mem::replace(&mut old.program, released);
    old.join(&publisher.board.ticket());
    without_upnp(&old);
    old.up("old");
    publisher.add("1", &[]);
    publisher.push_ok();
    let results = || publisher.board.updates()["releases"][0]["boards"].as_array().unwrap().clone();
    until("both have it", || results().iter().filter(|it| it["committed"] == 1).count() == 2);
    publisher.update(&["remove", "app"]).json();
    publisher.push_ok();
    let warnings = publisher.board.updates()["warnings"].to_string();
    assert!(warnings.contains("old keeps app until"), "{warnings}");

    shut_down(&mut old);
    old.program = current;
    old.up("old");
    until("it has caught up", || fs::read_dir(old.home.join("files")).unwrap().count() == 0);
}
