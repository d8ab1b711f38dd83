//! A state: all that a folder holds, except for the bytes of its files, as rows of one tree.
//!
//! Each file, folder, symbolic link and whiteout has a [`Number`], and its rows lie together under it. So a rename
//! changes four rows, whatever is below the entry. One history never uses a number twice. Two histories may use one
//! number for different things, so equal numbers do not mean equal kind or content.
//!
//! [`View`] reads a state, [`Editor`] makes the next one, and [`diff()`] compares two. All of them rely on consistent
//! rows: [`check()`] a tree from a peer before any other use.

mod check;
mod diff;
mod edit;
pub mod random;
mod rebuild;
mod rows;
#[cfg(test)]
pub(crate) mod tests;
mod view;

use hedgerow_replication::ChunkId;
use hedgerow_replication::chunk::CHUNK_BYTES;
use hedgerow_replication::log::Stamp;

pub use self::check::check;
pub use self::diff::{Difference, chunk_diff, chunk_rows, diff, diff_from, rewritten_chunks};
pub use self::edit::{Editor, empty};
pub(crate) use self::rebuild::{Numbers, Queue, Rebuild};
pub(crate) use self::rows::Value;
pub use self::view::View;
use crate::{Error, Result};

/// Identifies an entry, whatever its names are.
pub type Number = u64;

/// Items that are read on demand. Later edits do not change them.
pub type Stream<T> = Box<dyn Iterator<Item = Result<T>> + Send>;

/// What an entry is.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Kind {
    /// A plain file. No other kind has several names.
    File,
    /// A folder.
    Folder,
    /// A symbolic link with its text.
    Symlink(Vec<u8>),
    /// An overlayfs whiteout.
    Whiteout,
}

/// An entry without its names, extended attributes and content.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Node {
    /// What it is.
    pub kind: Kind,
    /// Mode, owner and time.
    pub stamp: Stamp,
    /// The length of a file in bytes; 0 for other kinds.
    pub size: u64,
}

impl Node {
    /// The length of a chunk in bytes: [`CHUNK`], less for the last one, and 0 behind it.
    pub fn chunk_len(&self, index: u64) -> usize {
        self.size.saturating_sub(index.saturating_mul(CHUNK)).min(CHUNK) as usize
    }
}

/// A name in a folder.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
#[non_exhaustive]
pub struct Link {
    /// The folder.
    pub parent: Number,
    /// The name.
    pub name: Vec<u8>,
}

impl Link {
    /// The name `name` in the folder `parent`.
    pub fn new(parent: Number, name: &[u8]) -> Self {
        Self { parent, name: name.to_vec() }
    }
}

/// The sums of a state.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub struct Totals {
    /// The number of the next new entry.
    pub next: Number,
    /// The count of names. At most [`ENTRIES_MAX`].
    pub entries: u64,
    /// The sizes of all files, with their holes. A file with several names counts once.
    pub bytes: u64,
    /// The count of chunks that are not holes. At most [`CHUNKS_MAX`].
    pub chunks: u64,
}

impl Totals {
    /// Refuses a state beyond the limits. What is in `spare` does not count.
    fn check_limits(&self, spare: &Self) -> Result<()> {
        let limit = if self.entries > ENTRIES_MAX + spare.entries {
            format!("{ENTRIES_MAX} files, folders and links")
        } else if self.chunks > CHUNKS_MAX + spare.chunks {
            format!("{} TiB of data", (CHUNKS_MAX * CHUNK) >> 40)
        } else {
            return Ok(());
        };
        Err(Error::invalid(format!(
            "a volume holds at most {limit}; remove files, or move some to another service"
        )))
    }
}

/// The hash of a chunk of at most [`CHUNK`] bytes. `None` for zeros, which are a hole.
pub fn chunk_id(bytes: &[u8]) -> Option<ChunkId> {
    static ZEROS: [u8; CHUNK as usize] = [0; CHUNK as usize];
    (!ZEROS.starts_with(bytes)).then(|| ChunkId::of(bytes))
}

/// The path of `name` in the folder at `path`.
pub(crate) fn join(path: &[u8], name: &[u8]) -> Vec<u8> {
    if path.is_empty() { name.to_vec() } else { [path, b"/", name].concat() }
}

/// Counts items, and fails at the first error.
pub(crate) fn count<T>(items: impl Iterator<Item = Result<T>>) -> Result<usize> {
    items.map(|item| item.map(|_| 1)).sum()
}

/// An error about a name or a path.
pub(crate) fn refusal(path: &[u8], why: &str) -> Error {
    Error::invalid(format!("\"{:.200}\" {why}", String::from_utf8_lossy(path)))
}

/// The number of the volume's own folder.
pub const ROOT: Number = 1;
/// The length of a chunk in bytes.
pub const CHUNK: u64 = CHUNK_BYTES as u64;
/// The most names in a state.
pub const ENTRIES_MAX: u64 = 4_000_000;
/// The most chunks in a state: 2 TiB. Holes do not count.
pub const CHUNKS_MAX: u64 = (2 << 40) / CHUNK;

pub(crate) const TOO_LONG: &str = "makes a path longer than 4095 bytes; use shorter names";
