//! The write log on a receiving board: verified, contiguous, and durable after each sync.
//!
//! An fsync of the service waits for [`Inbox::append`] and [`Inbox::sync`], so they mostly cost one write and one
//! `fdatasync`. A file that grows needs a commit of the file system's journal too, so zeros are written ahead of the records.
//!
//! A failed sync may leave bytes and names that can be read, but never reach the disk (module [`vfs`](crate::vfs)). Two
//! rules let the next [`Inbox::open`] repair that:
//!
//! - The name of a segment is durable before its first byte is written. So only an empty file may not be durable, and
//!   is created again.
//! - At most [`UNSYNCED_BYTES_MAX`] of a segment are not synced. So only that many bytes at its end may not be durable,
//!   and are written again.

use std::collections::BTreeMap;
use std::fs::{DirBuilder, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::Path;
use std::sync::Arc;

use super::error::io_err;
use super::frames::{Encoder, Place};
use super::record::{self, Record};
use super::segment::{Segment, id_of, unless_missing};
use super::{Change, INBOX_BYTES_MAX, LogError, Position};
use crate::manifest::CkptId;
use crate::vfs::{OsVfs, Vfs, VfsFile};

/// Stores the log that the active board sends. Only one inbox may use a folder at a time.
#[derive(Debug)]
pub struct Inbox {
    disk: Arc<dyn Vfs>,
    end: Position,
    /// The segment of `end`, once it has a file.
    tail: Option<Tail>,
    /// The lengths of all other segments.
    closed: BTreeMap<CkptId, u64>,
    /// Whether new segments are compressed.
    compresses: bool,
    dropped_bytes: u64,
    failed: bool,
}

/// The segment that is being written.
#[derive(Debug)]
struct Tail {
    id: CkptId,
    file: Box<dyn VfsFile>,
    file_bytes: u64,
    /// The end of the records. Only zeros follow.
    end: Place,
    /// The records before this offset are durable.
    synced: u64,
    /// None: the segment is not compressed.
    encoder: Option<Encoder>,
    unsynced_bytes: usize,
    /// Whether the file has grown since the last sync.
    has_grown: bool,
    /// The size of the next preallocation with zeros.
    ahead_bytes: u64,
}

impl Inbox {
    /// Opens the inbox of a board whose newest state is `newest`, and creates the folder if necessary. The contiguous log
    /// after that state is made durable, and the inbox continues at its end.
    ///
    /// # Errors
    /// The disk returns an error, or a segment has an unknown format.
    pub fn open(folder: &Path, newest: CkptId) -> Result<Self, LogError> {
        let failed = |source| LogError::Folder { doing: "create", path: folder.to_owned(), source };
        create_durably(folder).map_err(failed)?;
        Self::open_on(Arc::new(OsVfs::at(folder)), newest)
    }

    /// As [`Inbox::open`], with the segments at the root of `disk`.
    ///
    /// # Errors
    /// As for [`Inbox::open`].
    pub fn open_on(disk: Arc<dyn Vfs>, newest: CkptId) -> Result<Self, LogError> {
        let files = disk.list("").map_err(io_err("look for", newest))?.into_iter();
        let closed = files.filter_map(|file| Some((id_of(&file.name)?, file.len_bytes))).collect();

        let end = Position::of(newest);
        let mut inbox = Self {
            disk,
            end,
            tail: None,
            closed,
            compresses: false,
            dropped_bytes: 0,
            failed: false,
        };
        inbox.enter(newest)?;
        Ok(inbox)
    }

    /// Whether the segments that begin from now on are compressed. [`read`](super::read) and release 0.4.0 cannot read those.
    #[doc(hidden)]
    pub fn set_compression(&mut self, is_on: bool) {
        self.compresses = is_on;
    }

    /// The position after the last appended record. Only [`Inbox::sync`] returns the durable position.
    pub fn end(&self) -> Position {
        self.end
    }

    /// The bytes that were found after the last intact record, and erased. A power cut can leave such bytes, which were
    /// never acknowledged. If there was no power cut, the disk has damaged a record.
    pub fn dropped_bytes(&self) -> u64 {
        self.dropped_bytes
    }

    /// Call this when the board has stored the state `newest`. A log that ends before that state continues at that state.
    pub fn skip_to(&mut self, newest: CkptId) {
        if self.end < Position::of(newest) {
            // The next append or sync reports a failure.
            _ = self.unless_failed(|inbox| inbox.enter(newest));
        }
    }

    /// Verifies and appends complete records that begin at `at`. Records before the end of the inbox are ignored.
    ///
    /// # Errors
    /// The records leave a gap or are damaged, the inbox is full, or the disk returns an error. Open the inbox again then.
    pub fn append(&mut self, mut at: Position, mut bytes: &[u8]) -> Result<(), LogError> {
        // Each round takes the records of one segment.
        loop {
            if at > self.end {
                return Err(LogError::Gap { at, end: self.end });
            }
            let (length, next) = verify(at, bytes)?;

            // Skip the records that the inbox has. An earlier segment is complete.
            let known = if at.state == self.end.state {
                usize::try_from(self.end.offset - at.offset).unwrap_or(length).min(length)
            } else {
                length
            };
            let new = &bytes[known..length];
            if known > 0 && !new.is_empty() {
                // The end of the inbox must be between two of these records.
                verify(self.end, new)?;
            }

            if new.len() as u64 > self.remaining_bytes() {
                return Err(LogError::Full);
            }
            self.unless_failed(|inbox| inbox.write(new, next))?;

            bytes = &bytes[length..];
            match next {
                Some(id) if !bytes.is_empty() => at = Position::of(id),
                _ => return Ok(()),
            }
        }
    }

    /// Makes all appended records durable, and returns the position after them.
    ///
    /// # Errors
    /// The disk returns an error. Open the inbox again then.
    pub fn sync(&mut self) -> Result<Position, LogError> {
        if !self.failed && self.tail.as_ref().is_some_and(Tail::wants_zeros) {
            let remaining_bytes = self.remaining_bytes();
            self.tail.iter_mut().for_each(|tail| tail.preallocate(remaining_bytes));
        }
        self.sync_without_zeros()
    }

    /// As [`Inbox::sync`], when no fsync waits for it. Zeros ahead of such syncs would only double the writes.
    ///
    /// # Errors
    /// As for [`Inbox::sync`].
    #[doc(hidden)]
    pub fn sync_without_zeros(&mut self) -> Result<Position, LogError> {
        self.unless_failed(|inbox| inbox.tail.as_mut().map_or(Ok(()), Tail::sync))?;
        Ok(self.end)
    }

    /// Removes the segments before the state `id`, which the board must have stored. What cannot be removed stays until the
    /// next call.
    pub fn remove_before(&mut self, id: CkptId) {
        let remove = |old: &CkptId| unless_missing(self.disk.remove(&old.to_string())).is_ok();
        self.closed.retain(|old, _| *old >= id || !remove(old));
    }

    /// Runs `act`, unless the disk has failed before.
    fn unless_failed(
        &mut self,
        act: impl FnOnce(&mut Self) -> Result<(), LogError>,
    ) -> Result<(), LogError> {
        if self.failed {
            return Err(LogError::Failed);
        }
        act(self).inspect_err(|_| self.failed = true)
    }

    /// Moves to the segment of the state `id`, and then to the end of the contiguous records that the disk already has.
    fn enter(&mut self, mut id: CkptId) -> Result<(), LogError> {
        loop {
            if let Some(tail) = self.tail.take() {
                self.closed.insert(tail.id, tail.file_bytes.max(tail.end.offset));
            }
            self.end = Position::of(id);

            let Some(mut segment) = Segment::open(&*self.disk, id)? else { return Ok(()) };
            self.closed.remove(&id);
            if segment.len_bytes == 0 {
                // The name of an empty file may not be durable, so the next write creates it again.
                return self.disk.remove(&id.to_string()).map_err(io_err("remove", id));
            }

            let found = segment.scan(0, u64::MAX, |_, _| Ok::<_, LogError>(()))?;
            // A damaged record takes the other records of its frame along.
            let end = segment.place_of(found.offset)?;
            let stray_bytes = segment.stray_bytes(end.stored_at)?;
            let encoder = segment.is_compressed().then(Encoder::new).transpose();
            let encoder = encoder.map_err(io_err("open", id))?;
            let tail =
                Tail { file_bytes: segment.len_bytes, end, encoder, ..Tail::new(id, segment.file) };
            self.tail.insert(tail).repair(stray_bytes).map_err(io_err("repair", id))?;
            self.dropped_bytes += stray_bytes;
            self.end.offset = end.offset;

            let Some(next) = found.next.filter(|_| end.offset == found.offset) else {
                return Ok(());
            };
            id = next;
        }
    }

    /// Appends verified records. `next` is the id of the next segment, if the last record ends this segment.
    fn write(&mut self, bytes: &[u8], next: Option<CkptId>) -> Result<(), LogError> {
        if bytes.is_empty() {
            return Ok(());
        }

        let id = self.end.state;
        let is_long = INBOX_BYTES_MAX - self.remaining_bytes() > LONG_LOG_BYTES;
        let tail = match &mut self.tail {
            Some(tail) => tail,
            none => {
                // The name is durable before the first byte, so that only an empty file can be lost.
                let file = self.disk.create(&id.to_string()).map_err(io_err("create", id))?;
                self.disk.sync_folder("").map_err(io_err("create", id))?;
                none.insert(Tail::new(id, file))
            }
        };

        if self.compresses && tail.end.stored_at == 0 {
            tail.encoder = Some(Encoder::new().map_err(io_err("create", id))?);
        }
        tail.encoder.iter_mut().for_each(|encoder| encoder.has_short_blocks = is_long);
        tail.append(bytes)?;
        self.end = self.end.after(bytes.len());

        // A later sync covers only the next segment.
        let Some(next) = next else { return Ok(()) };
        tail.sync()?;
        self.enter(next)
    }

    /// How many bytes may be appended.
    fn remaining_bytes(&self) -> u64 {
        let closed = self.closed.values().map(|len| FILE_BYTES_MIN.max(*len));
        let stored_bytes = self.tail.as_ref().map_or(0, |tail| tail.end.stored_at);
        let open_bytes = self.end.offset.max(stored_bytes);
        INBOX_BYTES_MAX.saturating_sub(closed.fold(open_bytes, u64::saturating_add))
    }
}

impl Tail {
    fn new(id: CkptId, file: Box<dyn VfsFile>) -> Self {
        Self {
            id,
            file,
            file_bytes: 0,
            end: Place { offset: 0, stored_at: 0 },
            synced: 0,
            encoder: None,
            unsynced_bytes: 0,
            has_grown: false,
            ahead_bytes: ZEROS.len() as u64,
        }
    }

    fn append(&mut self, records: &[u8]) -> Result<(), LogError> {
        let (id, end, synced) = (self.id, self.end, self.synced);
        let frames = self.encoder.as_mut().map(|it| it.encode((id, end), synced, records));
        let frames = frames.transpose().map_err(io_err("write", id))?;

        // `repair` writes only so many bytes again, so no more may be unsynced.
        for piece in frames.as_deref().unwrap_or(records).chunks(UNSYNCED_BYTES_MAX) {
            if self.unsynced_bytes + piece.len() > UNSYNCED_BYTES_MAX {
                self.sync()?;
            }
            self.write(self.end.stored_at, piece).map_err(io_err("write", id))?;
            self.end.stored_at += piece.len() as u64;
        }
        self.end.offset += records.len() as u64;
        Ok(())
    }

    fn write(&mut self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.file.write_at(offset, bytes)?;

        let end = offset + bytes.len() as u64;
        self.has_grown |= end > self.file_bytes;
        self.file_bytes = self.file_bytes.max(end);
        self.unsynced_bytes += bytes.len();
        Ok(())
    }

    /// Preallocation with zeros speeds up many small syncs. For bulk data it would only double the writes.
    fn wants_zeros(&self) -> bool {
        self.has_grown && self.unsynced_bytes < BULK_BYTES_MIN
    }

    fn preallocate(&mut self, remaining_bytes: u64) {
        // The zeros only save time, so a full disk is not a failure yet.
        _ = self.write_zeros(self.file_bytes, self.ahead_bytes.min(remaining_bytes));
        self.ahead_bytes = AHEAD_BYTES_MAX.min(self.ahead_bytes * 2);
    }

    fn write_zeros(&mut self, offset: u64, length: u64) -> io::Result<()> {
        let end = offset + length;
        for at in (offset..end).step_by(ZEROS.len()) {
            self.write(at, &ZEROS[..(end - at).min(ZEROS.len() as u64) as usize])?;
        }
        Ok(())
    }

    fn sync(&mut self) -> Result<(), LogError> {
        if self.unsynced_bytes > 0 {
            self.file.sync_data().map_err(io_err("sync", self.id))?;
        }
        (self.synced, self.unsynced_bytes, self.has_grown) = (self.end.offset, 0, false);
        Ok(())
    }

    /// Makes the records durable. Erases the bytes after them, so that these never become part of later
    /// records.
    fn repair(&mut self, stray_bytes: u64) -> io::Result<()> {
        // After a failed sync, bytes can be readable without ever reaching the disk. So they are written again.
        let end = self.end.stored_at;
        let start = end.saturating_sub(UNSYNCED_BYTES_MAX as u64);
        let mut maybe_unsynced = vec![0; (end - start) as usize];
        self.file.read_at(start, &mut maybe_unsynced)?;
        self.write(start, &maybe_unsynced)?;

        self.write_zeros(end, stray_bytes)?;
        (self.synced, self.unsynced_bytes) = (self.end.offset, 0);
        self.file.sync_data()
    }
}

/// Checks records up to the end of their segment. Returns their length, and the id of the next segment if this one
/// ends.
fn verify(from: Position, bytes: &[u8]) -> Result<(usize, Option<CkptId>), LogError> {
    let mut length = 0;
    while length < bytes.len() {
        let at = from.after(length);
        let encoded =
            record::first(&bytes[length..]).filter(|encoded| record::verifies(encoded, at));
        let encoded =
            encoded.ok_or(LogError::Damaged { at, why: "does not match its checksum" })?;
        length += encoded.len();

        match record::decode(encoded, at)? {
            Record::Next(id) => return Ok((length, Some(id))),
            Record::Change(Change::Omitted { .. }) => {
                return Err(LogError::Damaged { at, why: "is a write without its bytes" });
            }
            Record::Begin | Record::Time(_) | Record::Change(_) => {}
        }
    }
    Ok((length, None))
}

/// Creates the folder and syncs its ancestors. An earlier process may have created any of them without a sync.
fn create_durably(folder: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(folder)?;

    let real = folder.canonicalize()?;
    let device = real.metadata()?.dev();
    for ancestor in real.ancestors().skip(1) {
        match File::open(ancestor) {
            Ok(ancestor) if ancestor.metadata()?.dev() == device => ancestor.sync_all()?,
            // This user cannot have created an ancestor on another disk, or in an inaccessible folder.
            Ok(_) => break,
            Err(error) if error.kind() == ErrorKind::PermissionDenied => break,
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

/// An append syncs by itself before more than this is unsynced.
const UNSYNCED_BYTES_MAX: usize = 4 << 20;
/// A usual log is shorter, because a state follows after 32 MiB.
const LONG_LOG_BYTES: u64 = 80 << 20;
/// No zeros are written ahead of a sync of this size.
const BULK_BYTES_MIN: usize = 128 << 10;
/// The maximum number of zeros that are written at once. One fsync of the service waits for them.
const AHEAD_BYTES_MAX: u64 = 1 << 20;
/// A segment counts as at least this long, which limits the number of files.
const FILE_BYTES_MIN: u64 = 256 << 10;
static ZEROS: [u8; 16 << 10] = [0; 16 << 10];
