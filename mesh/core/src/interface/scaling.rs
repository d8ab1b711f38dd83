//! What passes between a node and the code that runs policies and `retire` commands.

use core::time::Duration;

use serde::{Deserialize, Serialize};

use crate::base::id::Epoch;
use crate::policy::scaling::Proposal;
use crate::service::order::Instance;
use crate::service::scaling::PolicyName;
use crate::state::scales::Why;
use crate::trust::record::Name;

/// An update for the autoscaler. The reply `Done` only means that the node has accepted the update. The placement table
/// shows the result.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Provision {
    /// On the master: this policy proposes something.
    Propose(PolicyName, Proposal),
    /// On the master: the policy of this service cannot be asked, for this reason.
    PolicyFails(Name, Why),
    /// On the active of a shard: the `retire` command of the shard has ended.
    Retired(Retiring, Result<(), Why>),
}

/// A shard on this board that must hand its data over: first its clients finish, and then its command runs.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Retiring {
    /// The shard. Its ordinal is the number of the shards that stay.
    pub instance: Instance,
    /// The epoch that it runs under.
    pub epoch: Epoch,
    /// Differs for each run of the command.
    pub attempt: u64,
    /// The program and its arguments.
    pub command: Vec<String>,
    /// The timeout of the command.
    pub within: Duration,
}

/// How a service scales.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct ScalingView {
    /// The policy in effect.
    pub policy: String,
    /// Whether an operator has overridden the policy of the service file.
    pub is_chosen: bool,
    /// The minimum number of instances.
    pub min: u16,
    /// The maximum number of instances.
    pub max: u16,
    /// The count that the policy wants, while no board has capacity for that.
    pub wanted: Option<u16>,
    /// The shard that hands its data over.
    pub retiring: Option<String>,
    /// A stopped or removed instance with a lower number than the last instance. Such a gap blocks scaling.
    pub gap: Option<String>,
    /// The use of memory and disk below which a shard may retire, percent. None: no shard retires.
    pub retire_below_percent: Option<u8>,
    /// The last decision with its metrics, for people.
    pub decision: Option<String>,
    /// The time of that decision, unix seconds.
    pub decided_at: Option<u64>,
}
