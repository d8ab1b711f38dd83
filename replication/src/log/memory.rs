//! Keeps the newest records of a [`Writer`](super::Writer) in memory, so that the active writes each byte to its disk once.
//!
//! The records are needed only until the targets have them. The next capture needs only their *summary*: the same
//! records without the bytes of writes. In the folder of the log:
//!
//! ```text
//! EPOCH.NUMBER           the segment, at its full length. It has holes where records are in memory
//! memory/EPOCH.NUMBER    those records, at the same offsets. `memory` is a link to a folder on tmpfs
//! EPOCH.NUMBER.summary   for each of them: start:u64 end:u64 record
//! ```
//!
//! A record never moves. If the targets lag and the memory is full, later records go to the segment itself.

use std::fs::{self, File, OpenOptions};
use std::io::{self, BufReader, Read as _, Write as _};
use std::ops::Range;
use std::os::unix::fs::{FileExt as _, MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use rustix::fs::{FallocateFlags, fallocate};

use super::record::{self, LENGTH_BYTES, Record};
use super::segment::{segments, unless_missing};
use super::{Change, Position};
use crate::manifest::CkptId;

/// The name of the link, in the folder of a log.
pub const LINK: &str = "memory";
/// The extension of the file with a summary.
const SUMMARY: &str = "summary";
/// The most memory for all segments of one log.
const BYTES_MAX: u64 = 4 << 20;

/// The records of the open segment that are in memory.
#[derive(Debug)]
pub(super) struct Memory {
    folder: PathBuf,
    /// The records and their summary. Both files are created with the first record.
    files: Option<(File, File)>,
    /// The log takes at most this much memory. It takes less after a [`release`].
    used_bytes: u64,
}

impl Memory {
    pub(super) fn new(folder: &Path) -> Self {
        Self { folder: folder.to_owned(), files: None, used_bytes: BYTES_MAX }
    }

    /// Stores whole records that begin at `at`. Returns false if they do not fit, and must go to the disk.
    pub(super) fn store(&mut self, at: Position, records: &[u8]) -> io::Result<bool> {
        let length = records.len() as u64;
        if self.used_bytes + length > BYTES_MAX {
            self.used_bytes = used_bytes(&self.folder).unwrap_or(BYTES_MAX);
        }
        if self.used_bytes + length > BYTES_MAX {
            return Ok(false);
        }

        if self.files.is_none() {
            let Ok(file) = create(&path(&self.folder, at.state)) else { return Ok(false) };
            self.files = Some((file, create(&summary_path(&self.folder, at.state))?));
        }
        let (file, summary) = self.files.as_mut().expect("they have just been created");

        if file.write_all_at(records, at.offset).is_err() {
            // A reader must not find half a record.
            return file.set_len(at.offset).map(|()| false);
        }
        self.used_bytes += length;
        summary.write_all(&summarize(at, records))?;
        Ok(true)
    }
}

/// The entries of a summary.
fn summarize(mut at: Position, mut records: &[u8]) -> Vec<u8> {
    let mut summary = Vec::new();
    while let Some(encoded) = record::first(records)
        && let Ok(mut record) = record::decode(encoded, at)
    {
        if let Record::Change(Change::Write { path, inode, offset, bytes, .. }) = record {
            let length = bytes.len() as u64;
            record = Record::Change(Change::Omitted { path, inode, offset, length });
        }

        let end = at.after(encoded.len());
        summary.extend([at.offset, end.offset].map(u64::to_le_bytes).as_flattened());
        record::encode(&record, at, &mut summary);
        (at, records) = (end, &records[encoded.len()..]);
    }
    summary
}

/// Reads the summary of one segment.
pub(super) struct Summary {
    /// None if no record of the segment was in memory.
    file: Option<BufReader<File>>,
    encoded: Vec<u8>,
}

impl Summary {
    pub(super) fn open(folder: &Path, id: CkptId) -> io::Result<Self> {
        let file = unless_missing(File::open(summary_path(folder, id)))?;
        Ok(Self { file: file.map(BufReader::new), encoded: Vec::new() })
    }

    /// Advances to the next entry, and returns the offsets of its record in the segment. None at the end, and after damage:
    /// the reader then meets a hole in the segment.
    pub(super) fn next_entry(&mut self) -> Option<Range<u64>> {
        let file = self.file.as_mut()?;
        let (mut offsets, mut prefix) = ([[0; 8]; 2], [0; LENGTH_BYTES]);
        file.read_exact(offsets.as_flattened_mut()).ok()?;
        file.read_exact(&mut prefix).ok()?;

        self.encoded.resize(record::length(&prefix)?, 0);
        let (head, rest) = self.encoded.split_at_mut(LENGTH_BYTES);
        head.copy_from_slice(&prefix);
        file.read_exact(rest).ok()?;

        let [start, end] = offsets.map(u64::from_le_bytes);
        Some(start..end)
    }

    /// The record of that entry, if it is intact and was written for this position.
    pub(super) fn record(&self, at: Position) -> Option<Record<'_>> {
        record::verifies(&self.encoded, at).then(|| record::decode(&self.encoded, at).ok())?
    }
}

/// Frees the memory of the records before `end`. They can no longer be [read](super::read).
///
/// # Errors
/// The folder cannot be read.
pub fn release(folder: &Path, end: Position) -> io::Result<()> {
    for (id, _) in segments(&folder.join(LINK))? {
        if id < end.state {
            unless_missing(fs::remove_file(path(folder, id)))?;
        } else if id == end.state && end.offset > 0 {
            let file = File::options().write(true).open(path(folder, id))?;
            fallocate(file, FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE, 0, end.offset)?;
        }
    }
    Ok(())
}

/// Whether the disk lacks records of the log after the state `id`, so that it cannot be replayed.
pub fn was_used_after(folder: &Path, id: CkptId) -> bool {
    let mut later = segments(folder).unwrap_or_default().into_iter().filter(|it| it.0 >= id);
    later.any(|(id, _)| summary_path(folder, id).exists())
}

/// The file with the records of a segment that are in memory.
pub fn path(folder: &Path, id: CkptId) -> PathBuf {
    folder.join(LINK).join(id.to_string())
}

/// Removes what belongs to a segment, apart from its own file.
pub(super) fn remove(folder: &Path, id: CkptId) -> io::Result<()> {
    unless_missing(fs::remove_file(path(folder, id)))?;
    unless_missing(fs::remove_file(summary_path(folder, id))).map(drop)
}

/// Removes all summaries. An agent of release 0.4.0 removes only their segments.
pub(super) fn remove_summaries(folder: &Path) -> io::Result<()> {
    for entry in fs::read_dir(folder)? {
        let path = entry?.path();
        if path.extension().is_some_and(|it| it == SUMMARY) {
            unless_missing(fs::remove_file(path))?;
        }
    }
    Ok(())
}

fn summary_path(folder: &Path, id: CkptId) -> PathBuf {
    folder.join(format!("{id}.{SUMMARY}"))
}

fn used_bytes(folder: &Path) -> io::Result<u64> {
    // The agent may remove a file meanwhile.
    let files = fs::read_dir(folder.join(LINK))?.filter_map(|entry| entry.ok()?.metadata().ok());
    Ok(files.map(|file| file.blocks() * 512).sum())
}

/// Only this user may read the file, because the changes may contain secrets of the service.
pub(super) fn create(path: &Path) -> io::Result<File> {
    OpenOptions::new().write(true).create_new(true).mode(0o600).open(path)
}
