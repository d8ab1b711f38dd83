//! Signed releases on real boards.

mod images;
mod program;
mod recovery;
mod removal;
mod services;

use std::fs;

use hedgerow_testkit::{Board, until, write_file};

use crate::harness::boards::shut_down;
use crate::harness::kills::{Package, kill_at_each_step};
use crate::harness::program::{HEDGEROW, assert_fits_screen};
use crate::harness::publisher::{Publisher, version, without_upnp};
use crate::update::{RELEASE_0_1, released};

#[test]
fn a_bad_release_halts_at_the_canary_and_a_revoked_one_is_left() {
    let publisher = Publisher::new();
    let (founder, canary) = (&publisher.board, publisher.guest("canary"));
    let activate = "echo $UPDATE_VERSION >> \"$HEDGEROW_HOME/activated\"";
    let health = "grep good version || { echo no good; false; }";
    let options = ["--wave", "ring=canary", "--activate", activate, "--health", health];
    let activated = |board: &Board| fs::read_to_string(board.home.join("activated")).unwrap();
    publisher.add("good 1", &options);
    publisher.push_ok();

    publisher.add("bad 2", &[&options[..], &["--deadline", "3s"]].concat());
    publisher.push_halts("no good");
    until("the canary is back", || activated(&canary) == "1\n2\n1\n");
    let newcomer = publisher.guest("new");
    until("a new board gets the version that works", || version(&newcomer) == "good 1");
    assert_eq!([activated(founder), version(&canary)], ["1\n", "good 1"]);
    assert!(founder.text(&["why", "app"]).prose().contains("all/app/2 on canary: failed"));
    until("`status` tells it", || founder.text(&["status"]).prose().contains("rollout is halted"));
    assert_fits_screen(&founder.text(&["update", "status"]).out);

    publisher.add("good 3", &options);
    publisher.push_ok();
    publisher.update(&["revoke", "app", "3", "--to", "1"]).json();
    publisher.push_ok();
    assert_eq!([founder, &canary, &newcomer].map(version), ["good 1"; 3]);
}

#[test]
fn a_board_of_the_release_before_holds_no_wave_and_catches_up_with_its_next_program() {
    let Some(released) = released(RELEASE_0_1) else { return };
    let (publisher, mut old) = (Publisher::new(), Board::new(HEDGEROW));
    let current = std::mem::replace(&mut old.program, released);
    old.join(&publisher.board.ticket());
    old.up("old");
    let canary = publisher.guest("canary");
    let sees_all = |board: &Board| board.status().is_some_and(|status| status["up"] == 3);
    until("all are up", || [&publisher.board, &old, &canary].into_iter().all(sees_all));
    publisher.add("1", &["--wave", "ring=canary", "--wave", "50%"]);
    publisher.push_ok();
    assert_eq!([&publisher.board, &canary, &old].map(version), ["1", "1", ""]);
    until("it is still a member", || sees_all(&old));

    assert_eq!(shut_down(&mut old), Some(0));
    old.program = current;
    without_upnp(&old);
    old.up("old");
    until("it has caught up", || version(&old) == "1");
}

#[test]
fn an_operator_pauses_and_the_signer_resumes() {
    let publisher = Publisher::new();
    publisher.add("1", &["--wave", "ring=canary"]);
    publisher.update(&["push"]).json();
    publisher.update(&["pause", "app"]).json();
    let canary = publisher.guest("canary");
    until("the canary has it, and waits", || {
        let it = &canary.updates()["releases"][0];
        it["state"] == "paused" && it["boards"][0]["phase"] == "waiting"
    });
    canary.try_json(&["update", "pause", "app"]).failure(7, "no-operator");
    publisher.update(&["resume", "app"]).json();
    publisher.push_ok();
    assert_eq!(version(&canary), "1");
}

#[test]
fn a_file_brings_a_release_to_a_board_without_a_connection() {
    let (publisher, stranger) = (Publisher::new(), Publisher::new());
    let export = |from: &Publisher, options: &[&str]| {
        from.update(&[&["export"], options].concat()).json();
        from.dir.path().join(options[0]).display().to_string()
    };
    publisher.add("first text", &[]);
    publisher.push_ok();
    let old = export(&publisher, &["old", "--from-board"]);
    publisher.add("second text", &[]);
    let new = export(&publisher, &["new"]);

    let mut far = Board::new(HEDGEROW);
    far.json(&["init", "far"]);
    fs::create_dir(far.home.join("updates")).unwrap();
    fs::copy(
        publisher.dir.path().join("updates/metadata/1.root.json"),
        far.home.join("updates/root.json"),
    )
    .unwrap();
    without_upnp(&far);
    far.up("far");
    let import = |file: &str| far.try_json(&["update", "import", file]);
    import(&old).json();
    until("it is installed", || version(&far) == "first text");

    let changed = publisher
        .write("changed", &fs::read_to_string(&new).unwrap().replace("second text", "forged text"));
    assert!(import(changed.to_str().unwrap()).err.contains("not the signed ones"));
    assert!(import(&export(&stranger, &["other"])).err.contains("valid signatures"));
    assert!(import(&old).err.contains("older than"));
    assert!(import(publisher.write("junk", "junk").to_str().unwrap()).err.contains("damaged"));
    import(&new).json();
    until("it is installed", || version(&far) == "second text");
}

#[test]
fn a_removed_package_gives_its_path_back_and_its_name_is_free() {
    let publisher = Publisher::new();
    let (founder, guest) = (&publisher.board, publisher.guest("guest"));
    write_file(&founder.home.join("files/app/version"), "by hand");
    for text in ["1", "2"] {
        publisher.add(text, &[]);
        publisher.push_ok();
    }
    publisher.update(&["remove", "apq"]).failure(4, "no-release");
    publisher.update(&["remove", "app"]).json();
    publisher.push_ok();
    let files = |board: &Board| fs::read_dir(board.home.join("files")).unwrap().count();
    assert_eq!((version(founder), files(founder), files(&guest)), ("by hand".to_owned(), 1, 0));
    publisher.update(&["remove", "app"]).failure(4, "no-release");

    publisher
        .update(&["add", "app/version", "--to", "single", "--name", "app", "--soak", "0s"])
        .json();
    publisher.push_ok();
    assert_eq!(fs::read_to_string(guest.home.join("files/single")).unwrap(), "2");
    publisher
        .update(&["add", "app/version", "--to", "single", "--name", "app", "--arch", "sparc"])
        .json();
    let status = publisher.update(&["push"]).json();
    assert_eq!(status["releases"][1]["state"], "no-board", "{status:#}");
}

#[test]
fn a_failed_first_release_leaves_the_files_that_were_there() {
    let publisher = Publisher::new();
    let (board, app) = (&publisher.board, publisher.board.home.join("files/app"));
    write_file(&app.join("version"), "by hand");
    let failures = [
        (["--preflight", "echo x > version"], "has changed"),
        (["--preflight", "sleep 600"], "killed after"),
        (["--activate", "cat \"$UPDATE_PATH/version\"; false"], "activate hook: released"),
    ];
    for (hook, reason) in failures {
        let deadline = if hook[1] == "sleep 600" { "3s" } else { "60s" };
        publisher.add("released", &[hook, ["--deadline", deadline]].concat());
        publisher.push_halts(reason);
        until("the folder is back", || version(board) == "by hand" && !app.is_symlink());
    }
}

#[test]
fn a_release_that_cannot_work_is_not_signed() {
    let publisher = Publisher::new();
    publisher.add("1", &[]);
    publisher.write("tag.toml", "name = 'a'\nimage = 'redis:7'");
    publisher.write("state.toml", "name = 'a'\ncommand = ['a']\nstate = 's'\neverywhere = true");
    for (args, message) in [
        ("add . --to all", "folder of its own"),
        ("add app", "not a service file"),
        ("add app --to app/inner", "belongs to the package app"),
        ("add app --to other/app", "another kind or path"),
        ("add app --to ../other", "no `..`"),
        ("add app --to app --number 1", "has version 1"),
        ("add app --to app --wave canary", "ring=canary"),
        ("add app --to app --window 2-4", "02:00-04:30"),
        ("add app/version --program", "not a program"),
        ("add tag.toml", "@sha256"),
        ("add state.toml", "has no `state`"),
        ("revoke app 1 --to 2", "add a good one"),
        ("resume other", "no release"),
    ] {
        let outcome = publisher.update(&Vec::from_iter(args.split(' ')));
        assert!(outcome.code != Some(0) && outcome.err.contains(message), "{args}: {outcome:?}");
    }
}

#[test]
fn a_board_that_is_killed_at_any_step_ends_with_a_committed_version() {
    kill_at_each_step(Package::Folder, 2);
}
