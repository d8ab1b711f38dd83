//! What a board measures about itself and its services, and how the metrics of several boards add up.
//!
//! Nothing here knows the node or the network: `agent::telemetry` takes the samples, and asks the other boards.
//! docs/reference/telemetry.md lists the metrics.

#![cfg_attr(
    not(feature = "control"),
    allow(dead_code, reason = "only the API asks for most of it")
)]

pub(crate) mod history;
pub(crate) mod report;
pub(crate) mod sensors;
pub(crate) mod traffic;
mod views;

pub use self::views::{BoardTelemetry, InstanceTelemetry, Readings, Telemetry, TelemetryHistory};

pub(crate) const COPY_AGE: &str = "copy_age";
pub(crate) const FOLLOWER_LAG: &str = "follower_lag";
/// The metrics that are not a sum over the instances of a service.
const AGES: [&str; 2] = [COPY_AGE, FOLLOWER_LAG];
/// The reason for a rate whose counter was read only once.
pub(crate) const TOO_EARLY: &str = "it needs a second measurement";
/// No value is larger. So sums of the values of other boards stay finite.
const VALUE_MAX: f64 = 1e18;
/// The maximum number of metrics of one board, instance or container.
const METRICS_MAX: usize = 64;

/// Whether another board may give a metric this name. Later releases may have more metrics.
fn is_metric(name: &str) -> bool {
    let is_plain = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'_';
    (1..=32).contains(&name.len()) && name.bytes().all(is_plain)
}
