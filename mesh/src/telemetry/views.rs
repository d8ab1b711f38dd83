//! Telemetry as the API gives it. docs/reference/telemetry.md lists the metrics and their units.

use std::collections::BTreeMap;

use hedgerow_core::base::id::NodeId;
use hedgerow_network::publish::PortTraffic;
use serde::{Deserialize, Serialize};

/// The current values of one board, service, instance or container.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(default)]
#[non_exhaustive]
pub struct Readings {
    /// The value of each metric that was measured.
    pub values: BTreeMap<String, f64>,
    /// The reason for each metric that cannot be measured.
    pub missing: BTreeMap<String, String>,
}

impl Readings {
    /// Records a value, or why there is none.
    pub(crate) fn put(&mut self, metric: &str, value: Result<f64, &str>) {
        match value {
            Ok(value) => drop(self.values.insert(metric.to_owned(), value)),
            Err(why) => drop(self.missing.insert(metric.to_owned(), why.to_owned())),
        }
    }

    /// Takes the metrics of a part under the names `PREFIX/METRIC`.
    fn nest(&mut self, prefix: &str, part: &Self) {
        self.values.extend(part.values.iter().map(|(name, it)| (format!("{prefix}/{name}"), *it)));
        let missing = part.missing.iter();
        self.missing.extend(missing.map(|(name, why)| (format!("{prefix}/{name}"), why.clone())));
    }

    /// Adds the readings of a part, such as an instance of a service. A metric is missing only if all parts lack it.
    pub(crate) fn add(&mut self, part: &Self) {
        for (metric, value) in &part.values {
            let sum = self.values.entry(metric.clone()).or_default();
            *sum =
                if super::AGES.contains(&metric.as_str()) { sum.max(*value) } else { *sum + value };
        }
        self.missing.extend(part.missing.clone());
        self.missing.retain(|metric, _| !self.values.contains_key(metric));
    }
}

/// `GET /v1/telemetry`: the newest values of the whole mesh.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct Telemetry {
    /// Every member that has not left.
    pub boards: Vec<BoardTelemetry>,
    /// Each service: the sum of its instances, and its requests at all boards.
    pub services: BTreeMap<String, Readings>,
}

impl Telemetry {
    /// The placeholder for the board name in the topics of services.
    pub const MESH: &str = "@mesh";

    /// The metrics of the topics `telemetry:@mesh:SERVICE/METRIC`.
    pub fn service_topics(&self) -> Readings {
        let mut all = Readings::default();
        self.services.iter().for_each(|(service, it)| all.nest(service, it));
        all
    }
}

impl BoardTelemetry {
    /// The metrics of the topics `telemetry:BOARD:METRIC`: those of the board, `INSTANCE/METRIC` and `INSTANCE/CONTAINER/METRIC`.
    pub fn topics(&self) -> Readings {
        let mut all = self.readings.clone();
        for (instance, it) in &self.instances {
            all.nest(instance, &it.readings);
            it.containers.iter().for_each(|(name, it)| all.nest(&format!("{instance}/{name}"), it));
        }
        all
    }
}

/// The newest values of one board.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct BoardTelemetry {
    /// The id of the board.
    pub node: NodeId,
    /// Its name.
    pub name: String,
    /// The age of the values, milliseconds. None: the board has never answered.
    pub age_ms: Option<u64>,
    /// Why the values are old or absent. None: they are fresh.
    pub stale: Option<String>,
    /// The board as a whole.
    #[serde(flatten)]
    pub readings: Readings,
    /// The instances that run on it.
    pub instances: BTreeMap<String, InstanceTelemetry>,
    /// The counters of the client traffic that has arrived at the board.
    pub traffic: Vec<PortTraffic>,
}

/// The newest values of one instance.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct InstanceTelemetry {
    /// Its service.
    pub service: String,
    /// The instance as a whole.
    #[serde(flatten)]
    pub readings: Readings,
    /// Its containers.
    #[serde(default)]
    pub containers: BTreeMap<String, Readings>,
}

/// `GET /v1/telemetry/history`: the past metrics of one board, service or container.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct TelemetryHistory {
    /// The time of the first point, unix seconds.
    pub start: u64,
    /// The time between two points, seconds.
    pub step: u64,
    /// The points of each metric. None: nothing was measured then.
    pub series: BTreeMap<String, Vec<Option<f64>>>,
    /// The boards that have not answered. Their part of the history is missing.
    pub silent: Vec<String>,
}
