//! What a node and its driver tell each other about the write log of a service.
//!
//! Neither the log nor an fsync passes through the node. The node says which boards an fsync needs, and the driver says how far
//! they are behind. See `docs/design/fsync.md`.

use serde::{Deserialize, Serialize};

use super::io::COPIES_MAX;
use crate::base::bounded::List;
use crate::base::id::NodeId;

/// The boards whose receipts an fsync needs, also one that waits already.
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

/// How the write log of an instance on this board does.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct LogReport {
    /// Whether the log is too long or broken, so that it needs a new state.
    pub wants_state: bool,
    /// The age of the oldest fsync without an answer, milliseconds. 0: none waits.
    pub waits_ms: u32,
    /// Each target that follows the log, with the age of the oldest change that it has no receipt for, milliseconds. 0: it has
    /// all.
    pub behind: List<(NodeId, u32), COPIES_MAX>,
    /// Whether this board runs the service in a plain folder. Its fsyncs then pass unseen.
    pub off: bool,
}
