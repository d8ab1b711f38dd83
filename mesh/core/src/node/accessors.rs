//! Facts for the parts of the driver that have rules of their own, such as updates.

use super::Node;
use crate::base::id::PublicKey;
use crate::base::machine::Time;
use crate::state::members::Members;

impl Node {
    /// The members and the revocations that this node knows.
    pub fn members(&self) -> &Members {
        &self.members
    }

    /// The root key of the mesh.
    pub fn root(&self) -> PublicKey {
        self.me.belonging.root
    }

    /// The time by which tickets expire, unix seconds.
    pub fn ticket_time(&self, now: Time) -> u64 {
        self.clock.for_tickets(now)
    }
}
