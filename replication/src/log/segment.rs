//! The files of a log: their names, and two ways to read them.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt;
use std::path::Path;

use super::error::name;
use super::record::{self, LENGTH_BYTES, Record};
use super::{Change, LogError, Position, SEGMENT_BYTES_MAX};
use crate::chunk::is_zero;
use crate::manifest::CkptId;
use crate::vfs::{Vfs, VfsFile};

/// Whole records of one segment of a [`Writer`](super::Writer), and the position behind them.
///
/// They begin at `from`, and end at `to` at the latest, which the writer must have flushed. They are at most `bytes_max`
/// long, unless the first one alone is longer. They are empty only if `from` is not before `to`. Behind the last record of a
/// segment comes the start of the next one. No checksum is computed: the [`Inbox`](super::Inbox) does that.
///
/// `None` if nothing continues at `from`: the segment was removed or is full, or the log broke there.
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
    let file = match File::open(folder.join(from.state.to_string())) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        file => file.map_err(name("open", from.state))?,
    };
    read_in(&file, from, to, bytes_max).map_err(name("read", from.state))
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
    let mut bytes = vec![0; left.min(bytes_max.max(LENGTH_BYTES))];
    file.read_exact_at(&mut bytes, from.offset)?;
    let Some(first) = record::length(&bytes).filter(|first| *first <= left) else {
        return Ok(None);
    };
    if first > bytes.len() {
        bytes.resize(first, 0);
        file.read_exact_at(&mut bytes, from.offset)?;
    }
    let (mut taken, mut next) = (0, None);
    while next.is_none()
        && let Some(whole) = record::first(&bytes[taken..])
    {
        taken += whole.len();
        next = record::next_of(whole);
    }
    bytes.truncate(taken);
    Ok(Some((bytes, next.map_or(from.after(taken), Position::of))))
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

/// Removes the segments of all states before `id`.
///
/// # Errors
/// The disk returns an error.
pub fn remove_before(folder: &Path, id: CkptId) -> io::Result<()> {
    for (old, _) in segments(folder)?.into_iter().take_while(|(old, _)| *old < id) {
        unless_missing(fs::remove_file(folder.join(old.to_string())))?;
    }
    Ok(())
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
    pub(super) len_bytes: u64,
}

/// Where the verified records of a segment end.
pub(super) struct Scanned {
    pub(super) offset: u64,
    /// The state that the last of them names.
    pub(super) next: Option<CkptId>,
}

impl Segment {
    pub(super) fn open(disk: &dyn Vfs, id: CkptId) -> Result<Option<Self>, LogError> {
        let found = unless_missing(disk.open(&id.to_string())).map_err(name("open", id))?;
        let Some(file) = found else { return Ok(None) };
        Ok(Some(Self { id, len_bytes: file.len_bytes().map_err(name("open", id))?, file }))
    }

    /// Hands each change between two offsets to `then`. It ends early at bytes that do not verify.
    pub(super) fn scan(
        &self,
        from: u64,
        to: u64,
        mut then: impl FnMut(Position, Change<'_>) -> Result<(), LogError>,
    ) -> Result<Scanned, LogError> {
        let mut at = Position { state: self.id, offset: from };
        let mut buffer = Vec::new();
        let mut wanted = LENGTH_BYTES;
        loop {
            let left = to.min(self.len_bytes).saturating_sub(at.offset);
            if left < wanted as u64 {
                return Ok(Scanned { offset: at.offset, next: None });
            }
            buffer.resize(left.min(wanted.max(BUFFER_BYTES) as u64) as usize, 0);
            self.file.read_at(at.offset, &mut buffer).map_err(name("read", self.id))?;
            let mut rest = buffer.as_slice();
            while let Some(whole) = record::first(rest) {
                if !record::verifies(whole, at) {
                    return Ok(Scanned { offset: at.offset, next: None });
                }
                let behind = at.after(whole.len());
                match record::decode(whole, at)? {
                    Record::Begin => {}
                    Record::Change(change) => then(at, change)?,
                    Record::Next(id) => {
                        return Ok(Scanned { offset: behind.offset, next: Some(id) });
                    }
                }
                (at, rest) = (behind, &rest[whole.len()..]);
            }
            wanted = match record::length(rest) {
                Some(length) => length,
                None if rest.len() < LENGTH_BYTES => LENGTH_BYTES,
                None => return Ok(Scanned { offset: at.offset, next: None }),
            };
        }
    }

    /// The distance from `offset` to the end of the last byte that is not zero.
    pub(super) fn stray_bytes(&self, offset: u64) -> Result<u64, LogError> {
        let (mut end, mut buffer) = (self.len_bytes, Vec::new());
        while end > offset {
            let start = end.saturating_sub(BUFFER_BYTES as u64).max(offset);
            buffer.resize((end - start) as usize, 0);
            self.file.read_at(start, &mut buffer).map_err(name("read", self.id))?;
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
