//! What the driver needs to know to confirm the data of an instance to a command (rule `success-is-confirmed`).

use super::Node;
use crate::base::id::{Epoch, NodeId};
use crate::parts::copies::Source;
use crate::service::order::Instance;
use crate::state::table::CheckpointId;

/// The data of an instance whose active is this board.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct LocalData {
    /// The epoch of the instance.
    pub epoch: Epoch,
    /// Whether the instance has begun in its folder under this epoch.
    pub has_begun: bool,
    /// Whether this epoch begins without a state.
    pub is_first: bool,
    /// Whether an operator has stopped the instance.
    pub is_stopped: bool,
    /// Whether nothing writes to its folder, and its next start continues there.
    pub is_at_rest: bool,
    /// The newest state in the store of this board.
    pub newest: Option<CheckpointId>,
    /// The newest pinned state.
    pub checkpoint: Option<CheckpointId>,
    /// How many orders for a checkpoint have arrived.
    pub checkpoint_orders: u64,
    /// Whether one of them is not carried out yet.
    pub is_checkpoint_due: bool,
    /// Whether a capture is in progress.
    pub is_capturing: bool,
    /// The standby, and then the future standby.
    pub targets: Vec<CopyTarget>,
}

/// A board that gets the states of an instance.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct CopyTarget {
    /// Its id.
    pub node: NodeId,
    /// Its name.
    pub name: String,
    /// Whether it may take the instance over.
    pub is_ready: bool,
    /// Whether it is up.
    pub is_up: bool,
    /// False if its disk has refused a state.
    pub can_store: bool,
    /// The newest state that is durable there.
    pub confirmed: Option<CheckpointId>,
}

impl Node {
    /// The data of an instance. None: this board is not its active.
    pub fn local_data(&self, instance: &Instance) -> Option<LocalData> {
        let (_, here) = self.failover.assignments().find(|(it, _)| *it == instance)?;
        let (row, source) = (&here.row, self.copies.source(instance));
        let target = |node: NodeId| CopyTarget {
            node,
            name: self.name_of(&node),
            is_ready: row.ready && row.standby == Some(node),
            is_up: self.members.is_up(&node),
            can_store: self.holdings.unable_since(instance, &node).is_none(),
            confirmed: self.holdings.confirmed(instance, &node),
        };
        Some(LocalData {
            epoch: row.epoch,
            has_begun: !here.is_unused(),
            is_first: row.is_first(),
            is_stopped: row.retiring,
            is_at_rest: here.is_at_rest() && !here.is_released(),
            newest: self.holdings.start_of(row),
            checkpoint: self.holdings.pinned(instance).filter(|id| id.epoch == row.epoch).max(),
            checkpoint_orders: source.map_or(0, Source::checkpoint_orders),
            is_checkpoint_due: source.is_some_and(Source::is_checkpoint_due),
            is_capturing: source.is_some_and(Source::is_capturing),
            targets: row.targets().map(target).collect(),
        })
    }

    /// The instances that have pinned states on this board.
    pub fn instances_with_checkpoints(&self) -> impl Iterator<Item = &Instance> {
        self.holdings.instances().filter(|it| self.holdings.pinned(it).next().is_some())
    }
}
