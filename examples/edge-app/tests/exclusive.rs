//! A client writes all the time while boards die, restart, and get a new release.

#![allow(clippy::unwrap_used, clippy::expect_used, reason = "a panic fails the test")]

#[allow(dead_code, reason = "shared with the benchmark, which uses more of it")]
mod site;

use std::path::Path;

use site::{Site, Writer};

/// The ports of two releases. No other test of the workspace uses them.
const PORTS: [u16; 2] = [28_311, 28_312];

#[test]
fn no_acknowledged_rule_is_lost_whatever_happens_to_the_boards() {
    let mut site = Site::start(Path::new(env!("CARGO_BIN_EXE_edge-app")), 3, PORTS[0]);
    let writer = Writer::start(&site.sockets, "rule");
    let died = site.settled();
    site.kill(died);
    let stopped = site.settled_without(died);
    site.up(died, PORTS[0], &[]);
    site.stop(stopped);
    site.restart(stopped, PORTS[0]);
    // The new release has another port. The master gets it first.
    let first = site.master().expect("a master");
    for number in (first..first + 3).map(|number| number % 3) {
        site.stop(number);
        has_no_role(&site, number);
        site.restart(number, PORTS[1]);
    }
    site.sockets.serves_at(PORTS[1]);
    let written = writer.end();
    let stored = site.sockets.rules().unwrap();
    let lost: Vec<_> =
        written.rules.iter().filter(|rule| stored[rule.as_str()].is_null()).collect();
    assert!(lost.is_empty(), "{} of {} are lost: {lost:?}", lost.len(), written.rules.len());
}

/// Checks that a board that has just stopped has handed over all its roles, and has logged no failure.
fn has_no_role(site: &Site, number: usize) {
    let log = site.log(number);
    let master = site.master().unwrap_or_else(|| panic!("there is no master:\n{log}"));
    let (engine, name) = (site.sockets.engine(master), format!("board-{number}"));
    assert!(engine["active"] != name && engine["standby"] != name, "{engine}\n{log}");
    let faults = ["could not start it", "has moved to its standby in time", "its lease ran out"];
    let is_fault = |line: &str| line.contains("WARN") && faults.iter().any(|it| line.contains(it));
    assert!(!log.lines().any(is_fault), "{log}");
}
