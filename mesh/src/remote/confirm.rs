//! The messages of `Verb::Confirm`. The active sends [`Report::Waiting`] at once and then regularly, until it is done.

use hedgerow_core::state::table::CheckpointId;
use serde::{Deserialize, Serialize};

/// The code of the error if the data could not be made safe.
pub(crate) const NOT_COPIED: &str = "not-copied";

/// The details of the task.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Request {
    /// Whether an order for a checkpoint follows the first report.
    pub(crate) awaits_checkpoint: bool,
    /// The target is the standby, and only keeps this state as a checkpoint.
    pub(crate) pins: Option<CheckpointId>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Report {
    /// The present step, for people.
    Waiting(String),
    Done(Confirmed),
}

/// Where the present data of an instance is durable.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
#[cfg_attr(not(feature = "orders"), expect(unreachable_pub, reason = "only `orders` exports it"))]
pub struct Confirmed {
    /// The name of the instance.
    pub instance: String,
    /// The epoch to which the data belongs.
    pub epoch: u64,
    /// The board that has confirmed a copy. None: only the active has the data.
    pub standby: Option<String>,
    /// The name of the state, if a checkpoint was made.
    pub checkpoint: Option<String>,
    /// Why the instance may continue without this data. For example, its standby is down.
    pub doubt: Option<String>,
}
