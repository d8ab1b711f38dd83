//! `sync` in a service waits for the standby, as an fsync does.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::thread::sleep;
use std::time::Duration;

use hedgerow_testkit::{Board, skip, temp_dir, until};
use serde_json::json;

use super::Cluster;
use crate::harness::program::{HEDGEROW, file};

/// Writes and syncs when the test asks for it. A plain `sync` would wait for the stalled cards of other tests.
const SCRIPT: &str = r#"
when() { until [ -e "$0/$1" ]; do sleep 0.1; done; }
(when later; sync -f /proc && touch "$0/other-mount") &
when go; echo kept > state/note; sync -f state && touch "$0/service"
exec sleep 600
"#;

#[test]
fn a_sync_of_the_service_or_of_exec_waits_for_the_standby() {
    let Some(mut cluster) = Cluster::new() else { return };
    let reports = cluster.reports.path().to_owned();
    let text = format!(
        "name = 'syncs'\ncommand = {}\nstate = 'state'\nreplicate.fsync = 'strict'\n\
         place.constraints = ['node.hostname != 0']",
        json!(["sh", "-c", SCRIPT, reports])
    );
    cluster.boards[0].json(&["run", &file(&cluster.boards[0], &text)]);
    let row = cluster.until_fsync("syncs", "protected");
    let [active, standby]: [usize; 2] =
        ["active", "standby"].map(|role| row[role].as_str().unwrap().parse().unwrap());

    assert_eq!(gap_notice(&cluster.boards[0]), None);

    cluster.cut_power(standby);
    let has = |name| reports.join(name).exists();
    fs::write(reports.join("go"), "").unwrap();
    let line = format!("(sync -f state && touch {}/exec) >/dev/null 2>&1 &", reports.display());
    cluster.boards[0].text(&["exec", "syncs", "--", "sh", "-c", &line]);
    cluster.until_fsync("syncs", "waiting");
    sleep(Duration::from_secs(1));
    fs::write(reports.join("later"), "").unwrap();
    until("a sync of another mount returns", || has("other-mount"));
    assert!(!has("service") && !has("exec"));

    cluster.up(standby);
    until("both syncs return", || has("service") && has("exec"));
    cluster.until_fsync("syncs", "protected");
    cluster.cut_power(active);
    let read = || cluster.boards[0].text(&["exec", "syncs", "--", "cat", "state/note"]).out;
    until("the standby has the write", || read() == "kept\n");
}

/// Runs the program as the manager of a system container would: with a seccomp listener of its own.
const MANAGER: &str = r#"#!/usr/bin/env python3
import ctypes, os, platform, struct, sys
allow_all = ctypes.create_string_buffer(struct.pack("HBBI", 6, 0, 0, 0x7FFF0000))
program = struct.pack("HP", 1, ctypes.addressof(allow_all))
seccomp = {"x86_64": 317, "aarch64": 277}[platform.machine()]
SET_MODE_FILTER, NEW_LISTENER = 1, 8
assert ctypes.CDLL(None).syscall(seccomp, SET_MODE_FILTER, NEW_LISTENER, program) > 0
sys.exit(os.spawnv(os.P_WAIT, "PROGRAM", ["hedgerow", *sys.argv[1:]]))
"#;

fn gap_notice(board: &Board) -> Option<String> {
    let status = board.json(&["status"]);
    let notice = status["notices"].as_array()?.iter().find(|it| it["code"] == "sync-unprotected");
    notice.map(|it| it["text"].to_string())
}

#[test]
fn status_and_ps_say_where_a_sync_cannot_wait() {
    if !cfg!(any(target_arch = "x86_64", target_arch = "aarch64")) {
        return skip("the test knows no `seccomp` on this architecture");
    }
    let Some(mut cluster) = Cluster::new() else { return };
    let folder = temp_dir();
    let manager = folder.path().join("manager");
    fs::write(&manager, MANAGER.replace("PROGRAM", HEDGEROW)).unwrap();
    fs::set_permissions(&manager, fs::Permissions::from_mode(0o755)).unwrap();
    for number in [1, 2] {
        cluster.cut_power(number);
        cluster.boards[number].program = manager.clone();
        cluster.up(number);
    }

    let text = "name = 'syncs'\ncommand = ['sleep', '600']\nstate = 'state'\n\
                place.constraints = ['node.hostname != 0']";
    cluster.boards[0].json(&["run", &file(&cluster.boards[0], text)]);
    cluster.until_fsync("syncs", "protected");

    // This board has no role, so it must learn that from the active.
    let board = &cluster.boards[0];
    until("status has the notice", || {
        gap_notice(board).is_some_and(|it| it.contains("intercepts"))
    });
    let listed = board.text(&["ps"]).out;
    assert!(listed.contains("`sync`"), "{listed}");
}
