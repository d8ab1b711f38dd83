//! What the runtime must know to keep processes of an instance for its next version.

use super::Node;
use crate::base::id::Epoch;
use crate::base::machine::Time;
use crate::service::order::Instance;
use crate::service::spec::ServiceSpec;

impl Node {
    /// If a `Stop` without `kill` only makes way for another version on this board: that version, and whether it gets a trial.
    #[doc(hidden)]
    pub fn next_version(&self, instance: &Instance) -> Option<(&ServiceSpec, bool)> {
        let (order, may_be_tried) = self.failover.next_order(instance)?;
        if let Some(spec) = self.specs.get(&order) {
            return Some((spec, may_be_tried));
        }
        // The row can arrive before its order, which this board has prepared.
        let (_, spec) = self.failover.new_version(instance).filter(|(new, _)| *new == order)?;
        Some((spec, may_be_tried && self.failover.prepares_trial(instance, &order)))
    }

    /// Whether the [next version](Self::next_version) would not start at once if the instance ended now.
    #[doc(hidden)]
    pub fn delays_next_start(&self, instance: &Instance, now: Time) -> bool {
        let order = self.failover.next_order(instance);
        order.is_none_or(|(order, _)| self.specs.get(&order).is_none())
            || !self.failover.is_cleared_to_start(instance, now)
    }

    /// The epoch and the end of the lease of an instance that has ended, as long as it is to start again under that epoch.
    #[doc(hidden)]
    pub fn lease_until_next_start(&self, instance: &Instance) -> Option<(Epoch, Time)> {
        self.failover.lease_until_next_start(instance)
    }
}
