//! How the copies of an instance advance, as its active sees it. `copies` writes it, and `failover` judges it.

use std::collections::BTreeMap;

use super::table::CheckpointId;
use crate::base::id::NodeId;
use crate::base::machine::Time;

#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub(crate) struct CopyProgress {
    /// When the capture in progress began.
    pub(crate) capturing_since: Option<Time>,
    pub(crate) has_capture_failed: bool,
    /// Whether the last capture has failed because the store accepts no more data.
    pub(crate) is_store_blocked: bool,
    /// The size of the last state that this process has captured.
    pub(crate) state_bytes: Option<u64>,
    /// The state that each target has yet to confirm.
    pub(crate) awaited: BTreeMap<NodeId, AwaitedState>,
    pub(crate) follower: Option<FollowerProgress>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct FollowerProgress {
    pub(crate) node: NodeId,
    /// When this board has begun to send it the data.
    pub(crate) since: Time,
    /// It has all that was written before this time.
    pub(crate) until: Option<Time>,
}

impl FollowerProgress {
    pub(crate) fn new(node: NodeId, since: Time) -> Self {
        Self { node, since, until: None }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct AwaitedState {
    pub(crate) id: CheckpointId,
    /// The time of the first offer.
    pub(crate) since: Time,
    /// When a transfer to that target was last seen at work.
    pub(crate) sent_at: Time,
}
