//! Mistakes of operators, and lost files.

use std::fs;

use hedgerow_testkit::until;

use crate::harness::publisher::{Publisher, version};

#[test]
fn a_board_without_its_journal_keeps_the_version_in_use() {
    let mut publisher = Publisher::new();
    publisher.add("1", &[]);
    publisher.push_ok();
    publisher.restart(|home| fs::remove_dir_all(home.join("updates")).unwrap());
    publisher.add("2", &["--activate", "false"]);
    publisher.push_halts("activate hook");
    until("it is back", || version(&publisher.board) == "1");
    publisher.add("3", &[]);
    publisher.push_ok();
    assert_eq!(version(&publisher.board), "3");
}

#[test]
fn a_mistyped_wave_ends_the_wait_and_fails_no_later_push() {
    let publisher = Publisher::new();
    publisher.add("1", &["--wave", "ring=typo"]);
    let rollout = publisher.push();
    assert!(rollout["state"] == "stuck" && rollout["why"].to_string().contains("ring=typo"));
    publisher.update(&["add", "app", "--to", "other", "--soak", "0s"]).json();
    publisher.update(&["push", "--wait"]).json();
    publisher.update(&["status", "--wait"]).failure(1, "not-installed");
    publisher.update(&["revoke", "app", "1", "--to", "0"]).json();
    publisher.update(&["push", "--wait"]).json();
}

#[test]
fn a_board_gives_a_path_to_one_package_only() {
    let publisher = Publisher::new();
    publisher.add("1", &[]);
    publisher.push_ok();
    publisher.add("2", &["--name", "another", "--arch", std::env::consts::ARCH]);
    publisher.push_halts("belongs to the package app");
    assert_eq!(version(&publisher.board), "1");
}

#[test]
fn resume_and_revoke_skip_the_versions_that_a_revocation_covers() {
    let publisher = Publisher::new();
    ["1", "2", "3", "4"].iter().for_each(|text| publisher.add(text, &[]));
    publisher.update(&["revoke", "app", "3", "--to", "1"]).json();
    publisher.update(&["revoke", "app", "4", "--to", "2"]).failure(6, "release");
    publisher.update(&["revoke", "app", "4", "--to", "1"]).json();
    publisher.update(&["resume", "app"]).json();
    let release = &publisher.push()["release"];
    assert_eq!([&release["version"], &release["round"]], [1, 1]);
}
