//! Messages about orders, leases and rows of the placement table.

use serde::{Deserialize, Serialize};

use crate::base::bounded::{List, Text};
use crate::base::id::{Digest16, Epoch, Incarnation, NodeId};
use crate::policy::rebalance::{MOVES_MAX, Move};
use crate::service::drill::Drill;
use crate::service::order::{Instance, SignedOrder};
use crate::state::jobs::JobStep;
use crate::state::specs::SpecHash;
use crate::state::table::{CheckpointId, Voters};
use crate::trust::secrets::SecretsKey;

/// An operator's order, for the master.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Submit {
    /// Sent back in the answer.
    pub seq: u64,
    /// The order.
    pub order: SignedOrder,
}

/// The master's answer to an order.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Submitted {
    /// `seq` of the order.
    pub seq: u64,
    /// Whether the order was carried out.
    pub done: bool,
    /// If not, a code for programs.
    pub code: Text<32>,
    /// If not, a sentence for people.
    pub text: Text<512>,
}

/// The master asks a board of a service to get ready for a new version. The answers are [`Working`] and [`Submitted`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Prepare {
    /// Sent back in the answers.
    pub seq: u64,
    /// The order with the new version.
    pub order: SignedOrder,
}

/// The sender still works on an order: a service stops, or a new version is being prepared. The receiver waits longer.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Working {
    /// `seq` of the order.
    pub seq: u64,
}

/// Asks for an order.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct WantSpec {
    /// The hash of the order.
    pub hash: SpecHash,
}

/// The answer to [`WantSpec`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Spec {
    /// The order. The receiver computes its hash itself.
    pub order: SignedOrder,
}

/// Asks for the key for the secrets of an instance. Only the boards of its row get an answer.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct WantKey {
    /// The instance.
    pub instance: Instance,
    /// The board on which the order was given.
    pub origin: NodeId,
    /// The id of the key.
    pub id: Digest16,
}

/// The answer to [`WantKey`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Key {
    /// The instance.
    pub instance: Instance,
    /// The key. The receiver tries it before it keeps it.
    pub key: SecretsKey,
}

/// The master sends an operator's order to the board that must carry it out.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Pass {
    /// Sent back in a [`Submitted`] if the board refuses. A success shows in the table instead.
    pub seq: u64,
    /// The order.
    pub order: SignedOrder,
    /// The epoch that the order is about. Carrying it out ends this epoch, so it cannot happen twice.
    pub epoch: Epoch,
}

/// The master asks an active to hand an instance over to its standby, because a rule of placement is broken.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Shift {
    /// The instance.
    pub instance: Instance,
    /// The epoch that the move ends.
    pub epoch: Epoch,
    /// The standby.
    pub to: NodeId,
}

/// Asks the master which moves would spread the services better.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct AskMoves {
    /// Sent back in the answer.
    pub question: u64,
}

/// The answer to [`AskMoves`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Moves {
    pub(crate) question: u64,
    /// In the order in which they are to be made.
    pub(crate) moves: List<Move, MOVES_MAX>,
}

/// The active asks a grantor (its standby or the master) for a new lease.
///
/// With a `lease_ms` of 0, it returns the leases of all its requests up to `sent`. `life` is then its own incarnation.
/// Boards below wire version 5 ignore that.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Renew {
    /// The instance.
    pub instance: Instance,
    /// The epoch under which it runs.
    pub epoch: Epoch,
    /// When it was sent, in nanoseconds on the active's clock. The grantor only sends it back.
    pub sent: u64,
    /// `sent` of the newest request that this grantor has granted, 0 if there is none in this epoch. It proves that the
    /// active receives the grants (rule `round-trip-proof`).
    pub acked: u64,
    /// How long the lease of this grantor still runs on the active's clock, milliseconds; 0 if it is over.
    /// From this a grantor that restarted knows what it has promised.
    pub left_ms: u32,
    /// The newest incarnation of the grantor that the active knows. If it is an earlier one, `left_ms` says
    /// nothing about a promise of the grantor's present process.
    pub life: Incarnation,
    /// The length of the lease that the active asks for, milliseconds.
    pub lease_ms: u32,
    /// For a service without data: `sent` of the newest request that a master has granted. The standby keeps it for the next
    /// agent of the active. 0: not given.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub confirmed: u64,
}

/// A grantor renews the lease.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Grant {
    /// The instance.
    pub instance: Instance,
    /// The epoch for which the lease counts.
    pub epoch: Epoch,
    /// `sent` of the request.
    pub sent: u64,
    /// The length of the lease, counted from `sent` on the active's clock, milliseconds.
    pub lease_ms: u32,
    /// True if the grantor grants as the master, false if it grants as the standby. The active ignores a
    /// grant of a former standby, even if that board is a voter (rule `former-standby-ignored`).
    pub as_master: bool,
    /// In a grant as standby: `sent` if the standby is the master, too, and otherwise the last `confirmed` of the active. 0: not
    /// given.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub confirmed: u64,
}

/// The active asks a voter to extend its lease, because neither its standby nor a master grants one.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct WantSupport {
    /// The instance.
    pub instance: Instance,
    /// The epoch under which it runs.
    pub epoch: Epoch,
    /// When it was sent, in nanoseconds on the active's clock. The voter only sends it back.
    pub sent: u64,
    /// The length of the lease that the active asks for, milliseconds.
    pub lease_ms: u32,
}

/// A voter promises to write no table that takes the instance from its active. A majority of these makes a lease.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Support {
    /// The instance.
    pub instance: Instance,
    /// The epoch for which the promise counts.
    pub epoch: Epoch,
    /// `sent` of the request.
    pub sent: u64,
    /// The length of the promise, counted from `sent` on the active's clock, milliseconds.
    pub lease_ms: u32,
    /// The voters of the sender's table. Only promises among the same voters add up.
    pub voters: Voters,
}

/// Boards of wire version 1 refuse more bytes than they expect.
fn is_zero(time: &u64) -> bool {
    *time == 0
}

/// The standby tells the active the result of its last drill.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Drilled {
    /// The instance.
    pub instance: Instance,
    /// The result.
    pub drill: Drill,
}

/// A board tells the master something about a row, so that the master changes the table. The board repeats it
/// until it sees a higher revision of the row. If the claim is out of date, the master answers with the
/// table.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Claim {
    /// The row.
    pub instance: Instance,
    /// The epoch of the row that the sender knows.
    pub epoch: Epoch,
    /// The revision of the row that the sender knows.
    pub revision: u64,
    /// The statement about the row.
    pub claim: Claimed,
}

/// The active of a job asks the master to change the record of the job. It repeats that until the table has changed.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct JobClaim {
    /// The job.
    pub instance: Instance,
    /// The epoch of the sender.
    pub epoch: Epoch,
    /// The change.
    pub step: JobStep,
}

impl JobClaim {
    /// A claim of the active of this epoch.
    pub fn new(instance: Instance, epoch: Epoch, step: JobStep) -> Self {
        Self { instance, epoch, step }
    }
}

/// A statement of a board about a row, for the master.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Claimed {
    /// The standby votes for a takeover: the active is silent, and the standby's promise to it is over.
    Take {
        /// The newest state that the standby could start from, or the default value. The row then names it as
        /// its base.
        from: CheckpointId,
    },
    /// The active needs another standby: its own does not answer.
    NeedStandby,
    /// The active aborts the replacement of its standby, for example because the future standby does not answer.
    AbortFill,
    /// The future standby holds at least what the standby holds, and the active no longer relies on the standby. If the
    /// row has no future standby, the instance wants no standby.
    Filled,
    /// The active says that the standby holds a complete state of this epoch.
    Ready,
    /// The active gave up its epoch: the instance does not run there, and never will under this epoch.
    Release {
        /// The board that continues.
        to: NodeId,
        /// The last state, or the default value if there is none.
        last: CheckpointId,
    },
    /// Nothing of a service that is being removed runs on the active. Or: the standby's promise to the active
    /// is over, and the standby makes no new one.
    Stopped,
    /// The active lost its state.
    Lost,
    /// An operator wants the instance to start again from this state, which the active has.
    Restore(CheckpointId),
    /// The newest state of a board that an operator named for a recovery.
    Recover(CheckpointId),
    /// Whether the standby has the program, so that it could start the instance.
    Able(bool),
    /// Nothing has started under this epoch yet, and the active would start from this state. Or, from wire version 5
    /// on: a trial in place begins with this state.
    Begins(CheckpointId),
    /// The active cannot start the instance, and the board that it came from, now its standby, cannot either.
    NeedAnother,
    /// The new specification has failed its trial. This order is to resume from the base state.
    Revert(SpecHash),
    /// The active wants to answer fsyncs without its standby, so that board must not take over. Wire version 4.
    Unready,
}
