//! Why a log could not be read, stored or replayed.

use std::io;
use std::path::PathBuf;

use thiserror::Error;

use super::{INBOX_BYTES_MAX, Position};
use crate::manifest::CkptId;

/// Why a log could not be read, stored or replayed.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum LogError {
    /// The disk of the log returned an error.
    #[error("could not {doing} segment {segment} of the write log: {source}")]
    Io {
        /// The operation that failed, as a verb for the message.
        doing: &'static str,
        /// Which segment.
        segment: CkptId,
        /// The error of the operating system.
        source: io::Error,
    },
    /// The folder of the log, or the one to replay on, cannot be used.
    #[error("could not {doing} {path}: {source}", path = path.display())]
    Folder {
        /// The operation that failed, as a verb for the message.
        doing: &'static str,
        /// Which folder.
        path: PathBuf,
        /// The error of the operating system.
        source: io::Error,
    },
    /// The bytes at this position are not a valid record.
    #[error("the write log is damaged at {at}: a record {why}")]
    Damaged {
        /// Where the record begins.
        at: Position,
        /// What is wrong with the record.
        why: &'static str,
    },
    /// Another release has written the segment.
    #[error(
        "segment {segment} of the write log has the unknown format {format}: update this board"
    )]
    Format {
        /// Which segment.
        segment: CkptId,
        /// The format version in the segment.
        format: u64,
    },
    /// The received records start after the end of the inbox.
    #[error("records at {at} do not continue the write log, which ends at {end}")]
    Gap {
        /// Where the records begin.
        at: Position,
        /// Where the inbox ends.
        end: Position,
    },
    /// The inbox has reached [`INBOX_BYTES_MAX`].
    #[error("the write log has reached {} MiB: a newer snapshot must arrive first", INBOX_BYTES_MAX >> 20)]
    Full,
    /// An earlier write or sync has failed, so nothing is known to be durable.
    #[error("the write log has had a fault of its disk: open it again")]
    Failed,
    /// A change could not be applied. The log is only partly replayed.
    #[error("could not replay the change at {at} on {path}: {source}", path = path.display())]
    Replay {
        /// Where the record of the change begins.
        at: Position,
        /// Which file.
        path: PathBuf,
        /// The error of the operating system.
        source: io::Error,
    },
}

pub(super) fn io_err(doing: &'static str, segment: CkptId) -> impl FnOnce(io::Error) -> LogError {
    move |source| LogError::Io { doing, segment, source }
}
