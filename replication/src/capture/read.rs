//! Reads one file into chunks, skips holes, and says whether the file changed meanwhile.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::iter::once;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::panic::resume_unwind;
use std::path::Path;
use std::thread::available_parallelism;

use hedgerow_sys::beneath::{Access, Status};
use rustix::fs::SeekFrom;

use super::{CaptureError, RACY_COARSE_NS, RACY_NS, RACY_OPEN_NS, io_err};
use crate::chunk::{ChunkId, ChunkSink, is_zero};
use crate::cursor::{EntryRef, is_gone};
use crate::log::Ranges;
use crate::manifest::{Extent, FileBody, put_chunk};

/// While a service is paused, several threads read a file of at least this size.
const PARALLEL_BYTES_MIN: u64 = 4 << 20;
/// The maximum number of threads for one file.
const CORES_MAX: usize = 8;

/// The inode data of a file. If it is equal, the content is probably equal, too.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Stat {
    pub(super) inode: u64,
    size: u64,
    mtime_ns: i128,
    ctime_ns: i128,
}

pub(super) struct Read {
    pub(super) body: FileBody,
    pub(super) stat: Stat,
    /// True if size and times were the same before and after.
    pub(super) settled: bool,
    pub(super) read_bytes: u64,
}

impl Stat {
    pub(super) fn of(status: &Status) -> Self {
        let ns = |(seconds, ns): (i64, u32)| i128::from(seconds) * 1_000_000_000 + i128::from(ns);
        Self {
            inode: status.inode,
            size: status.len,
            mtime_ns: ns(status.modified),
            ctime_ns: ns(status.changed),
        }
    }

    /// Git's racy rule: false if the file changed so shortly before `now_ns` that a later write could leave the same
    /// times. The margin is larger for an `open` file, because a write to a slow disk may still be in progress.
    pub(super) fn is_older_than(&self, now_ns: i64, open: bool) -> bool {
        let is_full_second = |ns: i128| ns % 1_000_000_000 == 0;
        let coarse = is_full_second(self.mtime_ns) && is_full_second(self.ctime_ns);
        let racy_ns = match (open, coarse) {
            (true, _) => RACY_OPEN_NS,
            (false, true) => RACY_COARSE_NS,
            (false, false) => RACY_NS,
        };
        let safe_ns = i128::from(now_ns.saturating_sub(racy_ns));
        self.mtime_ns < safe_ns && self.ctime_ns < safe_ns
    }
}

/// Opens a regular file. `None` if it is gone, or if something else has taken its place since it was listed.
fn open(entry_ref: &EntryRef<'_>) -> Result<Option<(File, Stat)>, CaptureError> {
    let pinned = match entry_ref.folder.pin(entry_ref.name) {
        Ok(pinned) if pinned.status().is_file() => pinned,
        Err(error) if !is_gone(&error) => return Err(io_err("open", &entry_ref.shown)(error)),
        _ => return Ok(None),
    };
    let file = pinned.open(Access::Read).map_err(io_err("open", &entry_ref.shown))?;
    Ok(Some((file, Stat::of(pinned.status()))))
}

/// Reads a file once. `None` if it is gone, or no longer a regular file. Set `all_cores` if the service is paused.
pub(super) fn read(
    entry_ref: &EntryRef<'_>,
    chunk_bytes: u32,
    all_cores: bool,
    sink: &mut dyn ChunkSink,
) -> Result<Option<Read>, CaptureError> {
    let Some((file, stat)) = open(entry_ref)? else { return Ok(None) };
    let path = &*entry_ref.shown;
    let content =
        Content { path, file: &file, size: stat.size, chunk: u64::from(chunk_bytes.max(1)) };
    let mut body = FileBody { size: stat.size, extents: Vec::new() };
    let mut read_bytes = 0;
    let cores = match all_cores && stat.size >= PARALLEL_BYTES_MIN {
        true => available_parallelism().map_or(1, |cores| cores.get().min(CORES_MAX)),
        false => 1,
    };
    if cores == 1 {
        read_bytes = content.each(0..stat.size, |piece| {
            match piece {
                Piece::Hole(chunks) => body.push_hole(chunks),
                Piece::Data(bytes) => body.push(put_chunk(bytes, sink)?),
            }
            Ok(())
        })?;
    } else {
        for part in content.hash(cores)? {
            read_bytes += part.read_bytes;
            let mut at = part.from;
            for extent in part.extents {
                let ids = match extent {
                    Extent::Hole { chunks } => {
                        body.push_hole(chunks);
                        at = at.saturating_add(chunks.saturating_mul(content.chunk));
                        continue;
                    }
                    Extent::Data(ids) => ids,
                };
                for id in ids {
                    let id = match sink.holds(&id) {
                        true => Some(id),
                        false => put_chunk(&content.chunk_at(at)?, sink)?,
                    };
                    body.push(id);
                    at += content.chunk;
                }
            }
        }
    }
    let after = Stat::of(&Status::of(&file).map_err(io_err("look at", path))?);
    Ok(Some(Read { body, stat, settled: stat == after, read_bytes }))
}

/// An open file and its chunk size.
#[derive(Clone, Copy)]
struct Content<'a> {
    path: &'a Path,
    file: &'a File,
    size: u64,
    chunk: u64,
}

enum Piece<'a> {
    /// A hole, with its length in chunks.
    Hole(u64),
    /// One chunk.
    Data(&'a [u8]),
}

/// The chunks of a part of a file.
struct Part {
    from: u64,
    extents: Vec<Extent>,
    read_bytes: u64,
}

impl Content<'_> {
    /// Reads a range that starts at a chunk boundary. Returns how many bytes were read.
    fn each(
        &self,
        range: Range<u64>,
        on_piece: impl FnMut(Piece<'_>) -> Result<(), CaptureError>,
    ) -> Result<u64, CaptureError> {
        self.each_in(&mut Data { file: self.file, start: 0, end: 0 }, range, on_piece)
    }

    /// Like `each`, but reuses the holes that were found for earlier ranges.
    fn each_in(
        &self,
        data: &mut Data<'_>,
        range: Range<u64>,
        mut on_piece: impl FnMut(Piece<'_>) -> Result<(), CaptureError>,
    ) -> Result<u64, CaptureError> {
        let mut bytes = Vec::new();
        let (mut at, mut read_bytes) = (range.start, 0);
        while at < range.end {
            let next = data.next_from(at, self.size).map_err(io_err("find holes of", self.path))?;
            let next = next.min(range.end);
            let skipped = (next - at) / self.chunk;
            if skipped > 0 {
                // The last chunk may be shorter, and can be a hole too.
                let rest =
                    if next == self.size { (next - at).div_ceil(self.chunk) } else { skipped };
                on_piece(Piece::Hole(rest))?;
                at = at.saturating_add(rest.saturating_mul(self.chunk));
                continue;
            }
            self.read(at, &mut bytes)?;
            on_piece(Piece::Data(&bytes))?;
            read_bytes += bytes.len() as u64;
            at += bytes.len() as u64;
        }
        Ok(read_bytes)
    }

    /// Computes the ids of all chunks, with several threads.
    fn hash(&self, threads: usize) -> Result<Vec<Part>, CaptureError> {
        let part = self.size.div_ceil(self.chunk).div_ceil(threads as u64) * self.chunk;
        let hash = |from: u64| {
            let mut body = FileBody::default();
            let to = from.saturating_add(part).min(self.size);
            let read_bytes = self.each(from..to, |piece| {
                match piece {
                    Piece::Hole(chunks) => body.push_hole(chunks),
                    Piece::Data(bytes) => {
                        body.push((!is_zero(bytes)).then(|| ChunkId::of(bytes)));
                    }
                }
                Ok(())
            })?;
            Ok(Part { from, extents: body.extents, read_bytes })
        };
        std::thread::scope(|scope| {
            let starts = (0..threads as u64).map(|number| number.saturating_mul(part));
            let running: Vec<_> = starts
                .take_while(|from| *from < self.size)
                .map(|from| scope.spawn(move || hash(from)))
                .collect();
            running
                .into_iter()
                .map(|thread| thread.join().unwrap_or_else(|panic| resume_unwind(panic)))
                .collect()
        })
    }

    fn chunk_at(&self, at: u64) -> Result<Vec<u8>, CaptureError> {
        let mut bytes = Vec::new();
        self.read(at, &mut bytes)?;
        Ok(bytes)
    }

    fn read(&self, at: u64, bytes: &mut Vec<u8>) -> Result<(), CaptureError> {
        let len = self.chunk.min(self.size - at);
        bytes.resize(usize::try_from(len).unwrap_or_default(), 0);
        match self.file.read_exact_at(bytes, at) {
            // The file shrank. The rest reads as zeros, and the caller notices the changed size.
            Err(error) if error.kind() == ErrorKind::UnexpectedEof => bytes.fill(0),
            read => read.map_err(io_err("read", self.path))?,
        }
        Ok(())
    }
}

/// The current data range of a sparse file, from `SEEK_DATA` and `SEEK_HOLE`.
struct Data<'a> {
    file: &'a File,
    start: u64,
    end: u64,
}

impl Data<'_> {
    /// The first byte from `at` on that may not be in a hole; `size` if there is none.
    fn next_from(&mut self, at: u64, size: u64) -> io::Result<u64> {
        if at >= self.end {
            let seek = |from| rustix::fs::seek(self.file, from);
            (self.start, self.end) = match seek(SeekFrom::Data(at)) {
                Ok(start) => (start, seek(SeekFrom::Hole(start)).unwrap_or(size).min(size)),
                Err(rustix::io::Errno::NXIO) => (size, size),
                // The file system lacks `SEEK_DATA`, so treat everything as data.
                Err(rustix::io::Errno::INVAL) => (at, size),
                Err(error) => return Err(error.into()),
            };
        }
        Ok(self.start.clamp(at, size.max(at)))
    }
}

/// Reads the written ranges of a file that cannot change now, and takes the rest from `before`. Also returns how many
/// bytes were read.
pub(super) fn read_written(
    entry_ref: &EntryRef<'_>,
    before: &FileBody,
    written: &[Range<u64>],
    chunk_bytes: u32,
    sink: &mut dyn ChunkSink,
) -> Result<(FileBody, u64), CaptureError> {
    let path = &*entry_ref.shown;
    let not_found = || io_err("open", path)(ErrorKind::NotFound.into());
    let (file, Stat { size, .. }) = open(entry_ref)?.ok_or_else(not_found)?;
    let content = Content { path, file: &file, size, chunk: u64::from(chunk_bytes.max(1)) };
    patch(content, before, written.iter().cloned(), sink)
}

/// Reads the touched parts of a file, and its end if the size has changed. The rest is as it was `before`. `None` if it
/// is gone, or no longer a regular file.
pub(super) fn read_touched(
    entry_ref: &EntryRef<'_>,
    before: &FileBody,
    touched: &Ranges,
    chunk_bytes: u32,
    sink: &mut dyn ChunkSink,
) -> Result<Option<Read>, CaptureError> {
    let Some((file, stat)) = open(entry_ref)? else { return Ok(None) };
    let (path, size) = (&*entry_ref.shown, stat.size);
    let content = Content { path, file: &file, size, chunk: u64::from(chunk_bytes.max(1)) };
    let same_until = if size == before.size { u64::MAX } else { size.min(before.size) };
    let parts = touched.ranges().take_while(|part| part.start < same_until);
    let (body, read_bytes) = patch(content, before, parts.chain(once(same_until..u64::MAX)), sink)?;
    let after = Stat::of(&Status::of(&file).map_err(io_err("look at", path))?);
    Ok(Some(Read { body, stat, settled: stat == after, read_bytes }))
}

/// `written` is ascending. Returns how many bytes were read, too.
fn patch(
    content: Content<'_>,
    before: &FileBody,
    written: impl Iterator<Item = Range<u64>>,
    sink: &mut dyn ChunkSink,
) -> Result<(FileBody, u64), CaptureError> {
    let Content { file, size, chunk, .. } = content;
    let chunks = size.div_ceil(chunk);
    // Shared by all ranges, because the search for the next hole may cross the entire file.
    let mut data = Data { file, start: 0, end: 0 };
    let mut body = FileBody { size, extents: Vec::new() };
    let mut known = before.chunks(chunk as u32).peekable();
    let (mut next, mut read_bytes) = (0, 0);
    for range in written.chain(once(u64::MAX..u64::MAX)) {
        // A range may begin in the last chunk of the previous range.
        let first = (range.start / chunk).clamp(next, chunks.max(next));
        while let Some(at) = known.next_if(|at| at.index < first) {
            if at.index >= next {
                body.push_hole(at.index - next);
                body.push(Some(at.id));
                next = at.index + 1;
            }
        }
        body.push_hole(first - next);
        next = range.end.div_ceil(chunk).clamp(first, chunks.max(first));
        let bytes = first.saturating_mul(chunk).min(size)..next.saturating_mul(chunk).min(size);
        read_bytes += content.each_in(&mut data, bytes, |piece| {
            match piece {
                Piece::Hole(chunks) => body.push_hole(chunks),
                Piece::Data(bytes) => body.push(put_chunk(bytes, sink)?),
            }
            Ok(())
        })?;
    }
    Ok((body, read_bytes))
}
