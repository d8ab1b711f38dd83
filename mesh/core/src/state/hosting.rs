//! Facts about an instance on this board that `failover` gives to `copies`. Data without behaviour.

use super::specs::SpecHash;
use super::table::CheckpointId;
use crate::base::id::{Epoch, NodeId};
use crate::interface::io::FsyncNeed;

/// An instance on this board, as `copies` needs to know it. `failover` sends a new value whenever one field
/// changes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Hosting {
    /// The epoch under which the instance runs.
    pub epoch: Epoch,
    /// The base that the row of the placement table names, if nothing has started under this epoch yet. Other boards
    /// may already get this state.
    pub base: Option<CheckpointId>,
    /// The hash of its specification. After a restart the row may be known before any table is.
    pub spec: SpecHash,
    /// The boards that get the states of the instance: the standby and the future standby.
    pub targets: Vec<NodeId>,
    /// The board that will replace a ready standby as soon as it has caught up.
    pub successor: Option<NodeId>,
    /// The boards that must hold a state before a commit in it is answered. If there is none, no commit is
    /// answered.
    pub required: Vec<NodeId>,
    /// The state that an operator wants to restore. It must be kept although it may be older than all others, and the
    /// row names it only after the change is committed.
    pub restoring: Option<CheckpointId>,
    /// Whether the service runs, so that there is something to capture.
    pub runs: bool,
    /// Whether the instance is an idle job, between two runs. Its state is captured, but does not change.
    pub rests: bool,
    /// Whether it is durable that the service began (rule `began-before-capture`). A board that forgets it in
    /// a power cut would start again, and give another state the name of one that other boards hold.
    pub began_is_durable: bool,
    /// Whether this board ran the instance under this epoch before it restarted.
    pub resumed: bool,
    /// Its write log, if it has had one under this epoch.
    pub log: Option<HostedLog>,
}

/// The write log of an instance on this board.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct HostedLog {
    /// The boards that an fsync needs.
    pub(crate) need: FsyncNeed,
    /// Whether a process runs with a file server.
    pub(crate) is_on: bool,
    /// Whether all targets follow the log, so that they need few states.
    pub(crate) is_followed: bool,
    /// Whether the log needs a new state.
    pub(crate) wants_state: bool,
    /// Whether an fsync waits for that state.
    pub(crate) holds_fsyncs: bool,
    /// The number of a catch-up request: a joining board needs one capture that begins after `need` is in effect (rule
    /// `needed-before-ready`).
    pub(crate) catch_up: Option<u64>,
    /// Whether the folder may be captured although the service does not count as running.
    pub(crate) captures_anyway: bool,
}
