//! The write log: the changes of a folder since a captured state.
//!
//! A capture is too slow to run at each fsync of a service, so the log records the changes between captures. The log
//! has one *segment* for each state: the file `EPOCH.NUMBER` holds the changes made after that state. A capture *cuts*
//! (rotates) the log: the current segment ends with a record that names the next segment.
//!
//! ```text
//!  changes ──Writer──▶ segments ──read──▶ Inbox ──▶ segments ──replay──▶ restored folder
//!              (active)    │                    (standby)
//!                          └──Touched──▶ what the next capture must read
//! ```
//!
//! A state and the contiguous log after it reproduce the folder at each [`Position`] of that log. The format is in
//! `docs/design/log-format.md`.
//!
//! This module does not see the changes: a file server reports them. It has no network. Checksums detect damage, but they
//! do not prove the sender.

mod change;
mod decompress;
mod error;
mod frames;
mod inbox;
#[doc(hidden)]
pub mod memory;
mod reader;
mod record;
mod replay;
mod segment;
#[doc(hidden)]
pub mod times;
mod touched;
mod writer;

use core::fmt;

use serde::{Deserialize, Serialize};

pub use self::change::{Change, NewEntry, Stamp};
#[doc(hidden)]
pub use self::decompress::decompress;
pub use self::error::LogError;
pub use self::inbox::Inbox;
#[doc(hidden)]
pub use self::reader::{Checker, Reader};
#[doc(hidden)]
pub use self::record::{are_whole, changes_in};
#[doc(hidden)]
pub use self::replay::for_each_change_before;
pub use self::replay::{Replayed, for_each_change, for_each_change_on, replay, replay_from};
#[doc(hidden)]
pub use self::segment::record_bytes;
pub use self::segment::{read, remove_before, segments};
pub(crate) use self::touched::Ranges;
pub use self::touched::Touched;
#[doc(hidden)]
pub use self::writer::RECENT_BYTES_MAX;
pub use self::writer::{Writer, is_lost_and_found};
pub use crate::capture::is_copied_xattr;
use crate::manifest::CkptId;

/// The maximum size of one [`Change::Write`].
pub const WRITE_BYTES_MAX: usize = 1 << 20;
/// Longest record, with its length and its checksum.
pub const RECORD_BYTES_MAX: usize = WRITE_BYTES_MAX + (8 << 10);
/// How much of a segment can be sent. Later records only tell the next capture what has changed.
pub const SEGMENT_BYTES_MAX: u64 = 1 << 30;
/// The maximum size of all segments of an [`Inbox`] together.
pub const INBOX_BYTES_MAX: u64 = 2 << 30;

/// A position between two records. Within one history of states, a greater position is later.
#[derive(
    Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default, Serialize, Deserialize,
)]
pub struct Position {
    /// The state that the segment follows.
    pub state: CkptId,
    /// The offset in the segment, in bytes.
    pub offset: u64,
}

impl Position {
    /// The position of the state itself, before any change.
    pub fn of(state: CkptId) -> Self {
        Self { state, offset: 0 }
    }

    /// Whether another board can replay the log up to here. If not, writes are logged as [`Change::Omitted`].
    pub fn is_sendable(self) -> bool {
        self.state.epoch != 0 && self.offset < SEGMENT_BYTES_MAX
    }

    fn after(self, bytes: usize) -> Self {
        Self { offset: self.offset.saturating_add(bytes as u64), ..self }
    }
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}+{}", self.state, self.offset)
    }
}
