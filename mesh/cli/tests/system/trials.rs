//! With `update = "move"`, a new version that fails at its start is rolled back together with its writes. A version
//! that has already served clients is not rolled back.

mod postgres;

use std::fs;

use hedgerow_testkit::until;

use crate::harness::boards::founder_and_guest;
use crate::harness::program::file;
use crate::health::service;

/// A service that appends its version to a state file at each start, and then runs `line`.
fn version(name: &str, line: &str, keys: &str) -> String {
    format!(
        r#"name = "diary"
command = ["sh", "-c", "printf $VERSION >> state/versions; {line}"]
state = "state"
secrets = {{ VERSION = "{name}" }}
replicate = {{ every = "100ms" }}
update = "move"
{keys}"#
    )
}

#[test]
fn a_version_that_fails_its_trial_leaves_nothing_in_the_state() {
    let (founder, guest) = founder_and_guest();
    founder.until_master();
    let run =
        |name, line, keys| founder.try_json(&["run", &file(&founder, &version(name, line, keys))]);
    let state = || {
        let active = if service(&founder)["active"] == "guest" { &guest } else { &founder };
        active.home.join("services/diary/state")
    };
    let until_versions = |versions: &str| {
        until(versions, || {
            fs::read_to_string(state().join("versions")).is_ok_and(|it| it == versions)
        })
    };
    run("a", "exec sleep 1000", "").json();

    let failing = r#"health = { command = ["false"], every = "100ms", grace = "1s" }"#;
    assert!(run("b", "exec sleep 1000", failing).failure(1, "reverted").contains("health check"));
    until_versions("aa");
    assert!(run("c", "exit 3", "").failure(1, "reverted").contains("exit code 3"));
    until_versions("aaa");

    let before = service(&founder)["active"].clone();
    let after =
        run("d", "until rm state/crash; do sleep 0.1; done; exit 1", "health.command = ['true']")
            .json();
    assert!(after["active"] != before && after["update"].is_null(), "{after}");
    fs::write(state().join("crash"), "").unwrap();
    until_versions("aaadd");
}
