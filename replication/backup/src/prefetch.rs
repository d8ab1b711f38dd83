//! Reads announced blobs from a server with few requests, and with several at once.
//!
//! After many backups, the neighbouring chunks of a database lie in many packs, and in many places of a merged pack.
//! So the next 32 MiB of blobs are sorted by their place, and each run of nearby blobs becomes one request.

use std::collections::{BTreeMap, VecDeque};

use crate::error::if_intact;
use crate::key::BlobId;
use crate::pack::{FILE_BYTES_MAX, Pack, Row};
use crate::store::{READS_AT_ONCE, in_parallel};
use crate::{Repository, Result};

/// The limits of the blobs that wait in memory.
const WINDOW_BYTES_MAX: usize = 32 << 20;
const WINDOW_BLOBS_MAX: usize = 1 << 14;
/// The limit of the answers that arrive at once, with their gaps. Any pack fits.
const TRANSFER_BYTES_MAX: usize = FILE_BYTES_MAX;
/// A gap of this size takes about as long as another request.
const GAP_BYTES_MAX: usize = 512 << 10;

#[derive(Debug, Default)]
pub(crate) struct Prefetch {
    /// The announced blobs after the window.
    upcoming: VecDeque<BlobId>,
    window: BTreeMap<BlobId, Fetched>,
}

#[derive(Debug)]
struct Fetched {
    pack: u32,
    row: Row,
    /// How many of the announced reads are still to come.
    reads: usize,
    /// Empty if its request has failed.
    sealed: Vec<u8>,
}

/// The blobs of one request, in the order of their pack.
struct Run {
    pack: u32,
    rows: Vec<Row>,
}

impl Prefetch {
    pub(crate) fn new(upcoming: VecDeque<BlobId>) -> Self {
        Self { upcoming, window: BTreeMap::new() }
    }

    /// The content of a blob. None if it is not announced or not intact: the caller then reads it alone, which finds the
    /// reason. `locate` gives the index in `packs` and the row of a blob.
    pub(crate) fn read(
        &mut self,
        (repository, packs): (&Repository, &[Pack]),
        id: BlobId,
        locate: impl Fn(BlobId) -> Option<(u32, Row)>,
    ) -> Result<Option<Vec<u8>>> {
        if !self.window.contains_key(&id)
            && let Some(skipped) = self.upcoming.iter().position(|it| *it == id)
        {
            self.upcoming.drain(..skipped);
            self.choose_window(locate);
            self.fetch_window(repository, packs)?;
        }
        let Some(blob) = self.window.get_mut(&id) else { return Ok(None) };
        let reader = packs[blob.pack as usize].open(repository);
        let content = reader.unseal(repository, blob.row, blob.sealed.clone());
        blob.reads -= 1;
        if blob.reads == 0 {
            self.window.remove(&id);
        }
        Ok(content)
    }

    /// The window ends before a blob whose index has not been read yet.
    fn choose_window(&mut self, locate: impl Fn(BlobId) -> Option<(u32, Row)>) {
        self.window.clear();
        let mut bytes = 0;
        while bytes < WINDOW_BYTES_MAX
            && self.window.len() < WINDOW_BLOBS_MAX
            && let Some((pack, row)) = self.upcoming.front().and_then(|id| locate(*id))
        {
            self.upcoming.pop_front();
            let blob = self.window.entry(row.id).or_insert_with(|| {
                bytes += row.length as usize;
                Fetched { pack, row, reads: 0, sealed: Vec::new() }
            });
            blob.reads += 1;
        }
    }

    fn fetch_window(&mut self, repository: &Repository, packs: &[Pack]) -> Result<()> {
        let runs = self.runs();
        let mut rest = &runs[..];
        while !rest.is_empty() {
            let mut bytes = 0;
            let fitting = rest.iter().take(READS_AT_ONCE).take_while(|run| {
                bytes += run.bytes();
                bytes <= TRANSFER_BYTES_MAX
            });
            let batch;
            (batch, rest) = rest.split_at(fitting.count());
            let read = |run: &Run| {
                packs[run.pack as usize].open(repository).span(run.start(), run.bytes())
            };
            for (run, answer) in batch.iter().zip(in_parallel(batch, read)) {
                self.keep(run, &if_intact(answer)?.unwrap_or_default());
            }
        }
        Ok(())
    }

    fn runs(&self) -> Vec<Run> {
        let mut places = Vec::from_iter(self.window.values().map(|it| (it.pack, it.row)));
        places.sort_unstable_by_key(|(pack, row)| (*pack, row.offset));
        let neighbours = places.chunk_by(|(pack, row), (next_pack, next)| {
            pack == next_pack && (next.offset as usize).saturating_sub(row.end()) <= GAP_BYTES_MAX
        });
        let run = |places: &[(u32, Row)]| Run {
            pack: places[0].0,
            rows: places.iter().map(|(_, row)| *row).collect(),
        };
        neighbours.map(run).collect()
    }

    fn keep(&mut self, run: &Run, answer: &[u8]) {
        let start = run.start();
        for row in &run.rows {
            let sealed = answer.get(row.offset as usize - start..row.end() - start);
            if let Some((blob, sealed)) = self.window.get_mut(&row.id).zip(sealed) {
                blob.sealed = sealed.to_vec();
            }
        }
    }
}

impl Run {
    fn start(&self) -> usize {
        self.rows[0].offset as usize
    }

    fn bytes(&self) -> usize {
        TRANSFER_BYTES_MAX.min(self.rows[self.rows.len() - 1].end() - self.start())
    }
}
