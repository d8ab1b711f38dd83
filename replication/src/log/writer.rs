//! The log of the active board: plain files, buffered, never synced. Its newest records can be in [memory].
//!
//! The active board keeps the folder itself durable. This log only serves the receiving boards and the next capture, so
//! it may be lost at any time. The log is then *broken* until the next state starts a new segment.

use std::fs::{DirBuilder, File};
use std::io;
use std::os::unix::fs::{DirBuilderExt, FileExt};
use std::path::{Path, PathBuf};

use rustix::fs::fstatvfs;

use super::memory::{self, Memory};
use super::record::{self, Record};
use super::segment::{remove, segments};
use super::{Change, Position, SEGMENT_BYTES_MAX, is_copied_xattr};
use crate::capture::LOST_AND_FOUND;
use crate::manifest::CkptId;

/// Appends the changes of one folder to its log.
#[derive(Debug)]
pub struct Writer {
    folder: PathBuf,
    /// `None` while the log is broken.
    open: Option<Open>,
    last_cut: Option<CkptId>,
    uses_memory: bool,
}

/// The segment that takes new records. A segment is the file with the changes between two states.
#[derive(Debug)]
struct Open {
    file: File,
    flushed: Position,
    buffer: Vec<u8>,
    /// The last records before `flushed`, see [`Writer::take_recent`].
    recent: Vec<u8>,
    omits_bytes: bool,
    /// The time in the last [`Record::Time`].
    second: Option<u64>,
    memory: Memory,
    uses_memory: bool,
}

impl Writer {
    /// Creates the folder, and removes the segments of earlier writers. The log counts as broken until the first `cut`.
    ///
    /// # Errors
    /// The disk returns an error.
    pub fn new(folder: &Path) -> io::Result<Self> {
        DirBuilder::new().recursive(true).mode(0o700).create(folder)?;
        for (id, _) in segments(folder)? {
            remove(folder, id)?;
        }
        memory::remove_summaries(folder)?;
        Ok(Self { folder: folder.to_owned(), open: None, last_cut: None, uses_memory: false })
    }

    /// Logs a change that was made. What is not part of a state is left out: attributes of the board, and `lost+found`.
    ///
    /// A fault of the disk, a segment that has grown without a capture, or a change that no record can hold breaks the log.
    pub fn append(&mut self, change: &Change<'_>) {
        let Some(open) = &mut self.open else { return };
        if matches!(change, Change::Xattr { name, .. } if !is_copied_xattr(name)) {
            return;
        }

        let is_logged = if change.paths().any(is_lost_and_found) {
            // A link or a rename that involves `lost+found` cannot be replayed, because no copy has that folder.
            !matches!(change, Change::Link { .. } | Change::Rename { .. })
        } else {
            change.defect().is_none() && open.push_change(*change)
        };
        if !is_logged {
            self.abandon();
        }
    }

    /// Says in which unix second the next changes are made. A restore can stop here, so call it only between two calls of
    /// the service.
    #[doc(hidden)]
    pub fn set_time(&mut self, unix: u64) {
        let Some(open) = &mut self.open else { return };
        if open.second.replace(unix) != Some(unix) && !open.push(&Record::Time(unix)) {
            self.abandon();
        }
    }

    /// Writes all changes to the files, and returns the position after them. `None` if the log is broken.
    pub fn flush(&mut self) -> Option<Position> {
        if self.open.as_mut().is_some_and(|open| !open.flush()) {
            self.abandon();
        }
        self.flushed()
    }

    /// The position up to which the changes are in the files. `None` if the log is broken.
    pub fn flushed(&self) -> Option<Position> {
        self.open.as_ref().map(|open| open.flushed)
    }

    /// Flushes, and returns the records since the last call, with their position. Of more than [`RECENT_BYTES_MAX`], only the
    /// last ones or none are left. `None` if they cannot be sent.
    #[doc(hidden)]
    pub fn take_recent(&mut self) -> Option<(Position, Vec<u8>)> {
        let end = self.flush()?;
        let records = std::mem::take(&mut self.open.as_mut()?.recent);
        let at = Position { offset: end.offset - records.len() as u64, ..end };
        (end.is_sendable() && !self.omits_bytes()).then_some((at, records))
    }

    /// Rotates the log: ends the current segment, and begins the segment of the new state `id`. This repairs a broken
    /// log.
    ///
    /// An `id` that is not greater than the last one breaks the log, since a position must never have two meanings.
    /// An `id` of epoch 0 is not a real state. No other segment links to its segment, which only serves
    /// [`Touched`](super::Touched).
    pub fn cut(&mut self, id: CkptId) {
        // The log is broken from here on, until the new segment is open.
        let previous = self.open.take();

        let is_state = id.epoch != 0;
        if is_state && self.last_cut.is_some_and(|last| id <= last) {
            return;
        }
        self.last_cut = self.last_cut.max(Some(id));

        if !is_state {
            drop(previous);
            // Captures that fail repeatedly must not fill the disk, so all segments of epoch 0 are removed.
            _ = super::remove_before(&self.folder, CkptId { epoch: 1, seq: 0 });
        } else if let Some(previous) = previous {
            previous.end_before(id);
        }

        self.open = Open::create(&self.folder, id).ok();
        self.use_memory(self.uses_memory);
    }

    /// Sets whether further records go to the [memory](super::memory), as far as they fit.
    #[doc(hidden)]
    pub fn use_memory(&mut self, is_on: bool) {
        self.uses_memory = is_on;
        if let Some(open) = &mut self.open {
            open.uses_memory = is_on;
        }
    }

    /// Logs the writes in the rest of this segment as [`Change::Omitted`]. [`read`](super::read) ends before the first
    /// of them, so only the next state can carry them. [`Position::is_sendable`] does not show this.
    #[doc(hidden)]
    pub fn omit_bytes(&mut self) {
        if let Some(open) = &mut self.open {
            open.omits_bytes = true;
        }
    }

    /// Whether [`Writer::omit_bytes`] was called for the open segment.
    #[doc(hidden)]
    pub fn omits_bytes(&self) -> bool {
        self.open.as_ref().is_some_and(|open| open.omits_bytes)
    }

    /// Breaks the log. Call it after a change that cannot be logged.
    pub fn abandon(&mut self) {
        if let Some(open) = self.open.take().filter(|open| open.flushed.offset > LONG_BYTES) {
            // The next state needs the space. If this fails, the file is removed after that state.
            _ = remove(&self.folder, open.flushed.state);
        }
    }
}

impl Open {
    /// Creates the empty segment for the changes after the state `id`.
    fn create(folder: &Path, id: CkptId) -> io::Result<Self> {
        Ok(Self {
            file: memory::create(&folder.join(id.to_string()))?,
            flushed: Position::of(id),
            buffer: Vec::new(),
            recent: Vec::new(),
            omits_bytes: false,
            second: None,
            memory: Memory::new(folder),
            uses_memory: false,
        })
    }

    /// Closes the segment with a record that leads readers to the segment of the state `next`.
    fn end_before(mut self, next: CkptId) {
        // After a failure the segment has no `Next` record, so readers see that the log broke there.
        _ = self.push(&Record::Next(next)) && self.flush();
    }

    /// Appends a change. A write that cannot be sent is logged without its bytes. False if the log breaks.
    fn push_change(&mut self, mut change: Change<'_>) -> bool {
        if let Change::Write { path, inode, offset, bytes, .. } = change
            && (self.omits_bytes || !self.end().is_sendable())
        {
            change = Change::Omitted { path, inode, offset, length: bytes.len() as u64 };
        }
        self.push(&Record::Change(change))
    }

    /// False if the log breaks.
    fn push(&mut self, record: &Record<'_>) -> bool {
        // An empty segment stays empty, so that its start means "no change since the state".
        if self.end().offset == 0 {
            record::encode(&Record::Begin, self.end(), &mut self.buffer);
        }
        record::encode(record, self.end(), &mut self.buffer);

        if self.end().offset > FILE_BYTES_MAX {
            return false;
        }
        self.buffer.len() < BUFFER_BYTES || self.flush()
    }

    /// False if the log breaks.
    fn flush(&mut self) -> bool {
        let is_written = self.buffer.is_empty() || self.write_buffer().is_ok();
        let before = self.flushed;
        self.flushed = self.end();
        if self.recent.len() + self.buffer.len() <= RECENT_BYTES_MAX {
            self.recent.extend(&self.buffer);
        } else {
            self.recent.clear();
        }
        self.buffer.clear();

        let is_check_due = before.offset / LONG_BYTES != self.flushed.offset / LONG_BYTES;
        is_written && (!is_check_due || self.leaves_space())
    }

    fn write_buffer(&mut self) -> io::Result<()> {
        // Records that are never sent would stay in memory.
        let is_sent = !self.omits_bytes && self.end().is_sendable();
        if self.uses_memory && is_sent && self.memory.store(self.flushed, &self.buffer)? {
            // The length of the segment tells a restarted agent how far the log has come.
            return self.file.set_len(self.end().offset);
        }
        self.file.write_all_at(&self.buffer, self.flushed.offset)
    }

    /// The log must not fill the disk of the service.
    fn leaves_space(&self) -> bool {
        let free = fstatvfs(&self.file).map(|disk| disk.f_bavail.saturating_mul(disk.f_frsize));
        !free.is_ok_and(|free| free < self.flushed.offset * FREE_FACTOR)
    }

    fn end(&self) -> Position {
        self.flushed.after(self.buffer.len())
    }
}

/// Whether `path` is the top-level `lost+found`, or is in it. States and logs exclude these entries.
pub fn is_lost_and_found(path: &[u8]) -> bool {
    path.split(|byte| *byte == b'/').next() == Some(LOST_AND_FOUND.as_bytes())
}

/// The limit of [`Writer::take_recent`].
#[doc(hidden)]
pub const RECENT_BYTES_MAX: usize = 60 << 10;
/// A buffer of this size is written without a call of [`Writer::flush`].
const BUFFER_BYTES: usize = 256 << 10;
/// A longer segment breaks the log. The part that cannot be sent holds about a million writes.
const FILE_BYTES_MAX: u64 = SEGMENT_BYTES_MAX + (64 << 20);
/// The free space is checked each time that a segment has grown by this many bytes.
const LONG_BYTES: u64 = 64 << 20;
/// The free space must be at least this multiple of the segment's length.
const FREE_FACTOR: u64 = 4;
