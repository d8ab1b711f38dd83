//! What a node and its driver tell each other to notice a board that went back in time.
//!
//! The driver reports positions in the write log, stores one file of notes, and sets data aside. The node compares and
//! decides. See `docs/design/old-images.md`.

use serde::{Deserialize, Serialize};

use crate::base::id::{Epoch, NodeId};
use crate::service::order::Instance;
use crate::state::table::CheckpointId;

/// Why a board cannot store a state, if it could after dropping its copy. The message has a text and no code, so this text is
/// part of the wire format.
#[doc(hidden)]
pub const COPY_TAKES_THE_SPACE: &str =
    "disk full: the new snapshot fits only in place of the old one and its log; free some space";

/// A position in the writes of an instance. A greater position is later.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
pub struct Position {
    pub(crate) state: CheckpointId,
    pub(crate) offset: u64,
}

impl Position {
    /// This far into the write log after `state`. Offset 0 is the state itself.
    pub fn new(state: CheckpointId, offset: u64) -> Self {
        Self { state, offset }
    }
}

/// A report of the driver. Positions are given at the start, and within a second after they have grown.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub enum LineageReport {
    /// At the start, before all positions: the stored [notes](crate::node::Node::lineage_notes).
    Notes(Vec<u8>),
    /// The service has written at least this far on this board.
    Written(Instance, Position),
    /// At the start: the service has written exactly this far, because no power cut has shortened its log.
    WrittenExactly(Instance, Position),
    /// This board has received and synced the log up to here.
    Received(Instance, Position),
    /// That board has sent a receipt for this position.
    Confirmed(Instance, NodeId, Position),
    /// This data is set aside, or is marked so that nothing replaces it.
    Preserved(Instance, Preserve),
    /// The data could not be set aside. The driver tries again.
    NotPreserved(Instance),
    /// At the start, after the notes: the service may have run here without its log, in epochs up to this one.
    RanWithoutLog(Instance, Epoch),
    /// The disk with the data of this instance is missing, so nobody knows what this board has.
    #[doc(hidden)]
    DiskMissing(Instance),
    /// That disk is back, with these states.
    #[doc(hidden)]
    DiskReturned(Instance, Vec<CheckpointId>),
    /// The further disk of this instance is nearly full.
    #[doc(hidden)]
    DiskNearlyFull(Instance),
    /// A received log has grown so much that a start from it may not fit on the disk.
    #[doc(hidden)]
    LogHasGrown,
}

/// Data on this board that the service does not continue from.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Preserve {
    /// The folder of this epoch is older than the copy of the standby.
    OlderFolder(Epoch),
    /// The folder of this epoch has confirmed writes that the next active lacks.
    NewerFolder(Epoch),
    /// This state and the log after it have writes that the active lacks.
    NewerCopy(CheckpointId),
    /// The log after this state has writes that the active may lack. A power cut also causes that doubt.
    DoubtfulCopy(CheckpointId),
}
