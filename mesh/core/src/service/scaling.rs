//! The key `scale` of a service file: who sets the number of instances, and within which limits.

use core::time::Duration;

use serde::{Deserialize, Serialize};

use super::spec::{COMMAND_WORDS_MAX, Word};
use crate::base::bounded::{List, Text};

/// The longest name of a policy, bytes.
pub const POLICY_NAME_BYTES_MAX: usize = 32;
/// The policy of a file that names none.
pub const REACTIVE: &str = "reactive";
/// The policy that proposes nothing. Only operators change the count.
pub const MANUAL: &str = "manual";

/// The name of a [policy](crate::policy::scaling::Policy).
pub type PolicyName = Text<POLICY_NAME_BYTES_MAX>;

/// How a service grows and shrinks. The default has the thresholds of Rausch et al., and one instance.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Scaling {
    /// The policy, unless an operator has chosen another one.
    pub policy: PolicyName,
    /// The fewest instances, from 1.
    pub min: u16,
    /// The most instances.
    pub max: u16,
    /// The CPU that one instance can use, thousandths of a core. 0: all that its board has left.
    pub millicores: u32,
    /// The service grows above this use, percent.
    pub above_percent: u8,
    /// It shrinks below this use, percent.
    pub below_percent: u8,
    /// How long the use must be high, milliseconds.
    pub grow_after_ms: u32,
    /// How long the use must be low, milliseconds.
    pub shrink_after_ms: u32,
    /// The command that hands the data of a shard to the other shards. Empty: no shard goes by itself.
    pub retire: List<Word, COMMAND_WORDS_MAX>,
    /// The time for that command, milliseconds.
    pub retire_within_ms: u32,
}

impl Default for Scaling {
    fn default() -> Self {
        Self {
            policy: Text::capped(REACTIVE),
            min: 1,
            max: 1,
            millicores: 0,
            above_percent: 85,
            below_percent: 25,
            grow_after_ms: 10_000,
            shrink_after_ms: 60_000,
            retire: List::new(),
            retire_within_ms: 600_000,
        }
    }
}

impl Scaling {
    /// How long the use must be high.
    pub fn grow_after(&self) -> Duration {
        Duration::from_millis(self.grow_after_ms.into())
    }

    /// How long the use must be low.
    pub fn shrink_after(&self) -> Duration {
        Duration::from_millis(self.shrink_after_ms.into())
    }
}
