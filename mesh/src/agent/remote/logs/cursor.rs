//! Reads the lines of one log, while a shim may write and rotate its files.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Seek, SeekFrom};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;

use hedgerow_shim::logs::{FILE_BYTES_MAX, FILES_MAX, LINE_BYTES_MAX, older};
use serde::{Deserialize, Serialize};

/// The length of the time before each line.
const TIME_BYTES: usize = 24;
/// The time and the name of the stream, without its `+`.
const HEAD_BYTES: usize = TIME_BYTES + " out".len();
/// Further pieces stay lines of their own.
const JOINED_BYTES_MAX: usize = 64 * 1024;
/// Maximum attempts to open the files if rotations interfere.
const TRIES_MAX: usize = 16;

/// A position after a line: the number of its file, which a rotation does not change, and an offset.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct Mark(u64, u64);

pub(super) struct Cursor {
    /// The newest file first, each with the place up to which it is read.
    files: Vec<(BufReader<File>, Mark)>,
    joins: bool,
    /// A piece that was read to see whether it continues a line.
    ahead: Option<(Vec<u8>, Mark)>,
}

impl Cursor {
    /// Begins after the mark, or with the oldest line. True: the file of the mark is gone.
    pub(super) fn open(newest: &Path, mark: Option<Mark>, joins: bool) -> io::Result<(Self, bool)> {
        let inode = || newest.metadata().map(|it| it.ino()).ok();
        for _ in 0..TRIES_MAX {
            let before = inode();
            let (files, is_found) = open_files(newest, mark)?;
            if before == inode() {
                return Ok((Self { files, joins, ahead: None }, mark.is_some() && !is_found));
            }
        }
        Err(io::Error::other("its files are rotated all the time"))
    }

    /// The place before the first line, as long as none is read. None: the log is empty.
    pub(super) fn start(&self) -> Option<Mark> {
        self.files.last().map(|(_, mark)| *mark)
    }

    /// The next complete line, and the position after it.
    pub(super) fn next(&mut self) -> io::Result<Option<(String, Mark)>> {
        let Some((mut line, mut mark)) = self.piece()? else { return Ok(None) };
        let mut is_cut = line.len() > HEAD_BYTES + LINE_BYTES_MAX;
        while self.joins && is_cut && line.len() < JOINED_BYTES_MAX {
            let Some((piece, behind)) = self.piece()? else { break };
            let stream = &line[TIME_BYTES..HEAD_BYTES];
            let rest = piece.get(TIME_BYTES..).and_then(|it| it.strip_prefix(stream));
            let Some(rest) = rest.and_then(|it| it.strip_prefix(b"+ ")) else {
                self.ahead = Some((piece, behind));
                break;
            };
            line.extend_from_slice(rest);
            (mark, is_cut) = (behind, rest.len() >= LINE_BYTES_MAX);
        }
        Ok(Some((String::from_utf8_lossy(&line).into_owned(), mark)))
    }

    fn piece(&mut self) -> io::Result<Option<(Vec<u8>, Mark)>> {
        if self.ahead.is_some() {
            return Ok(self.ahead.take());
        }
        while let [newer @ .., (file, mark)] = &mut self.files[..] {
            let mut piece = Vec::new();
            let count = file.take(FILE_BYTES_MAX).read_until(b'\n', &mut piece)? as u64;
            let is_whole = piece.pop_if(|last| *last == b'\n').is_some() || count == FILE_BYTES_MAX;
            // The shim may be writing the last line of the newest file.
            if is_whole || count > 0 && !newer.is_empty() {
                mark.1 += count;
                return Ok(Some((piece, *mark)));
            }
            self.files.pop();
        }
        Ok(None)
    }
}

type Opened = (BufReader<File>, Mark);

/// The files from the newest one back to that of the mark, and whether that was found. A rotation moves them in the same
/// direction, so one may be met twice, but none is missed.
fn open_files(newest: &Path, mark: Option<Mark>) -> io::Result<(Vec<Opened>, bool)> {
    let mut files: Vec<Opened> = Vec::new();
    for age in 0..FILES_MAX {
        let mut file = match File::open(older(newest, age)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            file => file?,
        };
        let Some(number) = number_of(&file)? else { continue };
        if let Some(mark) = mark.filter(|mark| mark.0 == number) {
            file.seek(SeekFrom::Start(mark.1))?;
            files.push((BufReader::new(file), mark));
            return Ok((files, true));
        }
        if files.iter().all(|(_, known)| known.0 != number) {
            files.push((BufReader::new(file), Mark(number, 0)));
        }
    }
    Ok((files, false))
}

/// A new file often gets the inode of the oldest one, so the time of its first line counts, too. None: it has no line yet.
fn number_of(file: &File) -> io::Result<Option<u64>> {
    let (mut time, mut hash) = ([0; TIME_BYTES], [0; 8]);
    if file.read_at(&mut time, 0)? < TIME_BYTES {
        return Ok(None);
    }
    blake3::Hasher::new().update(&time).finalize_xof().fill(&mut hash);
    Ok(Some(u64::from_le_bytes(hash) ^ file.metadata()?.ino()))
}
