//! What a node and its driver tell each other about the write log of a service.
//!
//! Neither the log nor an fsync passes through the node. The node decides which boards must acknowledge an fsync, and
//! the driver reports the lag of these boards. See `docs/design/fsync.md`.

use serde::{Deserialize, Serialize};

use super::io::COPIES_MAX;
use crate::base::bounded::List;
use crate::base::id::NodeId;

/// The boards that must acknowledge an fsync. This also applies to an fsync that is already waiting.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub enum FsyncNeed {
    /// No fsync is answered.
    #[default]
    Wait,
    /// The disk of this board is enough.
    Nobody,
    /// Each of these boards. The list is never empty.
    Boards(List<NodeId, COPIES_MAX>),
}

/// The status of the write log of an instance on this board.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct LogReport {
    /// Whether the log is too long or broken, so that a new state must be captured.
    pub wants_state: bool,
    /// The age of the oldest fsync without an answer, milliseconds. 0: none waits.
    pub waits_ms: u32,
    /// Each board that receives the log, with the age of the oldest change that the board has not acknowledged,
    /// milliseconds. 0: the board has acknowledged all changes.
    pub behind: List<(NodeId, u32), COPIES_MAX>,
    /// Whether this board runs the service in a plain folder. The fsyncs of the service are then not intercepted.
    pub off: bool,
}
