//! `/metrics`: the whole mesh for Prometheus. docs/reference/api.md lists the metrics.
//!
//! A value that is unknown or stale has no sample, so it is never taken for 0.

mod families;

use aide::axum::ApiRouter;
use aide::axum::routing::get_with;
use axum::extract::State;
use axum::http::header;
use axum::response::{IntoResponse as _, Response};
use hedgerow::control::schema::{
    BoardState, BoardTelemetry, InstanceView, LATENCY_BOUNDS_US, PortTraffic, Readings, Status,
    Telemetry,
};
use hedgerow_core::base::id::NodeId;

use self::families::{Families, Labels};
use super::openapi::answers_with;
use super::problem::Problem;
use crate::base::context::Context;

const MEDIA: &str = "text/plain; version=0.0.4; charset=utf-8";

/// The metric of the telemetry, the end of its name here, and its help.
type Row = (&'static str, &'static str, &'static str);

const OF_BOARDS: [Row; 16] = [
    ("cpu", "cpu_ratio", "The busy share of all cores."),
    ("cores", "cores", "The number of cores."),
    ("frequency", "frequency_hertz", "The clock frequency of the processor."),
    ("memory", "memory_used_bytes", "The memory in use."),
    ("memory_total", "memory_size_bytes", "The size of the memory."),
    ("disk", "disk_used_bytes", "The space in use on the disk of the data folder."),
    ("disk_total", "disk_size_bytes", "The size of that disk."),
    ("network_in", "network_receive_bytes_per_second", "What the board receives."),
    ("network_out", "network_transmit_bytes_per_second", "What the board sends."),
    ("temperature", "temperature_celsius", "The temperature of the processor."),
    ("throttled", "throttled", "Whether the processor is throttled."),
    ("power", "power_watts", "The power that the board draws."),
    ("disk_write", "disk_write_bytes_per_second", "What is written to the card."),
    ("disk_written", "disk_written_bytes_total", "What was written to the card since the boot."),
    ("disk_latency", "disk_latency_seconds", "The time that the slowest disk needs for a request."),
    ("disk_errors", "disk_errors_total", "The I/O errors since the agent started."),
];
const OF_PROGRAMS: [Row; 6] = [
    ("cpu", "cpu_cores", "The cores in use."),
    ("memory", "memory_bytes", "The memory in use."),
    ("restarts", "restarts_total", "How often it was started again."),
    ("pauses", "pauses_total", "How often it was paused for lack of a lease."),
    ("copy_age", "copy_age_seconds", "The age of the newest copy on another board."),
    ("follower_lag", "follower_lag_seconds", "How far the third copy is behind."),
];

pub(super) fn routes() -> ApiRouter<Context> {
    let described = get_with(metrics, |it| {
        let about = "The text format of Prometheus.";
        answers_with(it.summary("The figures of the whole mesh"), "text/plain", about)
    });
    ApiRouter::new().api_route("/metrics", described)
}

async fn metrics(State(context): State<Context>) -> Result<Response, Problem> {
    let client = context.client();
    let (status, telemetry) =
        tokio::join!(client.get::<Status>("/v1/status"), client.get::<Telemetry>("/v1/telemetry"));
    let (status, mut all) = (status?, Families::default());
    of_mesh(&mut all, &status);
    status.workloads.iter().for_each(|it| of_instance(&mut all, it));
    all.flag(
        "telemetry_up",
        "Whether the asked board gives telemetry.",
        &Vec::new(),
        telemetry.is_ok(),
    );
    telemetry.iter().flat_map(|it| &it.boards).for_each(|it| of_board(&mut all, it));
    Ok(([(header::CONTENT_TYPE, MEDIA)], all.text()).into_response())
}

fn of_mesh(all: &mut Families, status: &Status) {
    let none = Vec::new();
    let names = vec![("mesh", status.mesh_name.clone()), ("board", status.name.clone())];
    all.flag("mesh_info", "The mesh, and the board whose view this is.", &names, true);
    if let Some(survives) = status.survives {
        all.flag("mesh_survives", "Whether all services survive the next death.", &none, survives);
    }
    for node in status.nodes.iter().filter(|it| it.board_state() != BoardState::Left) {
        let board = board(&node.name, node.node);
        let is_master = status.master.as_ref().is_some_and(|it| it.node == node.node);
        all.flag(
            "board_up",
            "Whether the board is up.",
            &board,
            node.board_state() == BoardState::Up,
        );
        all.flag(
            "board_asleep",
            "Whether the mesh lets it sleep.",
            &board,
            node.board_state() == BoardState::Asleep,
        );
        all.flag("board_master", "Whether the board is the master.", &board, is_master);
        all.flag("board_info", "Its version.", &with(&board, "version", &node.version), true);
    }
    let Some(problems) = &status.problems else { return };
    all.value("problems", "The number of things that are wrong.", &none, problems.len() as f64);
    for it in problems {
        let labels = vec![("code", it.code.clone()), ("subject", it.subject.clone())];
        all.flag("problem", "One thing that is wrong.", &labels, true);
    }
}

fn of_instance(all: &mut Families, view: &InstanceView) {
    let labels = instance(view.service(), &view.instance);
    all.flag(
        "instance_up",
        "Whether it runs, or is a job between two runs.",
        &labels,
        view.is_up(),
    );
    all.flag("instance_failing", "Whether it keeps failing.", &labels, view.failing);
    all.flag("instance_standby_ready", "Whether a standby could take over.", &labels, view.ready);
    all.value(
        "instance_epoch",
        "It rises with each move and failover.",
        &labels,
        view.epoch as f64,
    );
    let mut place = with(&with(&labels, "state", view.state), "board", &view.active);
    place.push(("standby", view.standby.clone().unwrap_or_default()));
    all.flag("instance_info", "Its state, its board and its standby.", &place, true);
}

fn of_board(all: &mut Families, it: &BoardTelemetry) {
    let board = board(&it.name, it.node);
    all.flag(
        "board_stale",
        "Whether the figures of the board are missing.",
        &board,
        it.stale.is_some(),
    );
    if it.stale.is_some() {
        return;
    }
    readings(all, "board", &OF_BOARDS, &board, &it.readings);
    for (name, running) in &it.instances {
        let labels = [instance(&running.service, name), board.clone()].concat();
        readings(all, "instance", &OF_PROGRAMS, &labels, &running.readings);
        for (name, container) in &running.containers {
            readings(all, "container", &OF_PROGRAMS, &with(&labels, "container", name), container);
        }
    }
    for port in &it.traffic {
        let labels = [instance(&port.service, &port.instance), board.clone()].concat();
        of_port(all, &with(&labels, "port", &port.port), port);
    }
}

fn of_port(all: &mut Families, labels: &Labels, it: &PortTraffic) {
    let mut count = |name, help, value: u64| all.value(name, help, labels, value as f64);
    count("port_connections_total", "TCP connections and UDP sessions.", it.connections);
    count("port_failures_total", "Connections that did not reach the instance.", it.failures);
    count("port_receive_bytes_total", "Bytes from clients.", it.bytes_in);
    count("port_transmit_bytes_total", "Bytes to clients.", it.bytes_out);
    if !it.is_http {
        return;
    }
    count("http_rejected_total", "Requests that got 503 because of overload.", it.rejected);
    let seconds = |us: u64| us as f64 / 1e6;
    all.value(
        "http_queue_seconds_total",
        "The time in the queue.",
        labels,
        seconds(it.queue_sum_us),
    );
    for (class, count) in (1..).zip(it.requests) {
        let labels = with(labels, "code", &format!("{class}xx"));
        all.value("http_requests_total", "Requests by their status.", &labels, count as f64);
    }
    let bounds = LATENCY_BOUNDS_US.into_iter().map(seconds).chain([f64::INFINITY]);
    let buckets = bounds.zip(it.latency.iter().copied().chain(std::iter::repeat(0))).collect();
    let (name, help) = ("http_request_duration_seconds", "The time to the head of the answer.");
    all.histogram(name, help, labels, seconds(it.latency_sum_us), buckets);
}

fn readings(all: &mut Families, of: &str, rows: &[Row], labels: &Labels, readings: &Readings) {
    for (metric, name, help) in rows {
        if let Some(value) = readings.values.get(*metric) {
            all.value(&format!("{of}_{name}"), help, labels, *value);
        }
    }
}

/// Boards may have the same name.
fn board(name: &str, node: NodeId) -> Labels {
    vec![("board", name.to_owned()), ("node", node.short().to_string())]
}

/// The label `instance` belongs to Prometheus.
fn instance(service: &str, name: &str) -> Labels {
    vec![("service", service.to_owned()), ("service_instance", name.to_owned())]
}

fn with(labels: &Labels, key: &'static str, value: &str) -> Labels {
    labels.iter().cloned().chain([(key, value.to_owned())]).collect()
}
