//! A simulated disk with one journal, as bytes.
//!
//! The production code encodes each record of a node as a frame, and the disk appends the frames. After an fsync the
//! bytes are durable, and the node is notified. One fsync runs at a time; records that are written meanwhile go into
//! the next one. After a crash of the process all written data is there, because the kernel has it. After a power cut
//! all synced data is there. The rest may be lost, torn, or lack some 512-byte sectors. After a failed fsync the kernel
//! still returns the unwritten data to readers and reports the next fsync as successful, but never writes that data,
//! unless a later write touches the same sector.
//!
//! When a journal has grown, or is opened, a snapshot replaces it: a new file, which is synced and then
//! renamed. The rename is atomic.

use std::collections::{BTreeMap, VecDeque};

use hedgerow_core::base::id::{NodeId, OpId};
use hedgerow_core::interface::journal::{self, Durable, Record, ScanError};

use crate::distribution;
use crate::seed::Stream;
use crate::time::{MILLI, Nanos, SECOND};

const SECTOR_BYTES: usize = 512;
/// The error that a failed write reports.
const FAILED: &str = "the simulated disk failed";
/// The range of fsync times under the slow-fsync fault.
const SLOW_FSYNC: (Nanos, Nanos) = (50 * MILLI, 3 * SECOND);

/// A simulated disk that holds one journal.
#[derive(Debug)]
pub struct Disk {
    file: Vec<u8>,
    synced: usize,
    /// The real content of sectors whose fsync failed.
    unwritten_sectors: BTreeMap<usize, Vec<u8>>,
    snapshot_bytes: u64,
    /// Records that are written but not synced.
    waiting: VecDeque<Waiting>,
    /// Everything before this offset is durable, according to a frame that is durable itself.
    confirmed_bytes: usize,
    /// The injected failure of writes, if any.
    failure: Option<Failure>,
    /// The current process wrote half of a record. Nothing after it counts.
    short_write: bool,
    /// The disk has failed for the current process.
    failed: bool,
    /// Records that came while the file was being replaced.
    held: Vec<(OpId, Record)>,
    action: Option<Action>,
    slow: bool,
    /// Number of the current action of the disk. Answers to older actions are ignored.
    turn: u32,
    latency: Stream,
    torn: Stream,
}

/// A record that was written.
#[derive(Clone, Copy, Debug)]
struct Waiting {
    /// The operation that waits for the answer.
    op: OpId,
    /// The offset where its frame ends.
    end: usize,
    /// The synced length of the file, as recorded in this frame.
    synced_len: usize,
}

/// The reason why nothing can be made durable.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Failure {
    /// Each fsync returns an error.
    Fsync,
    /// The disk is full, so half of a record is written.
    Full,
}

/// Corruption of bytes that were durable.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Damage {
    /// One bit flips.
    Bit,
    /// Another write overwrites a sector.
    Sector,
}

/// The reason why a journal cannot be opened.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum CannotOpen {
    /// Its content is damaged.
    #[error(transparent)]
    Damaged(ScanError),
    /// Nothing can be made durable at present.
    #[error("it cannot be rewritten: {FAILED}")]
    Fails,
}

/// The result of writing a record: the record is durable, or never will be.
pub type Answer = (OpId, Result<(), &'static str>);

#[derive(Debug)]
enum Action {
    Fsync { upto: usize },
    Replace { file: Vec<u8> },
}

/// An action that the disk has begun.
#[derive(Clone, Copy, Debug)]
pub struct Begun {
    /// Its duration, ns.
    pub takes: Nanos,
    /// The sequence number of the action, for [`Disk::done`].
    pub turn: u32,
    /// True if the slow-fsync fault made it slow.
    pub slowed: bool,
}

impl Disk {
    /// An empty disk.
    pub fn new(latency: Stream, torn: Stream) -> Self {
        Self {
            file: Vec::new(),
            synced: 0,
            unwritten_sectors: BTreeMap::new(),
            snapshot_bytes: 0,
            waiting: VecDeque::new(),
            confirmed_bytes: 0,
            failure: None,
            short_write: false,
            failed: false,
            held: Vec::new(),
            action: None,
            slow: false,
            turn: 0,
            latency,
            torn,
        }
    }

    /// Appends a record.
    ///
    /// # Errors
    /// The record is too large for a frame: a limit in the node is wrong.
    pub fn append(&mut self, op: OpId, record: Record) -> Result<Option<Begun>, String> {
        if matches!(self.action, Some(Action::Replace { .. })) {
            self.held.push((op, record));
            return Ok(None);
        }
        self.write(op, &record)?;
        Ok(self.begin())
    }

    /// Ends the action with this number. Returns the answers that are due, in order, and the next action of
    /// the disk.
    ///
    /// # Errors
    /// As for [`Disk::append`], or the file cannot be read back for a snapshot.
    pub fn done(&mut self, turn: u32) -> Result<(Vec<Answer>, Option<Begun>), String> {
        if turn != self.turn {
            return Ok((Vec::new(), None));
        }
        let mut answered = Vec::new();
        match self.action.take() {
            None => {}
            Some(_) if self.failure.is_some() || self.short_write => {
                // The first error is final: nothing is written after it.
                self.failed = true;
                self.forget_what_is_unsynced();
                let written = std::mem::take(&mut self.waiting).into_iter().map(|w| w.op);
                let held = std::mem::take(&mut self.held).into_iter().map(|(op, _)| op);
                return Ok((written.chain(held).map(|op| (op, Err(FAILED))).collect(), None));
            }
            Some(Action::Fsync { upto }) => {
                self.synced = upto;
                while let Some(Waiting { op, synced_len, .. }) =
                    self.waiting.front().copied().filter(|waiting| waiting.end <= upto)
                {
                    self.waiting.pop_front();
                    answered.push((op, Ok(())));
                    self.confirmed_bytes = synced_len;
                }
            }
            Some(Action::Replace { file }) => {
                self.put(file);
                for (op, record) in std::mem::take(&mut self.held) {
                    self.write(op, &record)?;
                }
            }
        }
        let wants_compaction = self.waiting.is_empty()
            && journal::wants_compaction(self.file.len() as u64, self.snapshot_bytes);
        let next = if wants_compaction { Some(self.replace()?) } else { self.begin() };
        Ok((answered, next))
    }

    /// The process has ended. The kernel still writes the data that it has.
    pub fn crash(&mut self) {
        (self.failed, self.short_write) = (false, false);
        self.waiting.clear();
        self.held.clear();
        self.action = None;
        self.turn += 1;
    }

    /// The board loses power. Returns true if data was lost.
    pub fn cut_power(&mut self) -> bool {
        let replaced = match self.action.take() {
            // The rename has reached the disk, or it has not.
            Some(Action::Replace { file }) if self.torn.percent(50) => Some(file),
            _ => None,
        };
        self.crash();
        if let Some(file) = replaced {
            self.put(file);
        }
        let unwritten_sectors = self.lose_unwritten_sectors();
        let unsynced = self.file.len() - self.synced;
        if unsynced == 0 {
            return unwritten_sectors;
        }
        match self.torn.below(3) {
            0 => self.file.truncate(self.synced),
            1 => {
                let kept = self.torn.below(unsynced as u64) as usize;
                self.file.truncate(self.synced + kept);
            }
            _ => self.lose_sectors(),
        }
        true
    }

    /// The disk is replaced by an empty one.
    pub fn wipe(&mut self) {
        self.crash();
        self.put(Vec::new());
    }

    /// The bytes that are durable at present.
    pub fn image(&self) -> Vec<u8> {
        self.file[..self.synced].to_vec()
    }

    /// Restores an image while the board has no power.
    pub fn put_back(&mut self, image: Vec<u8>) {
        self.wipe();
        self.synced = image.len();
        self.file = image;
    }

    /// Makes writes fail from now on, or work again.
    pub fn set_failure(&mut self, failure: Option<Failure>) {
        self.failure = failure;
    }

    /// Whether the disk has failed for the current process.
    pub fn has_failed(&self) -> bool {
        self.failed
    }

    /// Corrupts durable bytes that a later frame records as synced. Returns false if there are none: damage in the last
    /// frames looks the same as a torn end.
    pub fn damage(&mut self, damage: Damage) -> bool {
        let (from, upto) = (journal::MAGIC.len(), self.confirmed_bytes.min(self.file.len()));
        if upto <= from {
            return false;
        }
        let at = from + self.torn.below((upto - from) as u64) as usize;
        let bit = 1 << self.torn.below(8);
        match damage {
            Damage::Bit => self.file[at] ^= bit,
            Damage::Sector => {
                let start = at / SECTOR_BYTES * SECTOR_BYTES;
                let end = (start + SECTOR_BYTES).min(upto);
                let source = self.torn.below(self.file.len() as u64) as usize;
                let other: Vec<u8> =
                    (start..end).map(|n| self.file[(source + n) % self.file.len()]).collect();
                if self.file[start..end] == other[..] {
                    self.file[at] ^= bit;
                } else {
                    self.file[start..end].copy_from_slice(&other);
                }
            }
        }
        true
    }

    /// Writes the journal that an earlier process would have left.
    ///
    /// # Errors
    /// As for [`Disk::append`].
    pub fn prefill(&mut self, durable: &Durable) -> Result<(), String> {
        self.put(journal::snapshot(durable).map_err(|error| error.to_string())?);
        Ok(())
    }

    /// Reads the journal for a new process and writes it again, *before* the process relies on it. The data that was
    /// read may not be durable, or may only exist in memory after a failed fsync. An empty journal begins with the
    /// board's key. Returns the content, and how long this takes.
    ///
    /// # Errors
    /// The journal is damaged, which this disk never does by itself to synced bytes; or the journal cannot be
    /// written now.
    pub fn recover(&mut self, me: NodeId) -> Result<(Durable, Nanos), CannotOpen> {
        let mut durable = journal::scan(&self.file).map_err(CannotOpen::Damaged)?.durable;
        if self.failure.is_some() {
            return Err(CannotOpen::Fails);
        }
        if durable == Durable::default() {
            // As in the driver, the first record of every journal names the key that it belongs to.
            durable.apply(Record::Identity(me));
        }
        self.put(journal::snapshot(&durable).expect("what was in frames fits frames"));
        Ok((durable, self.latency().0))
    }

    /// Makes fsyncs slow from now on, or normal again.
    pub fn set_slow(&mut self, slow: bool) {
        self.slow = slow;
    }

    /// Replaces the file by a new one, which is durable.
    pub(crate) fn is_idle(&self) -> bool {
        self.action.is_none()
    }

    fn put(&mut self, file: Vec<u8>) {
        (self.synced, self.snapshot_bytes, self.confirmed_bytes) =
            (file.len(), file.len() as u64, 0);
        self.file = file;
        self.unwritten_sectors.clear();
    }

    /// An fsync has failed, so its data will never be written.
    fn forget_what_is_unsynced(&mut self) {
        if self.failure != Some(Failure::Fsync) {
            return;
        }
        for sector in self.synced / SECTOR_BYTES..self.file.len().div_ceil(SECTOR_BYTES) {
            let start = sector * SECTOR_BYTES;
            let durable = &self.file[start..self.synced.max(start).min(self.file.len())];
            self.unwritten_sectors.entry(sector).or_insert_with(|| durable.to_vec());
        }
    }

    /// The power is gone, and so is the data of failed fsyncs. Returns true if there was any.
    fn lose_unwritten_sectors(&mut self) -> bool {
        for (sector, durable) in &self.unwritten_sectors {
            let start = (sector * SECTOR_BYTES).min(self.file.len());
            let end = (start + SECTOR_BYTES).min(self.file.len());
            self.file[start..end].fill(0);
            let durable = &durable[..durable.len().min(end - start)];
            self.file[start..start + durable.len()].copy_from_slice(durable);
        }
        !std::mem::take(&mut self.unwritten_sectors).is_empty()
    }

    fn write(&mut self, op: OpId, record: &Record) -> Result<(), String> {
        if self.file.is_empty() {
            self.file.extend_from_slice(journal::MAGIC);
        }
        let frame = journal::frame(record, self.synced as u64).map_err(|e| e.to_string())?;
        let fits = if self.failure == Some(Failure::Full) { frame.len() / 2 } else { frame.len() };
        // The rest of the last sector is written again with this record.
        self.unwritten_sectors.retain(|sector, _| (sector + 1) * SECTOR_BYTES <= self.file.len());
        self.file.extend_from_slice(&frame[..fits]);
        self.short_write |= fits < frame.len();
        let (end, synced_len) = (self.file.len(), self.synced);
        self.waiting.push_back(Waiting { op, end, synced_len });
        Ok(())
    }

    fn begin(&mut self) -> Option<Begun> {
        if self.action.is_some() || self.waiting.is_empty() {
            return None;
        }
        self.action = Some(Action::Fsync { upto: self.file.len() });
        Some(self.begun())
    }

    fn replace(&mut self) -> Result<Begun, String> {
        let scan = journal::scan(&self.file).map_err(|error| error.to_string())?;
        let file = journal::snapshot(&scan.durable).map_err(|error| error.to_string())?;
        self.action = Some(Action::Replace { file });
        Ok(self.begun())
    }

    fn begun(&mut self) -> Begun {
        self.turn += 1;
        let (takes, slowed) = self.latency();
        Begun { takes, turn: self.turn, slowed }
    }

    fn latency(&mut self) -> (Nanos, bool) {
        let mut rng = self.latency;
        let latency = self.latency_of(&mut rng);
        self.latency = rng;
        latency
    }

    /// How long an fsync of other data on this disk takes, and whether a fault made it slow.
    pub fn latency_of(&self, rng: &mut Stream) -> (Nanos, bool) {
        let usual = distribution::fsync(rng);
        let slow = rng.between(SLOW_FSYNC.0, SLOW_FSYNC.1);
        if self.slow { (slow, true) } else { (usual, false) }
    }

    fn lose_sectors(&mut self) {
        let mut at = self.synced;
        while at < self.file.len() {
            let end = ((at / SECTOR_BYTES + 1) * SECTOR_BYTES).min(self.file.len());
            if self.torn.percent(50) {
                self.file[at..end].fill(0);
            }
            at = end;
        }
    }
}

#[cfg(test)]
mod tests;
