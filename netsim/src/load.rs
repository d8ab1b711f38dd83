//! The load on a service that scales, and the key `scale` of its file.

use hedgerow_core::base::bounded::{List, Text};
use hedgerow_core::service::scaling::Scaling;
use serde::{Deserialize, Serialize};

use crate::time::{Nanos, SECOND};

/// The policy that proposes anything at random.
pub const WILD: &str = "wild";

/// How a service scales, and what its clients want. Times are in seconds.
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
    /// How long the use must be low. 0: the default.
    pub shrink_after: u32,
    /// From each of these times on, the clients want this much CPU. 100 is all of one instance.
    pub cpu: Vec<(u64, u64)>,
    /// Each measurement of the CPU is off by up to this many percent of an instance.
    pub noise: u64,
    /// From each of these times on, the service has this much data. 100 is one disk.
    pub data: Vec<(u64, u64)>,
    /// How long its `retire` command takes. 0: it has none.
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
