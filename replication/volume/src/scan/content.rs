//! Decides what to read of a file, reads it, and records what its times prove.

use std::ops::Range;
use std::{io, iter};

use hedgerow_replication::manifest::Xattr;

use super::pending::{Pending, WHOLE};
use super::{Scanner, unsettled};
use crate::Result;
use crate::fs::{File, Spot, Status, Type};
use crate::state::{CHUNK, Number, View, chunk_id};
use crate::volume::Slot;

/// What to do with an entry.
#[derive(Default)]
pub(super) struct Plan {
    /// The indexes of the chunks to read.
    chunks: Vec<Range<u64>>,
    /// Only the log says that the other chunks are valid.
    relies_on_log: bool,
    must_open: bool,
}

type Opened = (Option<Box<dyn File>>, Vec<Xattr>);

impl Scanner<'_> {
    pub(super) fn plan(&self, kept: Option<Number>, status: &Status) -> Result<Plan> {
        if status.kind != Type::File {
            return Ok(Plan::default());
        }
        let whole = || Plan {
            chunks: indexes([WHOLE].into(), status.size),
            relies_on_log: false,
            must_open: true,
        };
        let Some(number) = kept else { return Ok(whole()) };
        let size = self.rebuild.editor.node(number)?.map_or(0, |it| it.size);
        let is_unchanged = size == status.size && self.inodes.is_unchanged(number, status)?;
        let Pending { needs_proof, mut ranges } = self.pending(number, status.inode)?;
        if needs_proof && !is_unchanged {
            let is_same_file = self.inodes.inode(number)? == Some(status.inode);
            let Some(noted) = is_same_file.then(|| self.noted_changes(status)).flatten() else {
                return Ok(whole());
            };
            ranges.extend(noted);
        }
        if size != status.size {
            ranges.push(size.min(status.size)..u64::MAX);
        }
        let chunks = indexes(ranges, status.size);
        let relies_on_log = !is_unchanged && chunks != whole().chunks;
        // With its new times in the state, the edit would count as damage.
        if relies_on_log && (self.options.is_edited)(status) {
            return Ok(whole());
        }
        // Attributes are read by path, so an open scan may have got those of another file.
        let must_open =
            !is_unchanged || !chunks.is_empty() || !self.rebuild.editor.xattrs(number)?.is_empty();
        Ok(Plan { relies_on_log, chunks, must_open })
    }

    fn noted_changes(&self, status: &Status) -> Option<Vec<Range<u64>>> {
        let (mut ranges, mut from) = (Vec::new(), 0);
        while from < status.size.div_ceil(CHUNK) {
            let next = (self.options.next_change)(status.inode, status.ctime_ns, from);
            let Range { start, end } = next.filter(|it| it.end > from)?;
            ranges.push(start.saturating_mul(CHUNK)..end.saturating_mul(CHUNK));
            from = end;
        }
        Some(ranges)
    }

    /// The last use of the path. It comes before any edit, so an open scan can leave the name as it was.
    pub(super) fn open(&self, spot: &Spot, status: &Status, plan: &Plan) -> io::Result<Opened> {
        if status.kind != Type::File {
            return Ok((None, self.fs.xattrs(spot)?));
        }
        if !plan.must_open {
            return Ok((None, Vec::new()));
        }
        let file = self.fs.open(spot)?;
        let has_xattrs = file.has_xattrs()?;
        let xattrs = if has_xattrs { self.fs.xattrs(spot)? } else { Vec::new() };
        if file.status()?.inode != status.inode || (has_xattrs && xattrs.is_empty()) {
            return Err(unsettled(spot));
        }
        Ok((Some(file), xattrs))
    }

    pub(super) fn update_file(
        &mut self,
        number: Number,
        spot: &Spot,
        file: &dyn File,
        status: &Status,
        plan: &Plan,
    ) -> Result<()> {
        self.rebuild.editor.resize(number, status.size)?;
        plan.chunks
            .iter()
            .try_for_each(|indexes| self.read(number, spot, file, status, indexes))?;
        // The change time may differ: opening a file without the right to read it changes its mode for a moment.
        let content = |it: &Status| (it.size, it.mtime_ns);
        if !self.options.is_open && content(&file.status()?) != content(status) {
            return Err(unsettled(spot).into());
        }
        let is_recent = status.ctime_ns.abs_diff(self.started_ns) < RECENT_NS;
        // A second write within one tick of the file system's clock would leave the same times.
        if status.ctime_ns >= self.started_ns {
            self.inodes.record_inode(number, status.inode)?;
            // The next scan can record the proof, unless the clock was set back.
            let is_past = is_recent || status.ctime_ns <= self.fs.now_ns()?;
            return if is_past { self.pass_on(number, &Pending::default()) } else { Ok(()) };
        }
        // The times may include a write that is behind the log position, or that is still running.
        if self.options.is_open && (plan.relies_on_log || is_recent) {
            self.mark_unconfirmed(number)?;
        }
        self.inodes.record(number, status)
    }

    /// Hashes the chunks with these indexes.
    fn read(
        &mut self,
        number: Number,
        spot: &Spot,
        file: &dyn File,
        was: &Status,
        indexes: &Range<u64>,
    ) -> Result<()> {
        let (mut left, mut buffer) = (indexes.clone(), [0; CHUNK as usize]);
        let mut next = || {
            let mut zero_chunks = 0_u64;
            while let Some(index) = left.next() {
                self.options.proceed()?;
                let bytes = &mut buffer[..(was.size - index * CHUNK).min(CHUNK) as usize];
                if file.read_at(index * CHUNK, bytes)? < bytes.len() {
                    // After a truncation, the next scan reads all from here on.
                    return if self.options.is_open {
                        Ok(None)
                    } else {
                        Err(unsettled(spot).into())
                    };
                }
                self.read_bytes += bytes.len() as u64;
                if let Some(id) = chunk_id(bytes) {
                    (self.options.on_chunk)(was.inode, Slot::new(number, index), &id, bytes)?;
                    return Ok(Some((index, id)));
                }

                // Only zeros are a reason to ask for holes. Written zeros ask ever more rarely, because ZFS commits its
                // whole pool for each question.
                zero_chunks += 1;
                if zero_chunks.is_power_of_two() {
                    let Some(offset) = file.next_data(left.start * CHUNK)? else { break };
                    if offset / CHUNK > left.start {
                        (left.start, zero_chunks) = (offset / CHUNK, 0);
                    }
                }
            }
            Ok(None)
        };
        self.rebuild.editor.set_chunks(
            number,
            indexes.clone(),
            iter::from_fn(|| next().transpose()),
        )
    }
}

/// The chunks of a file that hold these bytes: ascending, and each once.
fn indexes(mut bytes: Vec<Range<u64>>, size: u64) -> Vec<Range<u64>> {
    bytes.sort_by_key(|it| it.start);
    let chunks = bytes.into_iter().map(|it| it.start / CHUNK..it.end.min(size).div_ceil(CHUNK));
    let mut merged: Vec<Range<u64>> = Vec::new();
    for next in chunks.filter(|it| !it.is_empty()) {
        match merged.last_mut() {
            Some(last) if next.start <= last.end => last.end = last.end.max(next.end),
            _ => merged.push(next),
        }
    }
    merged
}

/// Longer than a tick of the file system's clock, and than one write. Unit tests use less, so that old files occur.
const RECENT_NS: u64 = if cfg!(test) { 5_000_000 } else { 2_000_000_000 };
