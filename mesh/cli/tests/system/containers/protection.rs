//! What ends the protection of containers although their volumes are copied.

use std::fs;

use hedgerow_testkit::{board_number, temp_dir, until};
use serde_json::Value;

use super::shells::Shells;
use crate::harness::program::write_script;

/// The text of the problem with this code, as the first board sees it.
fn problem(shells: &Shells, code: &str) -> Option<String> {
    let problems = shells.boards[0].status().unwrap()["problems"].clone();
    problems.as_array().unwrap().iter().find(|it| it["code"] == code).map(Value::to_string)
}

#[test]
fn files_in_a_local_path_are_protected_only_if_the_standby_has_them() {
    // Each board has its own `board`, while `talk` is one folder for both.
    let Some(shells) = Shells::new(2, "") else { return };
    let pictures = shells.folder("board");
    (0..2).for_each(|index| drop(shells.on(index, "mount -t tmpfs own board")));
    shells.try_run("gallery", &[("one", "'named:/data', 'HERE/board:/pictures'", "")], &[]).json();
    shells.until("gallery", "an empty folder loses nothing", |it| it["ready"] == true);

    shells.inside("one", "echo photo > /pictures/first");
    shells.until("gallery", "it is not protected", |it| it["ready"] == false);
    until("status names the folder", || problem(&shells, "local-data").is_some());
    let text = problem(&shells, "local-data").unwrap();
    assert!(text.contains(pictures.to_str().unwrap()) && !text.contains("talk"), "{text}");
    assert_ne!(shells.boards[0].status().unwrap()["survives"], true);
    let service = shells.service("gallery").to_string();
    assert!(service.contains("some of its data is not in its state folder"), "{service}");

    // The new board has an empty folder, but the only copy of the photo is still on the other one.
    let from = shells.service("gallery")["active"].clone();
    shells.boards[0].json(&["failover", "gallery"]);
    shells.until("gallery", "it has moved", |it| it["active"] != from && it["state"] == "running");
    assert_eq!(shells.inside("one", "busybox ls /pictures"), "");
    until("status names the folder again", || problem(&shells, "local-data").is_some());

    shells.inside("one", "touch /pictures/.hedgerow-local");
    shells.until("gallery", "the marker counts", |it| it["ready"] == true);
}

#[test]
fn a_read_only_local_path_is_protected_only_if_both_boards_have_files_there() {
    let Some(shells) = Shells::new(2, "") else { return };
    shells.folder("board");
    (0..2).for_each(|index| drop(shells.on(index, "mount -t tmpfs own board")));
    shells.try_run("gallery", &[("one", "'HERE/board:/pictures:ro'", "")], &[]).json();
    shells.until("gallery", "an empty folder loses nothing", |it| it["ready"] == true);

    let active = board_number(&shells.service("gallery")["active"]);
    shells.on(active, "echo photo > board/first");
    until("status names the folder", || problem(&shells, "local-data").is_some());
    until("no death is survived", || shells.boards[0].status().unwrap()["survives"] != true);

    shells.on(1 - active, "echo photo > board/first");
    until("a copy is enough", || problem(&shells, "local-data").is_none());
    shells.until("gallery", "it is protected", |it| it["ready"] == true);
}

#[test]
fn a_standby_whose_runc_fails_is_not_ready() {
    let programs = temp_dir();
    let boot = format!("export PATH={}:$PATH", programs.path().display());
    let Some(shells) = Shells::new(2, &boot) else { return };
    let runc = programs.path().join("runc");
    let script = format!(
        "#!/bin/sh\ncase \"$*\" in *{}*) exit 1;; esac\nPATH=${{PATH#*:}} exec runc \"$@\"\n",
        shells.boards[1].home.display()
    );
    write_script(&runc, script);

    shells.boards[0].json(&["drain", "pi-1"]);
    shells.try_run("app", &[("one", "'named:/data'", "")], &[]).json();
    shells.boards[0].json(&["undrain", "pi-1"]);
    shells.until("app", "the standby says that it cannot", |it| it["unable"] == true);
    assert_eq!(shells.service("app")["ready"], false);
    assert!(shells.boards[1].json(&["why", "app"]).to_string().contains("runc fails"));

    fs::remove_file(runc).unwrap();
    shells.until("app", "it is protected", |it| it["ready"] == true);
}

#[test]
fn status_names_a_link_that_containers_do_not_use() {
    let Some(shells) = Shells::new(1, "") else { return };
    shells.try_run("gallery", &[("one", "'named:/data'", "")], &[]).json();
    let notices = || shells.boards[0].status().unwrap()["notices"].to_string();
    assert!(!notices().contains("unused-link"));

    let link = shells.boards[0].home.join("services/gallery/state");
    std::os::unix::fs::symlink(shells.folder("usb"), &link).unwrap();
    until("status names the link", || notices().contains(link.to_str().unwrap()));
}
