//! How boards spread the clients of a service over its instances.

use core::fmt;
use core::str::FromStr;

use serde::{Deserialize, Serialize};

use super::placement::COUNT_MAX;
use super::spec::{PORTS_MAX, Port};
use crate::base::bounded::List;
use crate::trust::record::Name;

/// The weight of an instance without a manual weight, while other instances have one.
pub const WEIGHT_UNNAMED: u8 = 1;

/// The load-balancing keys of a service file. The active announces them to all members.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Routing {
    /// The policy, unless an operator has [chosen](Steering) another one.
    pub policy: Policy,
    /// The ports that speak HTTP, by name.
    pub http: List<(Name, Http), PORTS_MAX>,
}

impl Routing {
    /// The settings of a port. None: it does not speak HTTP.
    pub fn http_of(&self, port: &str) -> Option<Http> {
        self.http.iter().find(|(name, _)| **name == *port).map(|(_, http)| *http)
    }

    pub(super) fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// A name that none of `ports` has.
    pub(super) fn unknown_port(&self, ports: &[Port]) -> Option<&Name> {
        let mut names = self.http.iter().map(|(name, _)| name);
        names.find(|name| ports.iter().all(|port| port.name != **name))
    }
}

/// The settings of a port whose requests are balanced one by one.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Http {
    /// The most requests that one board gives to one instance at a time. 0: the default.
    pub concurrency: u16,
}

/// How a board computes the weights of instances.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum Policy {
    /// By the free CPU of their boards.
    #[default]
    Cpu,
    /// All instances have the same weight.
    Equal,
    /// By the response time of the instances.
    Latency,
}

/// The text names no policy.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("`{0}` is not a valid policy for weights: write `equal`, `cpu` or `latency`")]
pub struct UnknownPolicy(String);

impl FromStr for Policy {
    type Err = UnknownPolicy;

    fn from_str(text: &str) -> Result<Self, UnknownPolicy> {
        match text {
            "cpu" => Ok(Self::Cpu),
            "equal" => Ok(Self::Equal),
            "latency" => Ok(Self::Latency),
            _ => Err(UnknownPolicy(text.to_owned())),
        }
    }
}

impl fmt::Display for Policy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Cpu => "cpu",
            Self::Equal => "equal",
            Self::Latency => "latency",
        })
    }
}

/// What an operator orders about the weights of a service.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Steering {
    /// The policy of the service's file applies again.
    Auto,
    /// This policy applies.
    Policy(Policy),
    /// Ordinals and their weights. Other instances keep their manual weights, or get [`WEIGHT_UNNAMED`].
    Weights(List<(u16, u8), { COUNT_MAX as usize }>),
}

/// Where the weight of one instance comes from.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Weighing {
    /// Each board computes the weight by this policy.
    By(Policy),
    /// A fixed weight, from an operator or a scaling policy. 0: the instance gets no new clients.
    Manual(u8),
}

impl Default for Weighing {
    fn default() -> Self {
        Self::By(Policy::default())
    }
}
