//! The files of a log: their names, and two ways to read them.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt;
use std::path::Path;

use super::error::io_err;
use super::frames::{self, Decoder, HEADER_BYTES, Header, Index, Place};
use super::record::{self, LENGTH_BYTES, Record};
use super::{Change, LogError, Position, RECORD_BYTES_MAX, SEGMENT_BYTES_MAX, memory};
use crate::chunk::is_zero;
use crate::manifest::CkptId;
use crate::vfs::{OsVfs, Vfs, VfsFile};

/// Reads complete records from one segment of a [`Writer`](super::Writer). Also returns the position after them.
///
/// The records begin at `from`, and end no later than `to`, which the writer must have flushed. The result is at most
/// `bytes_max` long, unless the first record alone is longer. It is empty only if `from` is not before `to`. The
/// position after the last record of a segment is the start of the next segment. Checksums are left to the
/// [`Inbox`](super::Inbox).
///
/// `None` if nothing continues at `from`: the segment was removed or is full, the next write lacks its bytes, or the
/// log broke there.
///
/// # Errors
/// The disk returns an error.
pub fn read(
    folder: &Path,
    from: Position,
    to: Position,
    bytes_max: usize,
) -> Result<Option<(Vec<u8>, Position)>, LogError> {
    if from >= to {
        return Ok(Some((Vec::new(), from)));
    }

    for path in [memory::path(folder, from.state), folder.join(from.state.to_string())] {
        let opened = unless_missing(File::open(path)).map_err(io_err("open", from.state))?;
        let Some(file) = opened else { continue };
        let read = read_in(&file, from, to, bytes_max).map_err(io_err("read", from.state))?;
        if read.is_some() {
            return Ok(read);
        }
    }
    Ok(None)
}

fn read_in(
    file: &File,
    from: Position,
    to: Position,
    bytes_max: usize,
) -> io::Result<Option<(Vec<u8>, Position)>> {
    let sendable = limit(from.state, to).min(SEGMENT_BYTES_MAX - 1);
    let left = file.metadata()?.len().min(sendable).saturating_sub(from.offset);
    let left = usize::try_from(left).unwrap_or(usize::MAX);

    // The first record is read completely, even if it is longer than `bytes_max`.
    let mut bytes = vec![0; left.min(bytes_max.max(LENGTH_BYTES))];
    file.read_exact_at(&mut bytes, from.offset)?;
    let Some(first) = record::length(&bytes).filter(|first| *first <= left) else {
        return Ok(None);
    };
    if first > bytes.len() {
        bytes.resize(first, 0);
        file.read_exact_at(&mut bytes, from.offset)?;
    }

    // Take whole records, up to the end of the segment or the first write without its bytes.
    let (mut taken, mut next) = (0, None);
    while next.is_none()
        && let Some(encoded) = record::first(&bytes[taken..])
        && !record::is_omitted(encoded)
    {
        taken += encoded.len();
        next = record::next_of(encoded);
    }

    bytes.truncate(taken);
    let after = next.map_or(from.after(taken), Position::of);
    Ok((taken > 0).then_some((bytes, after)))
}

/// The segments in a folder, ascending, each with the length of its file. A missing folder has none.
///
/// # Errors
/// The disk returns an error.
pub fn segments(folder: &Path) -> io::Result<Vec<(CkptId, u64)>> {
    let mut all = Vec::new();
    let Some(entries) = unless_missing(fs::read_dir(folder))? else { return Ok(all) };
    for entry in entries {
        let entry = entry?;
        if let Some(id) = entry.file_name().to_str().and_then(id_of)
            && let Some(found) = unless_missing(entry.metadata())?
        {
            all.push((id, found.len()));
        }
    }

    all.sort_unstable();
    Ok(all)
}

/// About how many bytes of records the segments of `from` and of later states have. Their files may be compressed.
#[doc(hidden)]
pub fn record_bytes(folder: &Path, from: CkptId) -> u64 {
    let of_frames = |id| {
        let segment = Segment::open(&OsVfs::at(folder), id).ok()?.filter(Segment::is_compressed)?;
        Some(Header::last_in(&*segment.file, id, 0..segment.len_bytes).ok()??.end())
    };
    let all = segments(folder).unwrap_or_default().into_iter().filter(|(id, _)| *id >= from);
    all.map(|(id, file_bytes)| of_frames(id).unwrap_or(file_bytes)).sum()
}

/// Removes the segments of all states before `id`.
///
/// # Errors
/// The disk returns an error.
pub fn remove_before(folder: &Path, id: CkptId) -> io::Result<()> {
    for (old, _) in segments(folder)?.into_iter().take_while(|(old, _)| *old < id) {
        remove(folder, old)?;
    }
    Ok(())
}

pub(super) fn remove(folder: &Path, id: CkptId) -> io::Result<()> {
    memory::remove(folder, id)?;
    unless_missing(fs::remove_file(folder.join(id.to_string()))).map(drop)
}

/// The state whose segment has this name.
pub(super) fn id_of(name: &str) -> Option<CkptId> {
    let (epoch, seq) = name.split_once('.')?;
    let id = CkptId { epoch: epoch.parse().ok()?, seq: seq.parse().ok()? };
    (id.to_string() == name).then_some(id)
}

/// How much of a segment is before `to`.
pub(super) fn limit(segment: CkptId, to: Position) -> u64 {
    if segment == to.state { to.offset } else { u64::MAX }
}

pub(super) fn unless_missing<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

/// A segment that is open.
#[derive(Debug)]
pub(super) struct Segment {
    pub(super) id: CkptId,
    pub(super) file: Box<dyn VfsFile>,
    /// The length of the file.
    pub(super) len_bytes: u64,
    /// None: the file has the records as they are.
    decoder: Option<Decoder>,
}

/// Where the verified records of a segment end.
pub(super) struct Scanned {
    pub(super) offset: u64,
    /// The next segment, if the last record ends this segment.
    pub(super) next: Option<CkptId>,
}

impl Segment {
    pub(super) fn open(disk: &dyn Vfs, id: CkptId) -> Result<Option<Self>, LogError> {
        Self::reopen(disk, id, None)
    }

    /// `index` is from [`Segment::into_index`]. Since then, the file may only have grown.
    pub(super) fn reopen(
        disk: &dyn Vfs,
        id: CkptId,
        index: Option<Index>,
    ) -> Result<Option<Self>, LogError> {
        let open = || {
            let file = disk.open(&id.to_string())?;
            let (len_bytes, prefix) = (file.len_bytes()?, frames::prefix(id));
            let mut start = vec![0; len_bytes.min(prefix.len() as u64) as usize];
            file.read_at(0, &mut start)?;

            let index = (start == prefix).then(|| index.unwrap_or_else(|| Index::new(id)));
            Ok(Self { id, file, len_bytes, decoder: index.map(Decoder::new).transpose()? })
        };
        unless_missing(open()).map_err(io_err("open", id))
    }

    pub(super) fn is_compressed(&self) -> bool {
        self.decoder.is_some()
    }

    pub(super) fn into_index(self) -> Option<Index> {
        self.decoder.map(|decoder| decoder.index)
    }

    /// Reads bytes of records, and returns how many there were.
    pub(super) fn read(&mut self, offset: u64, into: &mut [u8]) -> Result<usize, LogError> {
        let Some(decoder) = &mut self.decoder else {
            let length = self.len_bytes.saturating_sub(offset).min(into.len() as u64) as usize;
            if length > 0 {
                self.file.read_at(offset, &mut into[..length]).map_err(io_err("read", self.id))?;
            }
            return Ok(length);
        };

        let mut filled = 0;
        while filled < into.len() {
            let records = decoder.records_at(&*self.file, self.len_bytes, offset + filled as u64);
            let records = records.map_err(io_err("read", self.id))?;
            let length = records.len().min(into.len() - filled);
            if length == 0 {
                break;
            }
            into[filled..][..length].copy_from_slice(&records[..length]);
            filled += length;
        }
        Ok(filled)
    }

    /// Where the file has the byte at `offset`. In a compressed file, it is the start of that frame.
    pub(super) fn place_of(&mut self, offset: u64) -> Result<Place, LogError> {
        let Some(decoder) = &mut self.decoder else {
            return Ok(Place { offset, stored_at: offset });
        };
        decoder.place_of(&*self.file, self.len_bytes, offset).map_err(io_err("read", self.id))
    }

    /// Calls `on_change` for each change between two offsets. Stops early at a record with a wrong length or checksum.
    pub(super) fn scan<E: From<LogError>>(
        &mut self,
        from: u64,
        to: u64,
        mut on_change: impl FnMut(Position, Change<'_>) -> Result<(), E>,
    ) -> Result<Scanned, E> {
        self.scan_while(from, to, |at, record| match record {
            Record::Change(change) => on_change(at, change).map(|()| true),
            _ => Ok(true),
        })
    }

    /// As [`Segment::scan`], for all records. It also stops before the first one that `accepts` refuses.
    pub(super) fn scan_while<E: From<LogError>>(
        &mut self,
        from: u64,
        to: u64,
        mut accepts: impl FnMut(Position, Record<'_>) -> Result<bool, E>,
    ) -> Result<Scanned, E> {
        let mut at = Position { state: self.id, offset: from };
        let mut buffer = Vec::new();
        // The least that the next read must get: the next record, or its length if that is unknown.
        let mut wanted = LENGTH_BYTES;

        'reads: loop {
            let left = to.saturating_sub(at.offset);
            buffer.resize(left.min(wanted.max(BUFFER_BYTES) as u64) as usize, 0);
            let length = self.read(at.offset, &mut buffer)?;
            if length < wanted {
                break;
            }

            let mut rest = &buffer[..length];
            while let Some(encoded) = record::first(rest) {
                if !record::verifies(encoded, at) {
                    break 'reads;
                }
                let (record, after) = (record::decode(encoded, at)?, at.after(encoded.len()));
                if !accepts(at, record)? {
                    break 'reads;
                }
                if let Record::Next(id) = record {
                    return Ok(Scanned { offset: after.offset, next: Some(id) });
                }
                (at, rest) = (after, &rest[encoded.len()..]);
            }

            // The buffer ends within a record, or the next length is invalid.
            wanted = match record::length(rest) {
                Some(length) => length,
                None if rest.len() < LENGTH_BYTES => LENGTH_BYTES,
                None => break,
            };
        }
        Ok(Scanned { offset: at.offset, next: None })
    }

    /// Whether the unreadable record at `offset` was written completely, and has changed since.
    pub(super) fn is_damaged_at(&mut self, offset: u64) -> Result<bool, LogError> {
        let place = self.place_of(offset)?;
        let later = Header::last_in(&*self.file, self.id, place.stored_at..self.len_bytes);
        if later.map_err(io_err("read", self.id))?.is_some_and(|header| header.synced() > offset) {
            return Ok(true);
        }

        // A long record has several frames, and the first ones may be intact.
        let mut intact = vec![0; if self.is_compressed() { RECORD_BYTES_MAX } else { 0 }];
        let intact_bytes = self.read(offset, &mut intact)?;
        let is_incomplete = intact_bytes < record::length(&intact[..intact_bytes]).unwrap_or(1);
        if self.is_compressed() && !is_incomplete {
            return Ok(true);
        }
        let unreadable = self.place_of(offset + intact_bytes as u64)?;
        Ok(!self.is_torn_at(unreadable.stored_at)?)
    }

    /// Whether a power cut can explain the unreadable record or frame at this offset of the file: one of its sectors was
    /// never written. Such a sector is behind the end of the file, or has zeros from that offset on.
    fn is_torn_at(&self, offset: u64) -> Result<bool, LogError> {
        let left = self.len_bytes.saturating_sub(offset);
        let mut bytes = vec![0; left.min((RECORD_BYTES_MAX + SECTOR_BYTES) as u64) as usize];
        self.file.read_at(offset, &mut bytes).map_err(io_err("read", self.id))?;

        let length = match self.decoder {
            Some(_) => {
                Header::decode(&bytes, self.id, offset).map_or(HEADER_BYTES, Header::stored_bytes)
            }
            None => record::length(&bytes).unwrap_or(LENGTH_BYTES),
        };
        if length > bytes.len() {
            return Ok(true);
        }

        let in_first_sector = SECTOR_BYTES - offset as usize % SECTOR_BYTES;
        let (first, rest) = bytes.split_at(in_first_sector.min(bytes.len()));
        let further_sectors = length.saturating_sub(first.len()).div_ceil(SECTOR_BYTES);
        Ok(is_zero(first) || rest.chunks(SECTOR_BYTES).take(further_sectors).any(is_zero))
    }

    /// The distance from this offset of the file to the end of the last byte that is not zero.
    pub(super) fn stray_bytes(&self, offset: u64) -> Result<u64, LogError> {
        // Search from the end, past the zeros that the inbox has written ahead.
        let (mut end, mut buffer) = (self.len_bytes, Vec::new());
        while end > offset {
            let start = end.saturating_sub(BUFFER_BYTES as u64).max(offset);
            buffer.resize((end - start) as usize, 0);
            self.file.read_at(start, &mut buffer).map_err(io_err("read", self.id))?;

            if !is_zero(&buffer) {
                let zeros = buffer.iter().rev().take_while(|byte| **byte == 0).count();
                return Ok(end - zeros as u64 - offset);
            }
            end = start;
        }
        Ok(0)
    }
}

/// The size of one read.
const BUFFER_BYTES: usize = 256 << 10;
/// The smallest unit that a disk writes completely or not at all.
const SECTOR_BYTES: usize = 512;
