//! The key `scale` of a service file: who sets the number of instances, and within which limits.

use core::time::Duration;

use serde::{Deserialize, Serialize};

use super::spec::{COMMAND_WORDS_MAX, ServiceSpec, SpecError, Word, is_service_name};
use crate::base::bounded::{List, Text};
use crate::state::scales::Why;

/// The longest name of a policy, bytes.
pub const POLICY_NAME_BYTES_MAX: usize = 32;
/// The policy of a file that names none.
pub const REACTIVE: &str = "reactive";
/// The policy that also forecasts the load from the last days.
pub const PREDICTIVE: &str = "predictive";
/// The policy that proposes nothing. Only operators change the count.
pub const MANUAL: &str = "manual";
/// No policy has this name. An operator uses it to return to the policy of the file.
pub const AUTO: &str = "auto";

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
    /// The service shrinks below this use, percent.
    pub below_percent: u8,
    /// How long the use must be high, milliseconds.
    pub grow_after_ms: u32,
    /// How long the use must be low, milliseconds.
    pub shrink_after_ms: u32,
    /// The command that hands the data of a shard to the other shards. Empty: no shard is removed automatically.
    pub retire: List<Word, COMMAND_WORDS_MAX>,
    /// A shard retires only while the memory and the disk of each shard are below this use, percent.
    pub retire_below_percent: u8,
    /// The timeout of the `retire` command, milliseconds.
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
            retire_below_percent: 25,
            retire_within_ms: 600_000,
        }
    }
}

/// How the `retire` command of a shard has ended.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Retired {
    pub(crate) attempt: u64,
    pub(crate) result: Result<(), Why>,
}

/// Why a service cannot scale as its file says.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ScalingError {
    /// The text cannot name a policy.
    #[error(
        "`{0}` cannot be a policy's name: write for instance `reactive` or `manual`. A name has up to {POLICY_NAME_BYTES_MAX} lower-case letters, digits, `-`, `_` and `.`"
    )]
    Name(String),
    /// A custom policy has the name of a built-in policy.
    #[error("Hedgerow has a policy `{0}` itself: give yours another name")]
    Taken(String),
    /// The limits leave no count.
    #[error("`scale` needs 1 <= min <= max, but `min` is {0} and `max` is {1}")]
    Limits(u16, u16),
    /// The thresholds leave no use at which the service stays as it is.
    #[error("`scale` needs below < above < 100 %, but `below` is {0} % and `above` is {1} %")]
    Thresholds(u8, u8),
    /// A shard could retire although the others are full.
    #[error("`scale.retire_below` must be less than `above`")]
    RetireBelow,
    /// Replicas have no data to hand over.
    #[error("`scale.retire` transfers the data of a shard: set `shards`, or remove the command")]
    RetireOfNothing,
    /// The command has no program, or no time.
    #[error("`scale.retire` needs a program, and `retire_within` a time above 0")]
    NoRetire,
}

impl Scaling {
    /// Checks that a policy can have this name.
    ///
    /// # Errors
    /// The name is invalid or reserved.
    pub fn check_name(name: &PolicyName) -> Result<(), ScalingError> {
        let fits = is_service_name(name) && **name != *AUTO;
        fits.then_some(()).ok_or_else(|| ScalingError::Name(name.to_string()))
    }

    /// How long the use must be high.
    pub fn grow_after(&self) -> Duration {
        Duration::from_millis(self.grow_after_ms.into())
    }

    /// How long the use must be low.
    pub fn shrink_after(&self) -> Duration {
        Duration::from_millis(self.shrink_after_ms.into())
    }
}

impl ServiceSpec {
    pub(super) fn check_scaling(&self) -> Result<(), SpecError> {
        let Some(it) = &self.later.scaling else { return Ok(()) };
        Scaling::check_name(&it.policy)?;
        let error = match it.retire.first() {
            _ if it.min == 0 || it.min > it.max => ScalingError::Limits(it.min, it.max),
            _ if it.below_percent >= it.above_percent || it.above_percent >= 100 => {
                ScalingError::Thresholds(it.below_percent, it.above_percent)
            }
            _ if it.retire_below_percent >= it.above_percent => ScalingError::RetireBelow,
            Some(_) if !self.later.placement.is_sharded => ScalingError::RetireOfNothing,
            Some(program) if program.is_empty() || it.retire_within_ms == 0 => {
                ScalingError::NoRetire
            }
            Some(_) | None => return Ok(self.check_count(it.max)?),
        };
        Err(error.into())
    }
}
