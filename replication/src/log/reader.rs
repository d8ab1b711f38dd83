//! Reads parts of a received log again, at any position.

use std::collections::BTreeMap;
use std::fs::File;
use std::num::NonZeroU64;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use rustix::fs::{Advice, fadvise};

use super::frames::Index;
use super::segment::{Segment, limit};
use super::{LogError, Position, RECORD_BYTES_MAX};
use crate::manifest::CkptId;
use crate::vfs::{OsVfs, Vfs};

/// Reads bytes of records. It has one segment open, and remembers where the frames of the others are.
#[doc(hidden)]
#[derive(Debug)]
pub struct Reader {
    disk: Arc<dyn Vfs>,
    open: Option<Segment>,
    indexes: BTreeMap<CkptId, Index>,
}

impl Reader {
    /// The segments are at the root of `disk`.
    pub fn new(disk: Arc<dyn Vfs>) -> Self {
        Self { disk, open: None, indexes: BTreeMap::new() }
    }

    /// Fills `into` with the bytes at a position. It verifies no record.
    ///
    /// # Errors
    /// The disk returns an error, or the log no longer has those bytes.
    pub fn read(&mut self, at: Position, into: &mut [u8]) -> Result<(), LogError> {
        let mut segment = match self.open.take() {
            Some(segment) if segment.id == at.state => segment,
            other => {
                self.indexes.extend(other.and_then(|it| Some((it.id, it.into_index()?))));
                let index = self.indexes.remove(&at.state);
                Segment::reopen(&*self.disk, at.state, index)?.ok_or(changed(at))?
            }
        };

        let length = segment.read(at.offset, into)?;
        self.open = Some(segment);
        if length < into.len() { Err(changed(at)) } else { Ok(()) }
    }
}

/// Verifies a log slice by slice, from the disk and not from the page cache. It works beside an open
/// [`Inbox`](super::Inbox), and only as long as that stays open.
#[doc(hidden)]
#[derive(Debug, Default)]
pub struct Checker {
    /// The index of the segment that was checked last.
    last: Option<(CkptId, Index)>,
}

impl Checker {
    /// Reads a slice of the records in `folder`, which are synced up to `end`. Returns where the next slice begins:
    /// `end`, after the last.
    ///
    /// # Errors
    /// A record is damaged or missing. Open the inbox again then: it ends before that record.
    pub fn check_slice(
        &mut self,
        folder: &Path,
        from: Position,
        end: Position,
    ) -> Result<Position, LogError> {
        if from >= end {
            return Ok(from);
        }

        let index = self.last.take().filter(|(id, _)| *id == from.state).map(|(_, index)| index);
        let open =
            |index| Segment::reopen(&OsVfs::at(folder), from.state, index)?.ok_or(changed(from));
        let mut cached = open(index)?;

        // The longest record fits, so only damage prevents progress.
        let to = (from.offset + RECORD_BYTES_MAX as u64).min(limit(from.state, end));
        let stored = cached.place_of(from.offset)?.stored_at..cached.place_of(to)?.stored_at;
        reload(&folder.join(from.state.to_string()), stored);

        let mut segment = open(cached.into_index())?;
        let found = segment.scan(from.offset, to, |_, _| Ok::<_, LogError>(()))?;
        self.last = segment.into_index().map(|index| (from.state, index));

        let next = found.next.map_or(Position { offset: found.offset, ..from }, Position::of);
        if next == from { Err(changed(from)) } else { Ok(next.min(end)) }
    }
}

fn changed(at: Position) -> LogError {
    LogError::Damaged { at, why: "has changed on the disk" }
}

/// Makes the kernel read a range of a file from the disk again. The rest stays in the page cache, for a takeover.
fn reload(path: &Path, bytes: Range<u64>) {
    // The kernel keeps a folio that the range covers only in part.
    let start = bytes.start / FOLIO_BYTES_MAX * FOLIO_BYTES_MAX;
    let length =
        NonZeroU64::new(bytes.end.max(start + 1).next_multiple_of(FOLIO_BYTES_MAX) - start);
    if let Ok(file) = File::open(path) {
        let _ = fadvise(&file, start, length, Advice::DontNeed);
        let _ = fadvise(&file, start, length, Advice::WillNeed);
    }
}

/// The largest unit of the page cache, with pages of 4 KiB.
const FOLIO_BYTES_MAX: u64 = 2 << 20;
