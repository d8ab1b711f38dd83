//! Watches the mesh during an experiment: its telemetry, and its events.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::time::Duration;

use hedgerow::control::schema::{
    BoardState, BoardTelemetry, EventLine, PortTraffic, ServiceState, Status, Telemetry,
};
use hedgerow_core::base::id::NodeId;
use tokio::time::{Instant, MissedTickBehavior, interval_at, sleep};

use super::record::{BalancerStats, BoardSample, Kind, Recorder, Sample, ServiceSample};
use crate::base::client::Client;
use crate::base::exit::Outcome;
use crate::operations::events::is_routine;

/// Boards do not update their metrics more often than this.
pub(super) const SAMPLE_INTERVAL: Duration = Duration::from_secs(2);

pub(super) struct Sampler {
    client: Client,
    record: Recorder,
    /// The last counters of each board.
    traffic: BTreeMap<NodeId, Vec<PortTraffic>>,
}

impl Sampler {
    pub(super) fn new(client: Client, record: Recorder) -> Self {
        Self { client, record, traffic: BTreeMap::new() }
    }

    pub(super) async fn run(&mut self) -> Infallible {
        let mut ticks = interval_at(Instant::now() + SAMPLE_INTERVAL, SAMPLE_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut is_failing = false;
        loop {
            ticks.tick().await;
            let failure = self.sample().await.err();
            if let Some(failure) = failure.as_ref().filter(|_| !is_failing) {
                let text = format!("the mesh gives no figures: {}", failure.message);
                self.record.note(Kind::Warning, &text);
            }
            is_failing = failure.is_some();
        }
    }

    pub(super) async fn sample(&mut self) -> Outcome {
        let all: Telemetry = self.client.get("/v1/telemetry").await?;
        let status: Status = self.client.get("/v1/status").await?;
        let fresh = || all.boards.iter().filter(|it| it.stale.is_none());
        let mut balanced = BTreeMap::new();
        fresh().for_each(|board| self.count_traffic(board, &mut balanced));
        let members = || status.nodes.iter().filter(|it| it.board_state() != BoardState::Left);
        let boards = members().map(|it| {
            let values = fresh().find(|board| board.node == it.node).map(|it| &it.readings.values);
            let value = |metric: &str| values?.get(metric).copied();
            BoardSample {
                node: it.node,
                state: it.board_state(),
                cpu: value("cpu"),
                watts: value("power"),
            }
        });
        let mut record = self.record.lock();
        record.boards.extend(members().map(|it| (it.node, it.name.clone())));
        let services = record.services.iter().map(|name| {
            let own = status.workloads.iter().filter(|it| it.service() == name);
            ServiceSample {
                name: name.clone(),
                instances: own.filter(|it| it.service_state() == ServiceState::Running).count(),
                cpu: all.services.get(name).and_then(|it| it.values.get("cpu").copied()),
                balanced: balanced.get(name).copied().unwrap_or_default(),
            }
        });
        let second = self.record.now().as_secs_f64();
        let sample = Sample { second, boards: boards.collect(), services: services.collect() };
        drop(record);
        self.record.sample(sample);
        Ok(())
    }

    /// Adds what the board has counted since its last answer. Its first answer has the requests before the experiment.
    fn count_traffic(
        &mut self,
        board: &BoardTelemetry,
        sums: &mut BTreeMap<String, BalancerStats>,
    ) {
        let Some(before) = self.traffic.insert(board.node, board.traffic.clone()) else { return };
        let before = BTreeMap::from_iter(before.iter().map(|it| (key(it), it)));
        for now in &board.traffic {
            let previous = before.get(&key(now)).copied();
            sums.entry(now.service.clone()).or_default().add(since(previous, now));
        }
    }
}

fn key(port: &PortTraffic) -> [&str; 3] {
    [&port.service, &port.instance, &port.port]
}

fn since(previous: Option<&PortTraffic>, now: &PortTraffic) -> BalancerStats {
    let sums = |it: &PortTraffic| BalancerStats {
        requests: it.requests.iter().map(|count| *count as f64).sum(),
        latency_ms: it.latency_sum_us as f64 / 1e3,
        queue_ms: it.queue_sum_us as f64 / 1e3,
    };
    let now = sums(now);
    // A counter that has become smaller was reset.
    let is_earlier = |previous: &BalancerStats| {
        previous.requests <= now.requests && previous.queue_ms <= now.queue_ms
    };
    let previous = previous.map(sums).filter(is_earlier).unwrap_or_default();
    BalancerStats {
        requests: now.requests - previous.requests,
        latency_ms: now.latency_ms - previous.latency_ms,
        queue_ms: now.queue_ms - previous.queue_ms,
    }
}

/// The time of the newest event, by the clock of the board.
pub(super) async fn newest_event_ms(client: &Client) -> Outcome<u64> {
    let (mut past, mut newest) = (client.stream("/v1/events?topics=false").await?, 0);
    while let Some(line) = past.next().await? {
        newest = serde_json::from_str(&line).map_or(newest, |it: EventLine| it.at_ms.max(newest));
    }
    Ok(newest)
}

/// Records each event after `seen_ms` when it arrives.
pub(super) async fn follow_events(
    client: &Client,
    record: &Recorder,
    mut seen_ms: u64,
) -> Infallible {
    loop {
        // Each stream first replays past events. The sampler reports a board that does not answer.
        let past_ms = seen_ms;
        if let Ok(mut lines) = client.stream("/v1/events?follow=true&topics=false").await {
            while let Ok(Some(line)) = lines.next().await {
                let event = serde_json::from_str::<EventLine>(&line).ok();
                if let Some(event) = event.filter(|it| it.at_ms > past_ms && !is_routine(it)) {
                    seen_ms = seen_ms.max(event.at_ms);
                    record.note(Kind::Mesh, &event.text);
                }
            }
        }
        sleep(SAMPLE_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_new_requests_count_also_if_a_counter_begins_again() {
        let counted = |requests, queue_ms: u64| {
            let mut it = PortTraffic::default();
            (it.requests[1], it.queue_sum_us) = (requests, queue_ms * 1000);
            it.latency_sum_us = 3 * it.queue_sum_us;
            it
        };
        let means = |it: BalancerStats| (it.mean_queue_ms(), it.mean_processing_ms());
        let previous = counted(100, 100);
        assert_eq!(means(since(Some(&previous), &counted(110, 150))), (Some(5.0), Some(10.0)));
        assert_eq!(means(since(Some(&previous), &counted(2, 8))), (Some(4.0), Some(8.0)));
        assert_eq!(means(since(Some(&previous), &previous)), (None, None));
    }
}
