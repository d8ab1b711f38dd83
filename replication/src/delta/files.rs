//! Delta files between two files or two folders, without a store.
//!
//! ```no_run
//! use std::path::Path;
//! use hedgerow_replication::delta::{Effort, files};
//!
//! let [old, new, delta, out] = ["app-1.0", "app-1.1", "update.delta", "out"].map(Path::new);
//! files::make(old, new, delta, Effort::Normal)?;
//! files::apply(old, delta, out)?; // on any machine that has the old files
//! # Ok::<(), files::FileError>(())
//! ```
//!
//! A delta file includes content, names, permissions and links, but no owners, times, extended attributes, or setuid
//! and setgid bits. It applies to every copy of the old files that has the same names and content.
//!
//! ```text
//! file = (length u32, little-endian | bytes)*        the head, then the frames
//! ```

mod tree;

use std::fs::{self, File};
use std::io::{self, BufReader, ErrorKind, Read, Write};
use std::path::{Path, PathBuf};

use serde::Serialize;
use thiserror::Error;

pub use self::tree::FileChunks;
use self::tree::{FOLDER, Side};
use super::frame::Frame;
use super::{Decoder, DeltaError, DeltaStats, Effort, Encoder, FRAME_BYTES_MAX, Head, Index};
use crate::capture::CaptureError;
use crate::place::remove_tree;
use crate::restore::RestoreError;

/// A description of a delta file.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
#[non_exhaustive]
pub struct Summary {
    /// Whether the result is a folder, and not a file.
    pub folder: bool,
    /// The hash of the old state, in hex.
    pub from: Option<String>,
    /// The hash of the new state, in hex.
    pub to: String,
    /// The length of the delta file.
    pub delta_bytes: u64,
    /// The number of its frames.
    pub frames: u32,
    /// The origin of the new content.
    #[serde(flatten)]
    pub makeup: DeltaStats,
}

/// A delta file could not be made or used. No output was written.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum FileError {
    /// A file system operation failed.
    #[error("could not {doing} {}: {error}", path.display())]
    Io {
        /// The operation that failed, as a verb for the message.
        doing: &'static str,
        /// The file.
        path: PathBuf,
        /// The error of the operating system.
        error: io::Error,
    },
    /// The output is there already.
    #[error("{} exists already: remove it, or choose another name", .0.display())]
    Exists(PathBuf),
    /// An input is a socket, a pipe or a device.
    #[error("{} is not a file, folder or link: a delta cannot carry it", .0.display())]
    Special(PathBuf),
    /// An input changed while it was read.
    #[error("{} changed while it was read: stop the program that writes to it", .0.display())]
    Unsettled(PathBuf),
    /// The delta starts from other files.
    #[error("the delta was not made from {}: names or content differ; use the same old version", .0.display())]
    OtherOld(PathBuf),
    /// The file does not begin with a head.
    #[error("{} is not a delta, or its head at byte 0 is damaged: fetch it again", .0.display())]
    NoDelta(PathBuf),
    /// A part of the delta file was refused.
    #[error("{}, at byte {offset}: {error}", path.display())]
    Refused {
        /// The delta file.
        path: PathBuf,
        /// The start of the part.
        offset: u64,
        /// The reason.
        error: Box<DeltaError>,
    },
    /// The delta could not be made.
    #[error(transparent)]
    Delta(#[from] DeltaError),
    /// An input could not be read.
    #[error(transparent)]
    Capture(#[from] CaptureError),
    /// The result could not be written.
    #[error(transparent)]
    Restore(#[from] RestoreError),
}

/// Writes the delta from `old` to `new` into the new file `delta`. Each input is a file or a folder.
pub fn make(old: &Path, new: &Path, delta: &Path, effort: Effort) -> Result<Summary, FileError> {
    refuse_existing(delta)?;
    let (mut chunks, mut index) = (FileChunks::default(), Index::default());
    let (old, new) = (chunks.read(old, Side::Old)?, chunks.read(new, Side::New)?);
    let mut encoder = Encoder::new(&new, Some(&old));
    encoder.update_index(&mut index, &chunks, u64::MAX);
    drop((old, new));
    let scratch = WorkDir::beside(delta)?;
    let path = scratch.0.join("delta");
    let mut file = File::create(&path).map_err(failed("create", delta))?;
    let mut put = |bytes: &[u8]| {
        let record = [&(bytes.len() as u32).to_le_bytes(), bytes].concat();
        file.write_all(&record).map_err(failed("write", delta))
    };
    put(&encoder.head().to_bytes())?;
    while !encoder.is_done() {
        put(&encoder.frame(&mut index, &chunks, effort)?)?;
    }
    file.sync_all().map_err(failed("write", delta))?;
    let summary = inspect(&path)?;
    publish(&path, delta)?;
    Ok(summary)
}

/// Makes the new file or folder `out` from `old` and `delta`. `out` appears only when all of it is verified.
///
/// The disk of `out` needs space for the result, and for the changed chunks once more.
pub fn apply(old: &Path, delta: &Path, out: &Path) -> Result<(), FileError> {
    refuse_existing(out)?;
    let (mut records, head) = Records::open(delta)?;
    let mut chunks = FileChunks::default();
    let mut decoder = Decoder::new(head, Some(&chunks.read(old, Side::Old)?))
        .map_err(|_| FileError::OtherOld(old.to_owned()))?;
    let scratch = WorkDir::beside(out)?;
    let mut spill = chunks.spill_to(scratch.0.join("chunks"))?;
    while let Some(frame) = records.next()? {
        decoder.frame(&frame, &mut spill).map_err(|error| records.refused(error))?;
    }
    let state = decoder.finish(&mut spill).map_err(|error| records.refused(error))?;
    tree::write(&state, &chunks, &scratch.0.join("out"), out)
}

/// Checks every checksum of a delta file, and describes the file. It needs neither of the two states.
pub fn inspect(delta: &Path) -> Result<Summary, FileError> {
    let (mut records, head) = Records::open(delta)?;
    let (mut makeup, mut frames) = (DeltaStats::default(), 0);
    while let Some(bytes) = records.next()? {
        let chunk = makeup.chunks();
        let frame = Frame::open(&head, chunk, &bytes).map_err(|error| records.refused(error))?;
        frame
            .unpack()
            .and_then(|columns| makeup.add(&columns, frame.chunks, head.chunk_bytes))
            .ok_or_else(|| {
                records.refused(DeltaError::Malformed { chunk, why: "has a wrong step" })
            })?;
        frames += 1;
    }
    let (done, chunks) = (makeup.chunks(), head.chunks());
    if done < chunks {
        return Err(records.refused(DeltaError::Unfinished { done, chunks }));
    }
    let (from, to) = (head.from.map(|from| from.to_string()), head.to.to_string());
    Ok(Summary { folder: head.ckpt == FOLDER, from, to, delta_bytes: records.end, frames, makeup })
}

/// Reads the length-prefixed records of a delta file.
struct Records<'a> {
    path: &'a Path,
    file: BufReader<File>,
    /// The byte range of the last record.
    start: u64,
    end: u64,
}

impl<'a> Records<'a> {
    fn open(path: &'a Path) -> Result<(Self, Head), FileError> {
        let file = BufReader::new(File::open(path).map_err(failed("open", path))?);
        let mut records = Self { path, file, start: 0, end: 0 };
        let bytes = records.next()?.filter(|bytes| !bytes.is_empty());
        let bytes = bytes.ok_or_else(|| FileError::NoDelta(path.to_owned()))?;
        let head = Head::open(&bytes).map_err(|error| records.refused(error))?;
        Ok((records, head))
    }

    /// A record with a wrong length is returned as empty, so that the caller reports damage.
    fn next(&mut self) -> Result<Option<Vec<u8>>, FileError> {
        self.start = self.end;
        let len = match self.take(4)?[..] {
            [] => return Ok(None),
            [a, b, c, d] => u32::from_le_bytes([a, b, c, d]) as usize,
            _ => 0,
        };
        let bytes = self.take(len.min(FRAME_BYTES_MAX))?;
        Ok(Some(if bytes.len() == len { bytes } else { Vec::new() }))
    }

    fn take(&mut self, len: usize) -> Result<Vec<u8>, FileError> {
        let mut bytes = Vec::new();
        let read = self.file.by_ref().take(len as u64).read_to_end(&mut bytes);
        self.end += read.map_err(failed("read", self.path))? as u64;
        Ok(bytes)
    }

    fn refused(&self, error: DeltaError) -> FileError {
        match error {
            DeltaError::Store(_) => error.into(),
            _ => FileError::Refused {
                path: self.path.to_owned(),
                offset: self.start,
                error: Box::new(error),
            },
        }
    }
}

/// A private folder on the disk of an output. It is removed when this is dropped.
struct WorkDir(PathBuf);

impl WorkDir {
    fn beside(output: &Path) -> Result<Self, FileError> {
        use std::os::unix::fs::DirBuilderExt;
        let mut number = 0u64;
        loop {
            let path = output.with_file_name(format!(".hedgerow-delta-{number}"));
            match fs::DirBuilder::new().mode(0o700).create(&path) {
                Err(error) if error.kind() == ErrorKind::AlreadyExists => number += 1,
                made => return made.map(|()| Self(path)).map_err(failed("create", output)),
            }
        }
    }
}

impl Drop for WorkDir {
    fn drop(&mut self) {
        _ = remove_tree(&self.0);
    }
}

fn publish(finished: &Path, output: &Path) -> Result<(), FileError> {
    refuse_existing(output)?;
    fs::rename(finished, output).map_err(failed("create", output))
}

fn refuse_existing(output: &Path) -> Result<(), FileError> {
    match output.symlink_metadata() {
        Ok(_) => Err(FileError::Exists(output.to_owned())),
        Err(_) => Ok(()),
    }
}

fn failed(doing: &'static str, path: &Path) -> impl FnOnce(io::Error) -> FileError {
    move |error| FileError::Io { doing, path: path.to_owned(), error }
}
