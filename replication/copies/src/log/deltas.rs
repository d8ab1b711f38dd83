//! Sends the records that save a file again as a [delta](hedgerow_volume::delta) against its previous version.
//!
//! Only the link sees a delta. The target decodes it before it stores and confirms the records, so a takeover depends on
//! nothing new. Neither board uses the thread of its store for this, because an fsync must not wait for other jobs.

use std::collections::VecDeque;
use std::path::PathBuf;

use hedgerow_core::service::order::Instance;
use hedgerow_replication::CkptId;
use hedgerow_replication::delta::Effort;
use hedgerow_replication::log::{self, Change, Position};
use hedgerow_volume::delta::{self, Sample, Search, Window, WindowEncoder};
use hedgerow_volume::state::{CHUNK, Number};
use hedgerow_volume::volume::{Offline, Slot};
use hedgerow_volume::{Error, Result};

use crate::in_place::open::open_offline;
use crate::layout::{INDEX, home};
use crate::queue::StoreWorkers;

/// Where an instance has its states.
#[derive(Clone, Debug)]
pub(super) struct Bases {
    store: PathBuf,
    service: PathBuf,
}

/// Makes the deltas of one stream.
pub(super) struct Deltas {
    bases: Bases,
    search: Search,
    /// The results of the last searches, newest last.
    known: VecDeque<Known>,
}

/// A delta of the first records of a batch.
pub(super) struct Encoded {
    pub(super) delta: Vec<u8>,
    pub(super) record_bytes: usize,
}

/// The previous version of a file that is being written.
#[derive(Clone, Copy)]
struct Known {
    inode: u64,
    base: CkptId,
    /// The end of the last write. A write long before it begins another version, or another file with this inode.
    written_to: u64,
    previous: Option<Number>,
}

/// Which old file a run resembles.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Previous {
    None,
    Unknown,
    File(Number),
}

/// Ascending writes to one file in a batch of records.
struct Run<'a> {
    path: &'a [u8],
    inode: u64,
    /// The offsets in the file.
    start: u64,
    end: u64,
    /// The first bytes from `start` on.
    sample: Vec<u8>,
    logged_bytes: usize,
    /// The offsets of the first and of the last record in the batch.
    first_record: usize,
    last_record: usize,
}

impl Bases {
    pub(super) fn of(stores: &StoreWorkers, instance: &Instance) -> Self {
        Self { store: stores.folder(instance), service: stores.service_folder(instance) }
    }

    pub(super) fn has_volume(&self) -> bool {
        home(&self.store).join(INDEX).exists()
    }

    /// The records in a delta from the active.
    pub(super) fn decode(&self, delta: &[u8]) -> Result<Vec<u8>> {
        let chunks = delta::decode(&mut self.open()?, delta)?;
        Ok(Vec::from_iter(chunks.into_iter().map(|(_, bytes)| bytes)).concat())
    }

    /// The result keeps removed files open, so it serves only one batch.
    fn open(&self) -> Result<Offline> {
        let volume = open_offline(&self.store, &self.service)?;
        volume.ok_or_else(|| Error::invalid("this board has no snapshots in place"))
    }
}

impl Deltas {
    pub(super) fn new(bases: Bases) -> Self {
        Self { bases, search: Search::new(CkptId::default()), known: VecDeque::new() }
    }

    /// Whether [`Deltas::encode`] has any work with these records. This does not block.
    pub(super) fn may_help(&self, records: &[u8], at: Position, base: CkptId) -> bool {
        runs(records, at).iter().any(|run| self.known(run, base) != Previous::None)
    }

    /// Encodes the first records against a file of the state `base`. None: no old file resembles them. Blocks.
    pub(super) fn encode(
        &mut self,
        records: &[u8],
        at: Position,
        base: CkptId,
        effort: Effort,
    ) -> Result<Option<Encoded>> {
        if !self.may_help(records, at, base) {
            return Ok(None);
        }

        let (mut volume, runs) = (self.bases.open()?, runs(records, at));
        let hopeful = runs.iter().filter(|run| self.known(run, base) != Previous::None);
        for run in Vec::from_iter(hopeful.take(SEARCHES_MAX)) {
            let Some(previous) = self.previous_version(&mut volume, run, base)? else { continue };

            // A delta has one old file, so the next file begins the next message.
            let later = runs.iter().map(|other| other.first_record);
            let record_bytes =
                later.filter(|first| *first > run.last_record).min().unwrap_or(records.len());
            let pieces = (0..).zip(records[..record_bytes].chunks(CHUNK as usize));
            let chunks = pieces.map(|(index, bytes)| (Slot::new(0, index), bytes.to_vec()));

            let old = run.start.saturating_sub(MARGIN_BYTES)..run.end + MARGIN_BYTES;
            let mut encoder = WindowEncoder::indexed(Window::new(base, previous, old));
            let delta = encoder.encode(&mut volume, &Vec::from_iter(chunks), effort)?;
            return Ok((delta.len() < record_bytes).then_some(Encoded { delta, record_bytes }));
        }
        Ok(None)
    }

    /// Searches once for each version of a file.
    fn previous_version(
        &mut self,
        volume: &mut Offline,
        run: &Run<'_>,
        base: CkptId,
    ) -> Result<Option<Number>> {
        let previous = match self.known(run, base) {
            Previous::None => None,
            Previous::File(number) => Some(number),
            Previous::Unknown => {
                if self.search.base() != base {
                    self.search = Search::new(base);
                }
                let sample = Sample { path: run.path, offset: run.start, bytes: &run.sample };
                let similar = self.search.similar_file(volume, sample)?;
                similar.filter(|old| old.has_sample).map(|old| old.number)
            }
        };

        self.known.retain(|known| known.inode != run.inode);
        if self.known.len() == KNOWN_MAX {
            self.known.pop_front();
        }
        self.known.push_back(Known { inode: run.inode, base, written_to: run.end, previous });
        Ok(previous)
    }

    /// The commits and the scattered pages of a database get no search.
    fn known(&self, run: &Run<'_>, base: CkptId) -> Previous {
        let is_start = run.start < CHUNK;
        // A database writes the last page of its log again with each commit.
        let is_same_version =
            |known: &&Known| known.inode == run.inode && known.written_to <= run.start + CHUNK;
        let known = self.known.iter().find(is_same_version).filter(|_| !is_start);

        // A long run can follow a part of the file that has bypassed the log.
        let is_next = known.is_some_and(|known| run.start < known.written_to + SKIPPED_BYTES_MAX);
        let is_saved_whole = is_start || is_next || run.logged_bytes >= LONG_RUN_BYTES;
        match known.filter(|known| known.base == base) {
            _ if !is_saved_whole => Previous::None,
            Some(known) => known.previous.map_or(Previous::None, Previous::File),
            None => Previous::Unknown,
        }
    }
}

/// The long runs in a batch, in the order of their first records.
fn runs(records: &[u8], at: Position) -> Vec<Run<'_>> {
    let mut runs = Vec::<Run<'_>>::new();
    if records.len() < RUN_BYTES_MIN {
        return runs;
    }

    for (record, change) in log::changes_in(records, at) {
        match change {
            Change::Write { path, inode, offset, bytes, .. } => {
                let mut recent = runs.iter_mut().rev().take(INTERLEAVED_MAX);
                match recent.find(|run| run.inode == inode && run.is_continued_at(offset)) {
                    Some(run) => run.add(record, offset, bytes),
                    // Most changes of a database are short, and would each begin a run.
                    None if bytes.len() < FIRST_WRITE_BYTES_MIN => {}
                    None => runs.push(Run::new(path, inode, record, offset, bytes)),
                }
            }
            // The final name is the best hint.
            Change::Rename { from, to, .. } => {
                let recent = runs.iter_mut().rev().take(INTERLEAVED_MAX);
                recent.filter(|run| run.path == from).for_each(|run| run.path = to);
            }
            _ => {}
        }
    }

    // These files of SQLite begin again after each commit or checkpoint, and each time would cost a search.
    let is_journal = |path: &[u8]| path.ends_with(b"-journal") || path.ends_with(b"-wal");
    runs.retain(|run| run.logged_bytes >= RUN_BYTES_MIN && !is_journal(run.path));
    runs
}

impl<'a> Run<'a> {
    fn new(path: &'a [u8], inode: u64, record: usize, offset: u64, bytes: &[u8]) -> Self {
        let mut run = Self {
            path,
            inode,
            start: offset,
            end: offset,
            sample: Vec::new(),
            logged_bytes: 0,
            first_record: record,
            last_record: record,
        };
        run.add(record, offset, bytes);
        run
    }

    /// The log leaves out zeros, so a file that is written from front to back has gaps.
    fn is_continued_at(&self, offset: u64) -> bool {
        (self.end..self.end + GAP_BYTES_MAX).contains(&offset)
    }

    fn add(&mut self, record: usize, offset: u64, bytes: &[u8]) {
        if let Some(free) = CHUNK.checked_sub(offset - self.start) {
            self.sample.resize((offset - self.start) as usize, 0);
            self.sample.extend_from_slice(&bytes[..bytes.len().min(free as usize)]);
        }

        self.end = offset + bytes.len() as u64;
        self.logged_bytes += bytes.len();
        self.last_record = record;
    }
}

/// Fewer bytes are only compressed.
const RUN_BYTES_MIN: usize = 12 << 10;
/// A run of this length gets a search wherever it begins.
const LONG_RUN_BYTES: usize = 64 << 10;
const FIRST_WRITE_BYTES_MIN: usize = 256;
const GAP_BYTES_MAX: u64 = 4 << 10;
/// How much of a version may lie between two of its runs: zeros, or a few records in a short batch.
const SKIPPED_BYTES_MAX: u64 = 64 << 10;
/// The runs that may be continued after the records of another one.
const INTERLEAVED_MAX: usize = 8;
/// How far before and after its offset the content of a run is looked for.
const MARGIN_BYTES: u64 = 256 << 10;
/// The files of one batch whose previous version is looked for.
const SEARCHES_MAX: usize = 4;
/// The files whose search is remembered.
const KNOWN_MAX: usize = 16;
