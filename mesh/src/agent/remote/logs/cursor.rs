//! Reads the lines of one log, while a shim may write and rotate its files.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Seek, SeekFrom};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;

use hedgerow_shim::logs::{FILES_MAX, LINE_BYTES_MAX, older};
use serde::{Deserialize, Serialize};

/// The length of the time before each line.
const TIME_BYTES: usize = 24;
/// The time and the name of the stream, without its `+`.
const HEAD_BYTES: usize = TIME_BYTES + " out".len();
/// Maximum size of a joined line. Further pieces are returned as separate lines.
const JOINED_BYTES_MAX: usize = 64 * 1024;
/// A damaged file may have no line break. It is returned in pieces of this size.
const PIECE_BYTES_MAX: u64 = 256 * 1024;
/// Maximum attempts to open the files if rotations interfere.
const TRIES_MAX: usize = 16;

/// A position after a line: the number of its file, which a rotation does not change, and an offset.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct Mark(u64, u64);

pub(super) struct Cursor {
    /// The newest file first, each with its read position.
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

    /// The position before the first line. Only valid before the first read. None: the log is empty.
    pub(super) fn start(&self) -> Option<Mark> {
        self.files.last().map(|(_, mark)| *mark)
    }

    /// Skips all lines but those in the last `bytes`, and returns the position there. None: nothing was skipped. Only valid
    /// before the first read of a cursor without a mark.
    pub(super) fn skip_to_last(&mut self, mut bytes: u64) -> io::Result<Option<Mark>> {
        for age in 0..self.files.len() {
            let (file, mark) = &mut self.files[age];
            let length = file.get_ref().metadata()?.len();
            if length > bytes {
                mark.1 = file.seek(SeekFrom::Start(length - bytes))?;
                // The position is in the middle of a line.
                mark.1 += file.take(PIECE_BYTES_MAX).skip_until(b'\n')? as u64;
                let mark = *mark;
                self.files.truncate(age + 1);
                return Ok(Some(mark));
            }
            bytes -= length;
        }
        Ok(None)
    }

    /// The next complete line, and the position after it.
    pub(super) fn next(&mut self) -> io::Result<Option<(String, Mark)>> {
        let Some((mut line, mut mark)) = self.piece()? else { return Ok(None) };
        let mut is_cut = line.len() > HEAD_BYTES + LINE_BYTES_MAX;
        while self.joins && is_cut && line.len() < JOINED_BYTES_MAX {
            let Some((piece, piece_end)) = self.piece()? else { break };
            let stream = &line[TIME_BYTES..HEAD_BYTES];
            let rest = piece.get(TIME_BYTES..).and_then(|it| it.strip_prefix(stream));
            let Some(rest) = rest.and_then(|it| it.strip_prefix(b"+ ")) else {
                self.ahead = Some((piece, piece_end));
                break;
            };
            line.extend_from_slice(rest);
            (mark, is_cut) = (piece_end, rest.len() >= LINE_BYTES_MAX);
        }
        Ok(Some((String::from_utf8_lossy(&line).into_owned(), mark)))
    }

    fn piece(&mut self) -> io::Result<Option<(Vec<u8>, Mark)>> {
        if self.ahead.is_some() {
            return Ok(self.ahead.take());
        }
        while let [newer @ .., (file, mark)] = &mut self.files[..] {
            let mut piece = Vec::new();
            let count = file.take(PIECE_BYTES_MAX).read_until(b'\n', &mut piece)? as u64;
            let is_complete =
                piece.pop_if(|last| *last == b'\n').is_some() || count == PIECE_BYTES_MAX;
            // The shim may be writing the last line of the newest file.
            if is_complete || count > 0 && !newer.is_empty() {
                mark.1 += count;
                return Ok(Some((piece, *mark)));
            }
            self.files.pop();
        }
        Ok(None)
    }
}

type Opened = (BufReader<File>, Mark);

/// Opens the files from the newest one back to the file of the mark, and returns whether that file was found. A
/// rotation moves files in the same direction, so a file may be seen twice, but none is missed.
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

/// The id of a file: its inode combined with the time of its first line, because inodes are reused. None: the file has
/// no line yet.
fn number_of(file: &File) -> io::Result<Option<u64>> {
    let (mut time, mut hash) = ([0; TIME_BYTES], [0; 8]);
    if file.read_at(&mut time, 0)? < TIME_BYTES {
        return Ok(None);
    }
    blake3::Hasher::new().update(&time).finalize_xof().fill(&mut hash);
    Ok(Some(u64::from_le_bytes(hash) ^ file.metadata()?.ino()))
}
