//! Puts telemetry and the past demand into the views of policies.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use hedgerow_core::policy::scaling::{BoardLoad, Fill, History, ServiceLoad, View};
use hedgerow_sys::tasks::spawn;
use tokio::sync::watch;

use crate::agent::Client;
use crate::telemetry::{BoardTelemetry, Readings, Telemetry};

/// Older values of a board count as missing.
const AGE_MS_MAX: u64 = 6000;
/// How long a history is cached. To build one, the boards read a week of files.
const HISTORY_KEPT: Duration = Duration::from_secs(3600);

/// The past demand of each service whose policy wants it, and when the boards were asked.
#[derive(Default)]
pub(super) struct Histories(BTreeMap<String, (Instant, watch::Sender<History>)>);

impl Histories {
    /// Gives each service its cached history, and refreshes old entries in the background.
    pub(super) fn fill<'a>(
        &mut self,
        client: &Client,
        services: impl Iterator<Item = &'a mut ServiceLoad>,
    ) {
        let mut before = std::mem::take(&mut self.0);
        for service in services {
            let (asked_at, cached) = before.remove(&service.name).unzip();
            let cached = cached.unwrap_or_default();
            let asked_at = asked_at.filter(|at| at.elapsed() < HISTORY_KEPT).unwrap_or_else(|| {
                let (client, name, cached) = (client.clone(), service.name.clone(), cached.clone());
                spawn(async move {
                    client.past_demand(&name).await.map(|history| cached.send_replace(history))
                });
                Instant::now()
            });
            service.history = cached.borrow().clone();
            self.0.insert(service.name.clone(), (asked_at, cached));
        }
    }
}

pub(super) fn measure(view: &mut View, telemetry: &Telemetry) {
    let fresh = |board: &BoardLoad| {
        let known = telemetry.boards.iter().find(|it| Some(it.node) == board.node);
        known.filter(|it| it.stale.is_none() && it.age_ms.is_some_and(|age| age <= AGE_MS_MAX))
    };
    for board in &mut view.boards {
        let Some(reported) = fresh(board) else { continue };
        measure_board(board, &reported.readings);
        view.services.iter_mut().for_each(|service| measure_instances(service, board, reported));
    }
    for service in &mut view.services {
        let Some(all) = telemetry.services.get(&service.name) else { continue };
        let value = |metric, factor| scaled(all, metric, factor)?.try_into().ok();
        service.requests = value("requests", 1.0);
        service.latency_p95_us = value("latency_p95", 1e6);
    }
}

fn measure_board(board: &mut BoardLoad, readings: &Readings) {
    let usage = |used, total| {
        Some(Fill { used: scaled(readings, used, 1.0)?, total: scaled(readings, total, 1.0)? })
    };
    (board.memory, board.disk) = (usage("memory", "memory_total"), usage("disk", "disk_total"));
    board.cpu = scaled(readings, "cores", 1e3)
        .and_then(|total| Some(Fill { used: scaled(readings, "cpu", total as f64)?, total }));
}

fn measure_instances(service: &mut ServiceLoad, board: &BoardLoad, reported: &BoardTelemetry) {
    for ordinal in 0..service.instances.len() {
        if service.instances[ordinal].board != board.node {
            continue;
        }
        let name = match ordinal {
            0 => service.name.clone(),
            _ => format!("{}.{ordinal}", service.name),
        };
        let value =
            |metric, factor| scaled(&reported.instances.get(&name)?.readings, metric, factor);
        service.measure(ordinal, board, (value("cpu", 1e3), value("memory", 1.0)));
    }
}

/// A negative value becomes 0.
fn scaled(readings: &Readings, metric: &str, factor: f64) -> Option<u64> {
    readings.values.get(metric).map(|value| (value * factor).round() as u64)
}
