//! Telemetry as Prometheus metrics and as stream topics. A mock of the control socket supplies the sensors that this
//! computer lacks.

use std::io::{BufRead as _, BufReader, Write as _};
use std::os::unix::net::UnixListener;
use std::process::Command;

use hedgerow_testkit::{Board, finish, get, has_programs};
use serde_json::{Map, Value, json};

use super::Dashboard;
use crate::harness::program::HEDGEROW;

const BOARD_METRICS: &str = "cpu cores frequency memory memory_total disk disk_total network_in \
                         network_out temperature throttled disk_write disk_written";

/// A data folder whose socket returns this telemetry, and forwards all other requests to `real`.
fn with_telemetry(real: &Board, telemetry: Value) -> Board {
    let (folder, home) = (Board::new(HEDGEROW), real.home.clone());
    std::fs::create_dir(&folder.home).unwrap();
    let socket = UnixListener::bind(folder.home.join("api.sock")).unwrap();
    std::thread::spawn(move || {
        for mut stream in socket.incoming().flatten() {
            let lines = BufReader::new(&stream).lines().map_while(Result::ok);
            let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
            let body = match head.first().and_then(|line| line.split(' ').nth(1)) {
                Some("/v1/telemetry") => telemetry.to_string(),
                path => path.and_then(|path| get(&home, path)).unwrap_or_default(),
            };
            let _ =
                write!(stream, "HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n{body}", body.len());
        }
    });
    folder
}

fn telemetry(node: &Value) -> Value {
    let values: Map<_, _> =
        BOARD_METRICS.split_whitespace().map(|it| (it.to_owned(), json!(0.5))).collect();
    let program = json!({"cpu": 0.25, "memory": 4096, "restarts": 2, "copy_age": 1});
    let container = json!({"a\"b\\c\nd": {"values": program}});
    json!({"services": {"web": {"values": program}}, "boards": [
        {
            "node": node, "name": "pi-1", "values": values, "missing": {"power": "no sensor"},
            "instances": {"web.1": {"service": "web", "values": program, "containers": container}},
            "traffic": [{
                "service": "web", "instance": "web.1", "port": "http", "is_http": true,
                "requests": [0, 6, 0, 0, 1], "latency": [3, 4], "latency_sum_us": 2000,
            }],
        },
        {"node": node, "name": "pi-2", "stale": "it is down", "values": values, "instances": {}, "traffic": []},
    ]})
}

#[test]
fn samples_become_metrics_and_topics_and_a_missing_one_is_never_zero() {
    let real = Board::founder(HEDGEROW);
    let folder = with_telemetry(&real, telemetry(&real.id()));
    let mut dashboard = Dashboard::start(&folder, &[]);
    let api = dashboard.log_in().0;

    let topics = "telemetry:*:temperature,telemetry:pi-1:power,telemetry:*:web.1/cpu,\
                  telemetry:@mesh:web/restarts";
    let mut stream = api.get(&format!("/v1/stream?topics={topics}"));
    for (name, data) in [
        ("telemetry:pi-1:power", json!({"missing": "no sensor"})),
        ("telemetry:pi-1:temperature", json!({"value": 0.5})),
        ("telemetry:pi-1:web.1/cpu", json!({"value": 0.25})),
        ("telemetry:pi-2:temperature", json!({"missing": "it is down"})),
        ("telemetry:@mesh:web/restarts", json!({"value": 2.0})),
    ] {
        assert_eq!(stream.event(), Some((name.to_owned(), data)));
    }
    let all = api.get("/v1/stream?topics=telemetry").until("telemetry", |_| true);
    assert_eq!(all, api.get("/v1/telemetry").json());

    let metrics = api.get("/metrics").text();
    for (name, label, value) in [
        ("board_temperature_celsius", "board=\"pi-1\"", Some(0.5)),
        ("board_temperature_celsius", "board=\"pi-2\"", None),
        ("board_power_watts", "", None),
        ("instance_memory_bytes", "service_instance=\"web.1\"", Some(4096.0)),
        ("container_restarts_total", r#"container="a\"b\\c\nd""#, Some(2.0)),
        ("http_requests_total", "code=\"5xx\"", Some(1.0)),
        ("http_request_duration_seconds_bucket", "le=\"0.00025\"", Some(3.0)),
        ("http_request_duration_seconds_bucket", "le=\"+Inf\"", Some(7.0)),
        ("http_request_duration_seconds_sum", "", Some(0.002)),
    ] {
        assert_eq!(sample(&metrics, name, label), value, "{name} {label}\n{metrics}");
    }
    if has_programs(&["promtool"]) {
        let mut command = Command::new("promtool");
        command.args(["check", "metrics"]);
        finish(command, &metrics).success();
    }
}

/// The first value of a metric whose line has this label.
pub(super) fn sample(metrics: &str, name: &str, label: &str) -> Option<f64> {
    let name = format!("hedgerow_{name}");
    let is_match =
        |line: &&str| line.split(['{', ' ']).next() == Some(&name) && line.contains(label);
    metrics.lines().find(is_match)?.rsplit(' ').next()?.parse().ok()
}
