use hedgerow_core::base::id::Keypair;
use serde_json::{Value, json};

use super::*;

fn report(json: Value) -> Report {
    serde_json::from_value(json).unwrap()
}

/// A board at which this many requests have arrived within two seconds, all in one bucket.
fn with_requests(count: u64, bucket: usize) -> Report {
    let mut port = PortTraffic::default();
    (port.service, port.is_http, port.latency) = ("web".into(), true, vec![7; BUCKETS]);
    let before = [port.clone()];
    (port.requests[1], port.requests[4]) = (count - 2, 2);
    port.latency[bucket] += count;
    Report { clients: traffic::rates(&before, &[port], 2.0), ..Report::default() }
}

#[test]
fn percentiles_come_from_the_requests_of_all_boards() {
    let (fast, slow) = (with_requests(900, 2), with_requests(100, 12));
    let web = &services([&fast, &slow].into_iter())["web"].values;
    assert_eq!((web["requests"], web["errors"]), (500.0, 2.0));
    assert!((0.0005..0.001).contains(&web["latency_p50"]), "{web:?}");
    assert!((web["latency_p95"] - 0.055).abs() < 1e-9, "{web:?}");
    assert_eq!(web.len(), 6, "{web:?}");

    let idle = report(json!({"clients": {"web": {"values": {"requests": 0}}}}));
    assert!(services([&idle].into_iter())["web"].missing.contains_key("latency_p95"));
}

#[test]
fn a_service_has_the_sum_of_its_instances_and_their_oldest_copy() {
    let both = report(json!({"instances": {
        "web": {"service": "web", "values": {"memory": 5, "copy_age": 3}, "missing": {"cpu": "no"}},
        "web.1": {"service": "web", "values": {"memory": 7, "copy_age": 2, "cpu": 1}},
    }}));
    let expected = json!({"values": {"memory": 12.0, "copy_age": 3.0, "cpu": 1.0}, "missing": {}});
    assert_eq!(json!(services([&both].into_iter())["web"]), expected);
}

#[test]
fn the_report_of_a_broken_board_is_cut_down() {
    let mut received = report(json!({
        "board": {"values": {"cpu": 0.5, "memory": 1e308, "\u{1b}[2J": 1}, "missing": {"power": "x".repeat(999)}},
        "instances": {"a\nb": {"service": "web"}, "web": {"service": "<b>"}},
        "clients": {"web": {"values": {"memory": 5, "requests": 1, "errors": -1, "bucket_99": 1}}},
        "traffic": [{"service": "web", "connections": u64::MAX}, {"service": "web", "latency": vec![0; 99]}],
    }));
    received.bound();
    let valid =
        json!({"board": {"values": {"cpu": 0.5}}, "clients": {"web": {"values": {"requests": 1}}}});
    assert_eq!(received, report(valid));

    received.board.values.extend((0..999).map(|it| (format!("m{it}"), 1.0)));
    received.bound();
    assert_eq!(received.board.values.len(), METRICS_MAX);
}

#[test]
fn a_board_reports_only_its_own_instances() {
    let [own, other] = [1, 2].map(|seed| Keypair::from_seed(&[seed; 32]).public());
    let row = |ordinal, active| Row {
        generation: Default::default(),
        service: "web".try_into().unwrap(),
        ordinal,
        epoch: Default::default(),
        previous: Default::default(),
        revision: 0,
        active,
        standby: None,
        ready: false,
        able: None,
        fill: None,
        released: false,
        lost: false,
        retiring: false,
        removing: false,
        base: Default::default(),
        spec: [0; 32],
    };
    let (web, dns) = (json!({"service": "web"}), json!({"service": "dns"}));
    let mut received =
        report(json!({"instances": {"web": web, "web.1": web, "web.2": dns, "dns": dns}}));
    received.check_instances(own, &[row(0, other), row(1, own)]);
    assert_eq!(Vec::from_iter(received.instances.keys()), ["dns", "web.1"]);
}
