//! Journal writes in progress, and the task that waits for each write.

use std::collections::BTreeMap;

use crate::base::id::{Epoch, Incarnation, OpId};
use crate::interface::effects::Effects;
use crate::interface::io::Effect;
use crate::interface::journal::{Record, VoterState};
use crate::service::order::{Instance, SignedOrder};
use crate::state::table::Version;

/// Records that are not durable yet.
#[derive(Default, Debug)]
pub(crate) struct Ops {
    last: u64,
    open: BTreeMap<OpId, Purpose>,
}

/// The task that waits until a record is durable.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Purpose {
    /// No task waits. The record is only needed after a restart.
    Memory,
    /// Incarnations up to the first value. The second value is an incarnation that this node must refute with
    /// a new one.
    Incarnations(Incarnation, Option<Incarnation>),
    /// This command to leave the mesh.
    Leave(OpId),
    /// The answer to this command.
    Revocation(OpId),
    /// The use of an order that rows of the placement table name by its hash.
    Spec(Box<SignedOrder>),
    /// An answer or a count of the authority.
    Authority(DurableVote),
    /// A promise of this board as an active.
    Promise(DurablePromise),
}

/// A record of the authority that is durable.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum DurableVote {
    /// A term, perhaps with a vote.
    Term(VoterState),
    /// A table.
    Table(Version),
}

/// A record of this board as an active that is durable.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum DurablePromise {
    /// This board has this epoch of the instance.
    Assigned(Instance, Epoch),
    /// The instance began under this epoch.
    Began(Instance, Epoch),
    /// This board gave this epoch up.
    Released(Instance, Epoch),
    /// From this revision of the row on, this board no longer relies on its former standby.
    Switching(Instance, u64),
    /// The trial of this epoch counts as failed. With epoch 0: the trial has passed.
    TrialFailed(Instance, Epoch),
    /// The standby may be reported as ready. So under this revision of the row, every fsync waits for the standby.
    Vouched(Instance, u64),
    /// This board replays its log if it gets this epoch.
    Recovers(Instance, Epoch),
}

impl Ops {
    pub(crate) fn persist(&mut self, record: Record, purpose: Purpose, out: &mut Effects) {
        self.last += 1;
        let op = OpId(self.last);
        self.open.insert(op, purpose);
        out.push(Effect::Persist { op, record });
    }

    pub(crate) fn done(&mut self, op: OpId) -> Option<Purpose> {
        self.open.remove(&op)
    }

    pub(crate) fn any(&self, predicate: impl Fn(&Purpose) -> bool) -> bool {
        self.open.values().any(predicate)
    }
}
