//! Messages of the election, the master's heartbeat, departure and withdrawal.

use serde::{Deserialize, Serialize};

use crate::base::id::{Incarnation, Signature, Term};
use crate::state::table::{Generation, Table, Version};

/// A candidate asks whether the receiver would vote for it. The question changes nothing at the receiver.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PreVote {
    /// The term for which the sender would ask for votes.
    pub term: Term,
    /// The sender's newest durable placement table.
    pub last: Version,
}

/// The answer to [`PreVote`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PreVoteOk {
    /// If granted, the term of the question; otherwise the answering board's own term.
    pub term: Term,
    /// Whether the answering board would vote for the candidate.
    pub granted: bool,
}

/// A candidate asks for the receiver's vote.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Vote {
    /// The term in which the sender wants to be master.
    pub term: Term,
    /// The sender's newest durable table.
    pub last: Version,
}

/// The answer to [`Vote`]. A granted vote is durable before the answer leaves.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct VoteOk {
    /// The answering board's term.
    pub term: Term,
    /// Whether the candidate gets the vote in that term.
    pub granted: bool,
}

/// The master's heartbeat, like `AppendEntries` in Raft. It renews the master's lease, and brings the table to boards
/// that lack it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct App {
    /// The generation of the master's table. The receiver compares it before anything else.
    pub generation: Generation,
    /// The master's term.
    pub term: Term,
    /// When it was sent, in nanoseconds on the master's clock. The receiver only sends it back.
    pub sent: u64,
    /// The length of the lease that the master asks for, milliseconds.
    pub lease_ms: u32,
    /// The newest committed version.
    pub committed: Version,
    /// The newest table, if the receiver may not have it.
    pub table: Option<Box<Table>>,
}

/// The answer to a heartbeat. It leaves at once, and a second one when a table has become durable.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct AppOk {
    /// The answering board's term. A higher one than the master's ends the master's leadership.
    pub term: Term,
    /// `sent` of the heartbeat. 0 does not count for a lease: the board must stay silent, or only confirms a
    /// table.
    pub sent: u64,
    /// The newest table that is durable on the answering board.
    pub durable: Version,
}

/// A voter signs a table that is durable on its disk. It precedes [`AppOk`] until the table is chosen.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Signs {
    /// The version of the table.
    pub version: Version,
    /// The signature of a [`Confirmation`](crate::state::voters::Confirmation).
    pub signature: Signature,
}

/// A board tells the master that it wants to leave the mesh. It repeats this until it has left or stays.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Depart {
    /// When it was sent, in nanoseconds on the sender's clock. The receiver only sends it back.
    pub sent: u64,
    /// The sender's step in leaving the mesh.
    pub intent: Intent,
}

/// The steps of a board that wants to leave.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Intent {
    /// The board asks whether the other boards keep a quorum without it. This changes nothing.
    Asks,
    /// The board leaves. The other boards no longer rely on it.
    Leaves,
    /// The board stays after all.
    Stays,
}

/// The master's answer to [`Depart`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Departure {
    /// `sent` of the question.
    pub sent: u64,
    /// Whether the board may leave.
    pub word: Clearance,
}

/// The master's verdict on whether a board may leave or stop.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Clearance {
    /// Yes. To [`Intent::Asks`]: the board may begin to leave. To [`Intent::Leaves`]: the others now decide
    /// without it.
    Go,
    /// Not yet: a change is pending, or the master is new. The board asks again.
    Wait,
    /// No: without this board there is no majority, and no other board can take its place as a voter.
    Needed,
}

#[doc(hidden)]
pub use self::Clearance as Word;

/// A master has stepped down, and gives the receiver its vote for the next term. The vote is durable before it
/// leaves.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Handover {
    /// The term in which the receiver is to be master.
    pub term: Term,
    /// The sender's last table, which is committed.
    pub last: Version,
    /// How long leases of the sender and of earlier masters may still run, milliseconds.
    pub binds_ms: u32,
}

/// A board tells the voters that it is about to stop. It repeats this until it stops.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Withdraw {
    /// When it was sent, in nanoseconds on the sender's clock. The receiver only sends it back.
    pub sent: u64,
    /// The sender's incarnation. With a higher one, the board is back.
    pub life: Incarnation,
}

/// The master's answer to [`Withdraw`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Withdrawal {
    /// `sent` of the question.
    pub sent: u64,
    /// `Go`: the other voters confirm the lease. `Wait`: they will soon. `Needed`: waiting does not help.
    pub word: Clearance,
}
