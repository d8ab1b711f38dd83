//! A state of any size as a sequence of small, valid manifests.
//!
//! The parts list the entries in the order of a manifest. To be valid by itself, a part first *repeats* the earlier
//! folders and files that its own entries refer to, without their content. A file may be *cut*: it is then the last
//! entry of one part and the first own entry of the next one, with holes in place of the chunks of other parts.
//!
//! A small state is one part, and is encoded as its plain manifest. Any other part has a header that no reader of
//! manifests accepts, so nobody can mistake it for a whole state. The header is `HGS\x01` and little-endian u64s: index,
//! flags, bytes, entries, repeated entries, the count of runs, and the start and end of each run.

mod import;
mod receive;
mod restore;
mod source;
mod split;
#[cfg(test)]
mod tests;

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::ops::Range;

use hedgerow_replication::chunk::CHUNK_BYTES;
use hedgerow_replication::manifest::{Entry, FileBody, Kind, MANIFEST_BYTES_MAX};
use hedgerow_replication::{ChunkId, SealedManifest};

pub use self::import::Import;
pub use self::restore::restore;
pub use self::source::{Kept, Source, Whole, for_each};
pub use self::split::Parts;
use crate::state::CHUNK;
use crate::volume::Slot;
use crate::{Error, Result};

/// One position for each distinct chunk of a part.
pub type Slots = BTreeMap<ChunkId, Slot>;

/// Some entries of a state. Only the first part has the id and the sums of the state, so that others can stay equal.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Part {
    /// The repeated entries, and then its own ones.
    pub manifest: SealedManifest,
    /// Its position in the sequence, from 0.
    pub index: u64,
    /// Whether the state ends here.
    pub is_last: bool,
    /// The chunks of the whole state have at most this many bytes.
    pub bytes: u64,
    /// The whole state has at most this many entries.
    pub entries: u64,
    /// If a cut file begins here: ascending ranges of chunk indexes that cover its data. An archive lists them first.
    pub runs: Vec<Range<u64>>,
    repeated: usize,
    /// Whether the first own entry has begun in an earlier part.
    is_continued: bool,
    /// Whether the last entry continues in the next part.
    is_cut: bool,
}

/// An entry, or a range of a cut file.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct Piece<'a> {
    /// The entry.
    pub entry: &'a Entry,
    /// Whether no earlier part has it.
    pub begins: bool,
    /// Whether no later part has chunks of it.
    pub ends: bool,
}

impl Part {
    /// A state in one part.
    pub fn whole(manifest: SealedManifest) -> Self {
        Self {
            index: 0,
            is_last: true,
            bytes: manifest.chunks().map(|(_, len)| u64::from(len)).sum(),
            entries: manifest.entries.len() as u64,
            runs: Vec::new(),
            repeated: 0,
            is_continued: false,
            is_cut: false,
            manifest,
        }
    }

    /// Whether its manifest is the whole state.
    pub fn is_whole(&self) -> bool {
        self.index == 0 && self.is_last
    }

    /// The entries that it only refers to.
    pub fn repeated(&self) -> &[Entry] {
        &self.manifest.entries[..self.repeated]
    }

    /// What it adds to the state. These have all chunks of the manifest.
    pub fn pieces(&self) -> impl Iterator<Item = Piece<'_>> {
        let own = &self.manifest.entries[self.repeated..];
        own.iter().enumerate().map(move |(at, entry)| Piece {
            entry,
            begins: at > 0 || !self.is_continued,
            ends: at + 1 < own.len() || !self.is_cut,
        })
    }

    /// At most [`PART_BYTES_MAX`] bytes.
    pub fn encode(&self) -> Cow<'_, [u8]> {
        if self.is_whole() {
            return self.manifest.bytes().into();
        }
        let flags = [self.is_last, self.is_continued, self.is_cut];
        let flags = flags.into_iter().rfold(0, |bits, flag| bits << 1 | u64::from(flag));
        let (repeated, runs) = (self.repeated as u64, self.runs.len() as u64);
        let header = [self.index, flags, self.bytes, self.entries, repeated, runs].into_iter();
        let header = header.chain(self.runs.iter().flat_map(|run| [run.start, run.end]));
        let header: Vec<u8> = header.flat_map(u64::to_le_bytes).collect();
        [MAGIC, &header, self.manifest.bytes()].concat().into()
    }

    /// Decodes and checks any bytes. [`Part::check_follows`] checks the sequence.
    pub fn decode(bytes: &[u8]) -> Result<Self> {
        let open =
            |bytes: &[u8]| SealedManifest::open(bytes).map_err(|it| Error::invalid(it.to_string()));
        let Some(mut rest) = bytes.strip_prefix(MAGIC) else { return open(bytes).map(Self::whole) };
        let mut read = |max: u64| -> Result<u64> {
            let (number, tail) = rest.split_first_chunk().ok_or_else(malformed)?;
            rest = tail;
            Some(u64::from_le_bytes(*number)).filter(|it| *it <= max).ok_or_else(malformed)
        };
        let (index, flags) = (read(PARTS_MAX - 1)?, read(0b111)?);
        let (bytes, entries) = (read(u64::MAX)?, read(u64::MAX)?);
        let repeated = read(u32::MAX.into())? as usize;
        let runs = (0..read(RUNS_MAX)?).map(|_| Ok(read(u64::MAX)?..read(u64::MAX)?));
        let runs = runs.collect::<Result<_>>()?;
        let [is_last, is_continued, is_cut] = [1, 2, 4].map(|bit| flags & bit != 0);
        let manifest = open(rest)?;
        let part =
            Self { manifest, index, is_last, bytes, entries, runs, repeated, is_continued, is_cut };
        Some(part).filter(Self::is_valid).ok_or_else(malformed)
    }

    /// Refuses a part that is not the next one. It does not know whether earlier parts have the repeated entries.
    pub fn check_follows(&self, previous: Option<&Self>) -> Result<()> {
        let follows = match previous {
            None => self.index == 0 && self.repeated == 0 && !self.is_continued,
            Some(previous) => {
                let ends = previous.manifest.entries.last().zip(self.pieces().next());
                !previous.is_last
                    && self.index == previous.index + 1
                    && self.is_continued == previous.is_cut
                    && ends.is_some_and(|(last, first)| first.follows(last))
            }
        };
        let wrong = || Error::invalid("a part of the snapshot is missing or out of order");
        follows.then_some(()).ok_or_else(wrong)
    }

    fn is_valid(&self) -> bool {
        let entries = &self.manifest.entries;
        let Some((repeated, [.., last])) = entries.split_at_checked(self.repeated) else {
            return false;
        };
        let is_bare =
            |it: &Entry| it.kind == Kind::Folder || body(it).is_some_and(|it| it.size == 0);
        let end = body(last).map_or(0, |it| it.size.div_ceil(CHUNK));
        self.manifest.chunk_bytes == CHUNK_BYTES
            && repeated.iter().all(is_bare)
            && self.runs.iter().flat_map(|run| [run.start, run.end]).chain([end]).is_sorted()
            && !(self.is_last && self.is_cut)
    }
}

impl Piece<'_> {
    fn follows(&self, last: &Entry) -> bool {
        if self.begins {
            return last.path < self.entry.path;
        }
        let Some((before, after)) = body(last).zip(body(self.entry)) else { return false };
        let chunks = before.chunks(CHUNK_BYTES).last().zip(after.chunks(CHUNK_BYTES).next());
        (&last.path, before.size) == (&self.entry.path, after.size)
            && chunks.is_some_and(|(last, first)| last.index < first.index)
    }
}

fn body(entry: &Entry) -> Option<&FileBody> {
    if let Kind::File(body) = &entry.kind { Some(body) } else { None }
}

fn malformed() -> Error {
    Error::invalid("a part of the snapshot is malformed")
}

/// The longest encoded part. Only a whole manifest comes near it.
pub const PART_BYTES_MAX: usize = MANIFEST_BYTES_MAX;
const PARTS_MAX: u64 = 1 << 20;
const RUNS_MAX: u64 = 1 << 14;
const MAGIC: &[u8] = b"HGS\x01";
