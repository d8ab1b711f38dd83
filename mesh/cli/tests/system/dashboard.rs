//! The dashboard in headless Chromium, on a laptop beside three real boards. The scripts in `tests/browser` click and check.

use std::io::{BufRead as _, BufReader, Write as _};
use std::process::Stdio;
use std::time::Duration;

use hedgerow_testkit::{Board, Running, finish_within, has_programs, skip};
use serde_json::{Value, json};

use crate::harness::containers::{Home, PHONE};
use crate::harness::machine::cached;

const SCRIPTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/browser");
/// Each step of the script has a time limit of its own.
const VISIT_TIMEOUT: Duration = Duration::from_secs(900);

#[test]
fn a_browser_runs_moves_and_removes_a_container_and_sees_a_board_die() {
    visit("visit.mjs", &[]);
}

#[test]
fn a_browser_edits_a_caddyfile_undoes_an_update_and_restores_files() {
    visit("daily.mjs", &["caddy"]);
}

fn visit(script: &str, programs: &[&str]) {
    if cached("web-tools/npm/installed").is_none() {
        return skip("Playwright and axe are not installed (.ci/web-tools)");
    }
    if !has_programs(&[&["node", "chromium"], programs].concat()) {
        return;
    }
    let Some(home) = Home::new("sd", "") else { return };
    // Chromium drops its connections when a network interface is added or removed. So Chromium runs on a host without
    // containers.
    home.lan.go_to(PHONE);
    let settings = home.dir.path().join("registry.yml");
    let args = ["docker-registry", "serve", settings.to_str().unwrap()];
    let _registry = Running(home.lan.spawn(PHONE, &args));

    let laptop = home.boards[0].client();
    let mut dashboard = laptop.command(&["dashboard", "-o", "json"]);
    let mut dashboard =
        Running(dashboard.stdin(Stdio::null()).stdout(Stdio::piped()).spawn().unwrap());
    let mut line = String::new();
    BufReader::new(dashboard.0.stdout.as_mut().unwrap()).read_line(&mut line).unwrap();
    let printed: Value = serde_json::from_str(&line).unwrap();

    let described = |board: &Board| {
        let (pid, socket) = (board.daemon.as_ref().unwrap().id(), board.home.join("api.sock"));
        json!({"name": board.status().unwrap()["name"], "pid": pid, "socket": socket})
    };
    let fixture = json!({
        "link": printed["url"],
        "gateway": laptop.json(&["status"])["name"],
        "boards": home.boards.iter().map(described).collect::<Vec<_>>(),
        "program": laptop.program,
        "home": laptop.home,
        "folder": home.dir.path(),
        "image": "127.0.0.1:5000/mosquitto:2",
    });
    let mut node = std::process::Command::new("node");
    node.arg(format!("{SCRIPTS}/{script}")).env("TMPDIR", home.dir.path());
    let outcome = finish_within(node, &fixture.to_string(), VISIT_TIMEOUT);
    assert_eq!(outcome.code, Some(0), "{}\n{}", outcome.out, outcome.err);
    // The test runner would hide the measurements.
    let _ = std::io::stderr().write_all(outcome.out.as_bytes());
}
