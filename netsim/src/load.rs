//! The load on a service that scales, and the key `scale` of its file.

use hedgerow_core::base::bounded::{List, Text};
use hedgerow_core::service::scaling::Scaling;
use serde::{Deserialize, Serialize};

use crate::time::{Nanos, SECOND};

/// The name of a test policy that makes random proposals.
pub const WILD: &str = "wild";

/// How a service scales, and the load from its clients. Times are in seconds.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case", default)]
pub struct ScalePlan {
    /// `reactive` if there is none, or [`WILD`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub policy: Option<String>,
    /// The fewest instances. 0: one.
    pub min: u16,
    /// The most instances.
    pub max: u16,
    /// How long the load must be low before the service shrinks. 0: the default.
    pub shrink_after: u32,
    /// The CPU demand, as steps of start time and level. A level of 100 saturates one instance.
    pub cpu: Vec<(u64, u64)>,
    /// The maximum error of a CPU measurement, in percent of an instance.
    pub noise: u64,
    /// The size of the data, as steps of start time and level. A level of 100 fills one disk.
    pub data: Vec<(u64, u64)>,
    /// How long the `retire` command takes. 0: the service has none.
    pub retire: u64,
    /// Until this time, that command fails.
    pub retire_fails_until: u64,
}

impl ScalePlan {
    /// The key `scale`.
    pub fn scaling(&self) -> Scaling {
        let mut it = Scaling::default();
        it.policy = self.policy.as_deref().map_or(it.policy, Text::capped);
        (it.min, it.max) = (self.min.max(1), self.max);
        if self.shrink_after > 0 {
            it.shrink_after_ms = self.shrink_after.saturating_mul(1000);
        }
        it.retire = List::capped((self.retire > 0).then(|| Text::capped("./hand-over")));
        it
    }
}

/// The value of the last step that has begun.
pub(crate) fn level(steps: &[(u64, u64)], now: Nanos) -> u64 {
    steps.iter().rfind(|(second, _)| *second <= now / SECOND).map_or(0, |(_, level)| *level)
}
