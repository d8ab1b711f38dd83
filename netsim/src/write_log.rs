//! The model of the write log on a host: positions and receipts (acknowledgements), without bytes. `world/write_log.rs`
//! moves them.
//!
//! A position is a [`Point`]. If a board holds a state after which the log has no gap, the board can reproduce each
//! later point.

use std::collections::BTreeMap;

use hedgerow_core::base::id::{Epoch, NodeId};
use hedgerow_core::interface::io::{FsyncNeed, LogReport};
use hedgerow_core::interface::lineage::Position;
use hedgerow_core::state::table::CheckpointId;

use crate::service::Point;
use crate::time::Nanos;

/// The file server of one run. It survives the agent.
#[derive(Debug, Default)]
pub(crate) struct Server {
    /// The latest states that were captured since the last gap in the log. Empty: the log is broken.
    pub(crate) cuts: Vec<CheckpointId>,
    /// The fsyncs without an answer: the writes that each one covers, and when it came.
    pub(crate) waiting: Vec<(u64, Nanos)>,
}

/// What an agent knows of the log of an instance that it runs.
#[derive(Debug, Default)]
pub(crate) struct Sender {
    /// The epoch for which the node has set `need`.
    pub(crate) epoch: Epoch,
    /// The boards that fsyncs wait for.
    pub(crate) need: FsyncNeed,
    /// The targets.
    pub(crate) streams: BTreeMap<NodeId, Stream>,
    /// The last report to the node.
    pub(crate) last_report: LogReport,
}

/// The log in transit to one target.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Stream {
    /// The last receipt, while the target follows the log.
    pub(crate) receipt: Option<Point>,
    /// Whether a batch of the log or its receipt is in transit.
    pub(crate) is_busy: bool,
}

/// The log that a target has synced. It survives a power cut.
#[derive(Clone, Debug, Default)]
pub(crate) struct Inbox {
    /// For each state: the point that a replay of the log from that state reaches.
    pub(crate) tails: BTreeMap<CheckpointId, Point>,
    /// How often the inbox was sealed, which happens at each start of the service here. A batch that arrived before a
    /// seal gets no receipt after the seal.
    pub(crate) seals: u32,
}

impl Inbox {
    /// The end of the log.
    pub(crate) fn end(&self) -> Option<Position> {
        self.tails.last_key_value().map(|(id, end)| Position::new(*id, end.writes))
    }
}
