//! What the clients of published ports have asked, counted on the board at which they arrive.

use serde::{Deserialize, Serialize};

/// The upper bounds of the buckets of latency, microseconds. They are the same on all boards, so histograms can be added.
pub const LATENCY_BOUNDS_US: [u64; 24] = [
    250, 500, 1_000, 2_000, 3_500, 5_000, 7_500, 10_000, 15_000, 25_000, 35_000, 50_000, 60_000,
    75_000, 100_000, 150_000, 250_000, 350_000, 500_000, 750_000, 1_000_000, 2_500_000, 5_000_000,
    10_000_000,
];

/// The counters of one port of one instance, since the agent started.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(default)]
#[non_exhaustive]
pub struct PortTraffic {
    /// The service.
    pub service: String,
    /// The instance, such as `web.1`. Empty for clients that got none.
    pub instance: String,
    /// The name of the port.
    pub port: String,
    /// Whether the port has `protocol = "http"`. Only then are requests counted.
    pub is_http: bool,
    /// TCP connections and UDP sessions.
    pub connections: u64,
    /// Connections that did not reach the instance.
    pub failures: u64,
    /// HTTP requests by the class of their status, from 1xx to 5xx.
    pub requests: [u64; 5],
    /// Requests that got 503 because of overload. They also count as 5xx.
    pub rejected: u64,
    /// Bytes from clients.
    pub bytes_in: u64,
    /// Bytes to clients.
    pub bytes_out: u64,
    /// Requests by their time to the head of the answer: a count for each bound, not cumulative, and one for all that took longer.
    pub latency: Vec<u64>,
    /// The sum of those times, microseconds.
    pub latency_sum_us: u64,
    /// The part of that sum in which requests waited in the queue.
    pub queue_sum_us: u64,
}
