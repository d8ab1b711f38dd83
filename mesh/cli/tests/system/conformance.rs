//! Checks the TCP API with two third-party programs: schemathesis and Prometheus.
//!
//! Each test has a network namespace without a route to any other host, so its ports are fixed.

use std::fs;
use std::process::Command;
use std::time::Duration;

use hedgerow_testkit::{
    Board, Lan, Running, TempDir, finish_within, has_programs, skip, temp_dir, until,
};
use serde_json::Value;

use crate::harness::boards::token;
use crate::harness::loopback::up_with;
use crate::harness::machine::cached;
use crate::harness::program::HEDGEROW;

const API: &str = "127.0.0.1:4712";
const PROMETHEUS: &str = "127.0.0.1:9090";
const SERVICE: &str = "name = \"idle\"\ncommand = [\"sleep\", \"1000\"]\nstate = \"state\"\n";
const HOOKS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/browser/schemathesis_hooks.py");
const RUN_TIMEOUT: Duration = Duration::from_secs(600);

/// One board with the API and a service. The test's thread is in the board's network namespace.
struct Fixture {
    board: Board,
    dir: TempDir,
    lan: Lan,
}

impl Fixture {
    fn new() -> Option<Self> {
        let lan = Lan::new(1)?;
        lan.go_to(0);
        let (mut board, dir) = (Board::new(HEDGEROW), temp_dir());
        board.json(&["init", "home"]);
        up_with(&mut board, 0, &["--api", API]);
        let file = dir.path().join("idle.toml");
        fs::write(&file, SERVICE).unwrap();
        board.json(&["run", file.to_str().unwrap()]);
        Some(Self { board, dir, lan })
    }

    /// The samples that Prometheus has for a query. Empty while it does not answer.
    fn samples(&self, query: &str) -> Vec<Value> {
        let ask = format!("curl -s {PROMETHEUS}/api/v1/query --data-urlencode 'query={query}'");
        let answer: Value =
            serde_json::from_slice(&self.lan.output(0, &ask).stdout).unwrap_or_default();
        answer["data"]["result"].as_array().cloned().unwrap_or_default()
    }
}

#[test]
fn schemathesis_finds_no_answer_that_differs_from_the_description() {
    let Some(tools) = cached("web-tools/pypi/installed").and(cached("web-tools/pypi/bin")) else {
        return skip("schemathesis is not installed (.ci/web-tools)");
    };
    let Some(fixture) = Fixture::new() else { return };
    let mut run = Command::new(tools.join("schemathesis"));
    run.current_dir(fixture.dir.path()).env_clear().env("HOME", fixture.dir.path());
    run.env("SCHEMATHESIS_HOOKS", HOOKS).env("PYTHONDONTWRITEBYTECODE", "1");
    run.args(["run", &format!("http://{API}/openapi.json"), "--no-color", "--no-shrink"]);
    let token = token(&fixture.board, &["--role", "operate"]);
    run.args(["--header", &format!("Authorization: Bearer {token}")]);
    run.args(["--seed", "1", "--max-examples", "5", "--phases", "coverage,fuzzing"]);
    run.args(["--generation-database", "none", "--suppress-health-check", "all"]);
    run.args(["--request-timeout", "60", "--max-redirects", "0"]);
    // A schema cannot say which texts are compose files, or which names exist.
    run.args(["--checks", "all", "--exclude-checks", "positive_data_acceptance"]);
    // The responses of these routes are endless streams.
    run.args(["--exclude-path", "/v1/stream"]);
    for operation in ["subscribe", "queue_receive", "lead"] {
        run.args(["--exclude-operation-id", operation]);
    }
    let outcome = finish_within(run, "", RUN_TIMEOUT);
    assert_eq!(outcome.code, Some(0), "{}\n{}", outcome.out, outcome.err);
    println!("{}", outcome.out);

    let instances = fixture.board.ps();
    let names: Vec<&Value> =
        instances.as_array().unwrap().iter().map(|it| &it["instance"]).collect();
    assert_eq!(
        names,
        ["hedgerow-maps", "idle"],
        "no generated order has made or removed a service"
    );
}

#[test]
fn prometheus_scrapes_the_metrics_with_a_token_and_not_without() {
    if !has_programs(&["prometheus", "curl"]) {
        return;
    }
    let Some(fixture) = Fixture::new() else { return };
    let token = token(&fixture.board, &["--role", "read"]);
    let target = format!("static_configs: [{{targets: ['{API}']}}]");
    let settings = format!(
        "global: {{scrape_interval: 2s}}
scrape_configs:
  - {{job_name: mesh, authorization: {{credentials: '{token}'}}, {target}}}
  - {{job_name: stranger, {target}}}
"
    );
    let file = fixture.dir.path().join("prometheus.yml");
    fs::write(&file, settings).unwrap();
    let args = [
        "prometheus",
        &format!("--config.file={}", file.display()),
        &format!("--storage.tsdb.path={}", fixture.dir.path().join("samples").display()),
        &format!("--web.listen-address={PROMETHEUS}"),
    ];
    let _prometheus = Running(fixture.lan.spawn(0, &args));

    for query in [
        r#"up{job="mesh"} == 1"#,
        r#"up{job="stranger"} == 0"#,
        r#"hedgerow_board_up{board="pi-0"} == 1"#,
        r#"hedgerow_instance_up{service="idle"} == 1"#,
        r#"hedgerow_board_memory_used_bytes{board="pi-0"} > 0"#,
        r#"hedgerow_instance_memory_bytes{service="idle"} > 0"#,
    ] {
        until(&format!("Prometheus has {query}"), || fixture.samples(query).len() == 1);
    }
    assert_eq!(fixture.samples(r#"{job="stranger", __name__=~"hedgerow.*"}"#), [Value::Null; 0]);
}
