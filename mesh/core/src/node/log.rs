//! The answers to questions about the write log of a service.

use super::Node;
use crate::base::id::{Epoch, NodeId};
use crate::service::order::Instance;

impl Node {
    /// Whether this board takes the log of an instance from `from`: it is standby or fill in that epoch, and `from` is the active.
    pub fn takes_log(&self, instance: &Instance, epoch: Epoch, from: NodeId) -> bool {
        let me = Some(self.me.id());
        let row = self.directory.newest().and_then(|newest| newest.table.row(instance));
        row.is_some_and(|row| {
            row.epoch == epoch && row.active == from && (row.standby == me || row.fill == me)
        })
    }

    /// Whether a start from a stored state goes on with the log that this board has received behind that state.
    pub fn replays_log(&self, instance: &Instance) -> bool {
        self.was_taken_over(instance)
    }
}
