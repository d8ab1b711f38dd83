//! Rates and percentiles from the counters of published ports.
//!
//! Percentiles of two boards or two minutes cannot be added, but histograms can. So each bucket is a metric of its own until the
//! last step.

use std::collections::BTreeMap;

use hedgerow_network::publish::{LATENCY_BOUNDS_US, PortTraffic};

use super::Readings;

/// The metrics of latency, each with its share of the requests.
pub(super) const PERCENTILES: [(&str, f64); 3] =
    [("latency_p50", 0.5), ("latency_p95", 0.95), ("latency_p99", 0.99)];
/// The last bucket has no upper bound.
pub(super) const BUCKETS: usize = LATENCY_BOUNDS_US.len() + 1;
/// The prefix of the metric of a bucket. The number of the bucket follows.
const BUCKET: &str = "bucket_";

/// Requests in each bucket.
pub(super) type Histogram = [f64; BUCKETS];

/// The rates of each service between two readings of the counters. Empty buckets are left out.
pub(crate) fn rates(
    before: &[PortTraffic],
    now: &[PortTraffic],
    seconds: f64,
) -> BTreeMap<String, Readings> {
    let before: BTreeMap<_, _> =
        before.iter().map(|it| ((&it.service, &it.instance, &it.port), it)).collect();
    let (mut all, none) = (BTreeMap::<String, Readings>::new(), PortTraffic::default());
    for now in now {
        let was = before.get(&(&now.service, &now.instance, &now.port)).copied().unwrap_or(&none);
        let values = &mut all.entry(now.service.clone()).or_default().values;
        let mut add = |metric: String, now: u64, was: u64| {
            // A counter that has become smaller was reset.
            *values.entry(metric).or_default() +=
                now.checked_sub(was).unwrap_or(now) as f64 / seconds;
        };
        add("connections".into(), now.connections, was.connections);
        if !now.is_http {
            continue;
        }
        add("requests".into(), now.requests.iter().sum(), was.requests.iter().sum());
        add("errors".into(), now.requests[4], was.requests[4]);
        for (bucket, count) in now.latency.iter().enumerate() {
            let was = was.latency.get(bucket).copied().unwrap_or_default();
            if *count != was {
                add(format!("{BUCKET}{bucket}"), *count, was);
            }
        }
    }
    all
}

/// The number of the bucket that this metric counts.
pub(crate) fn bucket_of(metric: &str) -> Option<usize> {
    metric.strip_prefix(BUCKET)?.parse().ok().filter(|bucket| *bucket < BUCKETS)
}

/// Replaces the buckets of a service by percentiles.
pub(super) fn finish(service: &mut Readings) {
    let mut histogram = [0.0; BUCKETS];
    service
        .values
        .retain(|metric, count| bucket_of(metric).map(|it| histogram[it] = *count).is_none());
    if service.values.contains_key("requests") {
        for (metric, share) in PERCENTILES {
            service
                .put(metric, percentile(&histogram, share).ok_or("no request in the last minute"));
        }
    }
}

/// The seconds within which this share of the requests was answered. As in Prometheus, requests count as evenly spread within their
/// bucket, and those of the last bucket count as its lower bound.
pub(super) fn percentile(histogram: &Histogram, share: f64) -> Option<f64> {
    let mut rest = histogram.iter().sum::<f64>() * share;
    let bound = |bucket: usize| LATENCY_BOUNDS_US[bucket.min(BUCKETS - 2)] as f64 / 1e6;
    for (bucket, count) in histogram.iter().enumerate().filter(|(_, count)| **count > 0.0) {
        if rest <= *count {
            let lower = bucket.checked_sub(1).map_or(0.0, bound);
            return Some(lower + (bound(bucket) - lower) * rest / count);
        }
        rest -= count;
    }
    None
}
