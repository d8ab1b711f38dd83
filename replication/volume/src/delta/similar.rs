//! Finds the previous version of a file that is being saved.
//!
//! The name is not enough. A careful program writes `temp-81.rdb`, and calls it `dump.rdb` only after its fsync. So the
//! neighbours of a new name are compared with a sample of the new content.

use std::cmp::Reverse;

use hedgerow_replication::CkptId;
use zstd::zstd_safe::{CCtx, compress_bound};

use super::States;
use crate::Result;
use crate::state::{CHUNK, Node, Number, ROOT, View as _};
use crate::tree::Root;
use crate::volume::{Slot, file};

/// Some bytes of a new file. More than a chunk is not needed.
#[derive(Clone, Copy, Debug)]
pub struct Sample<'a> {
    /// The name of the file in the volume.
    pub path: &'a [u8],
    /// Where the bytes are in that file.
    pub offset: u64,
    /// The bytes.
    pub bytes: &'a [u8],
}

/// An old file against which a delta may be shorter than the compressed content.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Similar {
    /// Its number.
    pub number: Number,
    /// Its length in bytes.
    pub size: u64,
    /// Whether it has most of the sample. If not, only its name is the same.
    pub has_sample: bool,
}

/// Looks for previous versions in one state.
#[derive(Debug)]
pub struct Search {
    base: CkptId,
    /// The files in a row that had neither their name nor a similar neighbour in that state.
    misses: usize,
}

impl Search {
    /// The receiver must have the state `base`.
    pub fn new(base: CkptId) -> Self {
        Self { base, misses: 0 }
    }

    /// The state with the old files.
    pub fn base(&self) -> CkptId {
        self.base
    }

    /// The old file with the same name, or else a neighbour with similar content.
    ///
    /// It reads up to two chunks of each of `PROBES_MAX` files.
    pub fn similar_file(
        &mut self,
        states: &mut dyn States,
        sample: Sample<'_>,
    ) -> Result<Option<Similar>> {
        let Some(root) = states.root(self.base) else { return Ok(None) };
        let same_name = root.resolve(sample.path)?;

        // A state can be captured while a file is being saved. It then has only the start of the new version.
        let sample_end = sample.offset + sample.bytes.len() as u64;
        let is_only_start = |node: &Node| sample.offset > 0 && node.size < sample_end;
        if let Some(number) = same_name
            && let Some(node) = file(&root, number)?.filter(|node| !is_only_start(node))
        {
            let probe = Probe::new(sample);
            let has_sample = probe.is_close(states, &root, number);
            let old = Similar { number, size: node.size, has_sample };
            return Ok((has_sample || probe.is_compressible()).then_some(old));
        }

        // The copy of a large folder must not cost a search for each file.
        self.misses += 1;
        if self.misses > MISSES_MAX && !self.misses.is_multiple_of(RETRY_EVERY) {
            return Ok(None);
        }

        let probe = Probe::new(sample);
        let probes = if probe.is_compressible() { PROBES_MAX } else { 1 };
        let others = neighbours(&root, sample)?.into_iter();
        let mut candidates = others.filter(|(number, _)| Some(*number) != same_name).take(probes);
        let found = candidates.find(|(number, _)| probe.is_close(states, &root, *number));

        let Some((number, node)) = found else { return Ok(None) };
        self.misses = 0;
        Ok(Some(Similar { number, size: node.size, has_sample: true }))
    }
}

/// The files in the folder of the sample that reach its offset. The most likely one is first.
fn neighbours(root: &Root, sample: Sample<'_>) -> Result<Vec<(Number, Node)>> {
    let (folder, name) = match sample.path.iter().rposition(|byte| *byte == b'/') {
        Some(slash) => (root.resolve(&sample.path[..slash])?, &sample.path[slash + 1..]),
        None => (Some(ROOT), sample.path),
    };
    let Some(folder) = folder else { return Ok(Vec::new()) };

    // `a.json` is the previous version of `a.json.tmp`, also if the folder is too large to be listed.
    let stem = &name[..name.iter().rposition(|byte| *byte == b'.').unwrap_or(0)];
    let listed = match root.child(folder, stem)? {
        Some(number) => vec![(stem.to_vec(), number)],
        None => root.children(folder).take(LISTED_MAX).collect::<Result<_>>()?,
    };

    let mut ranked = Vec::new();
    for (other, number) in listed {
        let Some(node) = file(root, number)? else { continue };
        if node.size > sample.offset + sample.bytes.len() as u64 / 2 {
            // A file that is saved again and again is among the newest.
            ranked.push((Reverse((shared_bytes(name, &other), node.stamp.mtime_ns)), number, node));
        }
    }

    ranked.sort_by_key(|(rank, ..)| *rank);
    Ok(ranked.into_iter().map(|(_, number, node)| (number, node)).collect())
}

/// The length of the common start and the common end of two names. A few letters are a coincidence.
fn shared_bytes(one: &[u8], other: &[u8]) -> usize {
    let start = one.iter().zip(other).take_while(|(a, b)| a == b).count();
    let end = one.iter().rev().zip(other.iter().rev()).take_while(|(a, b)| a == b).count();
    [start, end].into_iter().filter(|bytes| *bytes >= 3).sum()
}

/// Compares a sample with old files. It compresses the sample with the old bytes as a dictionary.
struct Probe<'a> {
    sample: Sample<'a>,
    /// The compressed length without a dictionary.
    alone_bytes: usize,
}

impl<'a> Probe<'a> {
    fn new(sample: Sample<'a>) -> Self {
        let alone_bytes = compressed_bytes(sample.bytes, &[]).unwrap_or(sample.bytes.len());
        Self { sample, alone_bytes }
    }

    /// Photos and encrypted data rarely resemble other content, and most bulk data is of that kind.
    fn is_compressible(&self) -> bool {
        self.alone_bytes < self.sample.bytes.len() / 16 * 15
    }

    /// Whether the bytes of an old file at the same offset save at least half of the compressed sample.
    fn is_close(&self, states: &mut dyn States, root: &Root, number: Number) -> bool {
        let Sample { offset, bytes, .. } = self.sample;
        let indexes = offset / CHUNK..(offset + bytes.len() as u64).div_ceil(CHUNK);
        let old = indexes.map_while(|index| states.chunk(root, Slot::new(number, index)).ok());

        let delta_bytes = compressed_bytes(bytes, &Vec::from_iter(old.flatten()));
        delta_bytes.is_some_and(|bytes| bytes <= self.alone_bytes / 2)
    }
}

fn compressed_bytes(bytes: &[u8], dictionary: &[u8]) -> Option<usize> {
    let mut packed = Vec::with_capacity(compress_bound(bytes.len()));
    let mut context = CCtx::try_create()?;
    context.ref_prefix(dictionary).ok()?;
    context.compress2(&mut packed, bytes).ok()
}

/// The entries of a folder that are considered.
const LISTED_MAX: usize = 256;
/// The neighbours that are read.
const PROBES_MAX: usize = 8;
/// After so many misses, neighbours are read only for one in [`RETRY_EVERY`] files.
const MISSES_MAX: usize = 8;
const RETRY_EVERY: usize = 32;
