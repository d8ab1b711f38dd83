//! What a service can access on its board, and the warning for the operator if the system allows no namespaces.

use std::process::Command;

use hedgerow_testkit::{Board, skip, until};
use serde_json::Value;

use crate::harness::program::{HEDGEROW, hedgerow};

/// A service that lists the data folder, resolves another service, and tries to make its board leave the mesh.
const PROBES_ISOLATION: &str = r#"
name = "curious"
command = ["/bin/sh", "-c", """
    echo board: $(ls $BOARD)
    echo services: $(ls $BOARD/services)
    run=$(dirname $HEDGEROW_CONTROL)
    echo run: $(ls $run) of $(ls $(dirname $run))
    echo other: $($HEDGEROW --home $BOARD resolve other)
    curl -s -X POST --unix-socket $BOARD/api.sock http://board/v1/remote/any; echo
    $HEDGEROW --home $BOARD leave --force
    exec sleep 1000
"""]
"#;
const OTHER: &str = r#"
name = "other"
command = ["/bin/sh", "-c", "exec sleep 1000"]
port = [{ name = "http" }]
"#;

#[test]
fn a_service_can_ask_its_board_but_not_read_its_keys_nor_make_it_leave() {
    let probe = hedgerow().args(["shim", "--probe"]).output().unwrap();
    let probe: Value = serde_json::from_slice(&probe.stdout).unwrap();
    if probe["own_proc"] != true {
        // A container that forbids namespaces cannot be fixed by installing something.
        skip("this system allows no namespaces");
        return;
    }
    let founder = Board::founder(HEDGEROW);
    founder.until_master();
    founder.run("service.toml", OTHER);
    let (home, program) = (founder.home.display(), founder.program.display());
    let env = format!("env = {{ BOARD = \"{home}\", HEDGEROW = \"{program}\" }}");
    founder.run("service.toml", &format!("{PROBES_ISOLATION}{env}\n"));
    let log = || founder.text(&["logs", "curious"]).out;
    until("it has tried everything", || log().contains("may not make its board leave"));
    assert!(log().contains("a service may not give commands to boards"), "{}", log());
    let address = founder.text(&["resolve", "other"]).out;
    let address = format!("other: {}", address.trim());
    let run = "run: control.sock lease of curious.0";
    for line in ["board: api api.sock services", "services: curious", run, &address] {
        assert!(log().lines().any(|printed| printed.ends_with(line)), "{}", log());
    }
    assert_eq!(founder.status().unwrap()["exposed"], Value::Null);
}

#[test]
fn where_no_namespaces_are_allowed_a_service_runs_and_the_operator_is_warned() {
    let mut founder = Board::initialized(HEDGEROW);
    let up = founder.up_command("founder");
    // The limit holds for this user namespace only.
    let limit = "echo 0 > /proc/sys/user/max_pid_namespaces && exec \"$@\"";
    let mut command = Command::new("unshare");
    command.args(["--user", "--map-root-user", "sh", "-c", limit, "sh"]);
    if !command.output().is_ok_and(|tried| tried.status.success()) {
        skip("`unshare` cannot make a user namespace");
        return;
    }
    command.arg(up.get_program()).args(up.get_args());
    founder.up_as(command);
    founder.until_master();
    founder.run("service.toml", OTHER);
    let message = "the system allows no namespaces";
    until("`status` says it", || {
        founder.status().unwrap()["exposed"]["other"].to_string().contains(message)
    });
    assert_eq!(founder.json(&["ps"])[0]["state"], "running");
    assert!(founder.json(&["ps"])[0]["why"].to_string().contains(message));
    assert!(founder.json(&["why", "other"])["findings"].to_string().contains(message));
    assert!(founder.text(&["status"]).prose().contains("it can read the keys of this board"));
}
