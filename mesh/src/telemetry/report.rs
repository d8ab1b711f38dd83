//! The current metrics that one board sends to another, and the sum of several such reports.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use hedgerow_core::base::id::NodeId;
use hedgerow_core::service::containers::CONTAINERS_MAX;
use hedgerow_core::service::spec::is_service_name;
use hedgerow_core::state::table::Row;
use hedgerow_core::words::plain::clean;
use hedgerow_network::publish::PortTraffic;
use serde::{Deserialize, Serialize};

use super::traffic::{self, BUCKETS};
use super::{InstanceTelemetry, METRICS_MAX, Readings, VALUE_MAX, is_metric};

/// The maximum number of instances, and of services with clients, in one report.
const INSTANCES_MAX: usize = 512;
/// The maximum number of counters of ports in one report.
const PORTS_MAX: usize = 2048;
/// The longest name or reason, bytes.
const TEXT_BYTES_MAX: usize = 200;
/// No counter is larger, so that those of all ports and boards can be added.
const COUNT_MAX: u64 = 1 << 50;

/// One sample of a board. It names no board: it is about the one that sends it.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Report {
    /// The age of the sample when it was sent.
    pub(crate) age_ms: u32,
    pub(crate) board: Readings,
    pub(crate) instances: BTreeMap<String, InstanceTelemetry>,
    pub(crate) traffic: Vec<PortTraffic>,
    /// For each service, the rates of the clients that arrive here, and the buckets of their latency in the last minute.
    pub(crate) clients: BTreeMap<String, Readings>,
}

impl Report {
    /// Keeps the instances that the rows of the placement table give to `board`, and those without a row, which run
    /// everywhere. So a board reports only its own instances.
    pub(crate) fn check_instances(&mut self, board: NodeId, rows: &[Row]) {
        self.instances.retain(|name, it| {
            let mut rows = rows.iter().filter(|row| *row.service == *it.service).peekable();
            match rows.peek() {
                Some(_) => {
                    rows.any(|row| row.active == board && row.instance().to_string() == *name)
                }
                None => *name == it.service,
            }
        });
    }

    /// Removes invalid and excess entries.
    pub(crate) fn bound(&mut self) {
        bound(&mut self.board);
        keep(&mut self.instances, INSTANCES_MAX, |name, it| {
            bound(&mut it.readings);
            keep(&mut it.containers, CONTAINERS_MAX, |name, _| is_text(name));
            it.containers.values_mut().for_each(bound);
            is_text(name) && is_service_name(&it.service)
        });
        keep(&mut self.clients, INSTANCES_MAX, |service, it| {
            // What a service uses is reported only with an instance, which the table must confirm.
            let is_rate = |metric: &str| matches!(metric, "requests" | "errors" | "connections");
            it.values.retain(|metric, value| {
                *value >= 0.0 && (is_rate(metric) || traffic::bucket_of(metric).is_some())
            });
            it.missing.clear();
            bound(it);
            is_service_name(service)
        });
        self.traffic.truncate(PORTS_MAX);
        self.traffic.retain(|it| {
            let counts = [it.connections, it.failures, it.rejected, it.bytes_in, it.bytes_out];
            let sums = [it.latency_sum_us, it.queue_sum_us];
            let mut counts = counts.iter().chain(&sums).chain(&it.requests).chain(&it.latency);
            it.latency.len() <= BUCKETS
                && counts.all(|count| *count <= COUNT_MAX)
                && is_service_name(&it.service)
                && is_text(&it.instance)
                && is_text(&it.port)
        });
    }
}

/// Each service: the sum of its instances, and of its clients at all these boards.
pub(crate) fn services<'a>(
    reports: impl Iterator<Item = &'a Report>,
) -> BTreeMap<String, Readings> {
    let mut all = BTreeMap::<String, Readings>::new();
    for report in reports {
        let instances = report.instances.values().map(|it| (&it.service, &it.readings));
        for (service, part) in instances.chain(&report.clients) {
            all.entry(service.clone()).or_default().add(part);
        }
    }
    all.values_mut().for_each(traffic::finish);
    all
}

fn bound(readings: &mut Readings) {
    keep(&mut readings.values, METRICS_MAX, |name, it| is_metric(name) && it.abs() <= VALUE_MAX);
    keep(&mut readings.missing, METRICS_MAX, |name, why| is_metric(name) && is_text(why));
}

/// Keeps the first entries that are valid.
pub(super) fn keep<T>(
    all: &mut BTreeMap<String, T>,
    max: usize,
    mut is_valid: impl FnMut(&str, &mut T) -> bool,
) {
    let mut kept = 0;
    all.retain(|name, it| {
        let stays = kept < max && is_valid(name, it);
        kept += usize::from(stays);
        stays
    });
}

fn is_text(text: &str) -> bool {
    text.len() <= TEXT_BYTES_MAX && clean(text) == text
}
