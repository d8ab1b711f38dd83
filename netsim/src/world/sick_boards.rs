//! Sick boards: what a failing disk or a lack of memory does to a board, and what its sensors report.
//!
//! | work | stalled disk | errors, read-only, full |
//! |---|---|---|
//! | a write of the journal, the start of the agent | waits | waits: the agent tries again. On a full disk, its reserve lets it work |
//! | a capture, a fetch, a received write log, the start of a service | waits | fails |
//! | sending a state | waits, until the receiver gives up | works |
//! | an fsync of a service | waits | fails, and breaks the write log |
//! | the end of a service | is reported when the disk works again | works |
//!
//! Under memory pressure the agent works, because its pages are locked, but services work only one second in ten.
//! A board gets health samples only while something is wrong, and one more afterwards.

use std::io;
use std::time::Duration;

use hedgerow_core::interface::health::{DiskSample, HealthSample};
use hedgerow_core::interface::io::Input;
use hedgerow_replication::store::StoreError;
use hedgerow_replication::transfer::TransferError;

use super::World;
use super::task::Task;
use crate::board::Wake;
use crate::faults::{Extended, Fault, Sickness};
use crate::queue::BoardIndex;
use crate::time::{MILLI, Nanos, SECOND};

/// What is wrong with one board.
#[derive(Clone, Copy, Default, Debug)]
pub(super) struct Condition {
    /// The worst of the present faults of the disk.
    pub(super) disk: Option<Sickness>,
    /// Whether the sensors miss that fault.
    pub(super) is_unreported: bool,
    pub(super) lacks_memory: bool,
    /// When `disk` last changed.
    since: Nanos,
    /// A process of the agent, and the I/O errors that it has counted.
    errors: (u32, u64),
    is_sample_due: bool,
}

impl Condition {
    pub(super) fn can_write(self) -> bool {
        matches!(self.disk, None | Some(Sickness::Slow))
    }

    fn reported(self) -> Option<Sickness> {
        self.disk.filter(|_| !self.is_unreported)
    }

    fn shows(self) -> bool {
        self.reported().is_some() || self.lacks_memory
    }

    fn sample(self, now: Nanos) -> HealthSample {
        let mut disk = DiskSample::new("mmcblk0p2 (/)", true);
        (disk.free_bytes, disk.total_bytes) = (DISK_BYTES / 2, DISK_BYTES);
        disk.errors = self.errors.1;
        match self.reported() {
            None => {}
            Some(Sickness::Stalled) => disk.stalled_for = Duration::from_nanos(now - self.since),
            Some(Sickness::Errors) => disk.writes_fail = true,
            Some(Sickness::ReadOnly) => (disk.is_read_only, disk.writes_fail) = (true, true),
            Some(Sickness::Full) => (disk.free_bytes, disk.writes_fail) = (0, true),
            Some(Sickness::Slow) => disk.latency = SLOW_LATENCY,
        }
        HealthSample::new(vec![disk], if self.lacks_memory { MEMORY_STALL_PERMILLE } else { 0 })
    }
}

impl World {
    pub(super) fn condition(&self, board: BoardIndex) -> Condition {
        self.conditions.get(&board).copied().unwrap_or_default()
    }

    /// A fault of the board's disk or memory has begun or ended. Returns true if an agent will get a bad sample.
    pub(super) fn update_condition(&mut self, board: BoardIndex) -> bool {
        let faults =
            || self.active.iter().map(|number| &self.plan.schedule[*number as usize].fault);
        let worst = faults().filter_map(|fault| sickness(fault, board)).min();
        let pressure = Some(Extended::MemoryPressure { node: board });
        let before = self.condition(board);
        let disk = worst.map(|(how, _)| how);
        let mut after = Condition {
            disk,
            is_unreported: worst.is_some_and(|(_, unreported)| unreported),
            lacks_memory: faults().any(|fault| fault.extended() == pressure),
            since: if disk == before.disk { before.since } else { self.now },
            ..before
        };
        let is_slow = disk == Some(Sickness::Slow)
            || faults().any(|fault| *fault == Fault::SlowFsync { node: board });
        self.board(board).disk.set_slow(is_slow);
        if after.shows() && !after.is_sample_due {
            after.is_sample_due = true;
            self.later(self.now + SAMPLE_INTERVAL, Task::Health(board));
        }
        self.conditions.insert(board, after);
        after.shows() && self.board(board).node.is_some()
    }

    /// Gives the agent a health sample. An older release has no sensors.
    pub(super) fn sample_health(&mut self, board: BoardIndex) {
        let (mut condition, process) = (self.condition(board), self.board(board).process);
        let counted = if condition.errors.0 == process { condition.errors.1 } else { 0 };
        let is_failing = condition.reported() == Some(Sickness::Errors);
        condition.errors = (process, counted + u64::from(is_failing));
        condition.is_sample_due = condition.shows();
        self.conditions.insert(board, condition);
        if condition.is_sample_due {
            self.later(self.now + SAMPLE_INTERVAL, Task::Health(board));
        }
        if !self.board(board).is_older {
            let input = Input::Health(condition.sample(self.now));
            self.wake(board, Wake::Input(Box::new(input)));
        }
    }

    /// Whether a read or write that is due now must wait.
    pub(super) fn disk_stalls(&mut self, board: BoardIndex) -> bool {
        self.use_disk(board) == Some(Sickness::Stalled)
    }

    /// Whether a write of the journal that is due now must wait.
    pub(super) fn journal_waits(&mut self, board: BoardIndex) -> bool {
        self.use_disk(board).is_some_and(|how| !matches!(how, Sickness::Full | Sickness::Slow))
    }

    /// The error of a write that is due now.
    pub(super) fn write_error(&mut self, board: BoardIndex) -> Option<TransferError> {
        let kind = match self.use_disk(board)? {
            Sickness::Stalled | Sickness::Slow => return None,
            Sickness::Full => return Some(StoreError::DiskFull { path: "a file".into() }.into()),
            Sickness::ReadOnly => io::ErrorKind::ReadOnlyFilesystem,
            Sickness::Errors => io::ErrorKind::Other,
        };
        Some(StoreError::Io { doing: "write", path: "a file".into(), source: kind.into() }.into())
    }

    /// Whether the services of a board hang now, and so do not reach their next commit or fsync.
    pub(super) fn services_hang(&mut self, board: BoardIndex) -> bool {
        self.disk_stalls(board)
            || self.condition(board).lacks_memory && !(self.now / SECOND).is_multiple_of(10)
    }

    /// The fault of a disk that is being used. The fault has had an effect then.
    fn use_disk(&mut self, board: BoardIndex) -> Option<Sickness> {
        let how = self.condition(board).disk?;
        let is_cause =
            |it: &&u32| sickness(&self.plan.schedule[**it as usize].fault, board).is_some();
        let new: Vec<u32> =
            self.active.difference(&self.effective).filter(is_cause).copied().collect();
        self.effective.extend(new);
        Some(how)
    }
}

/// What a fault does to the disk of this board, and whether that is unreported.
fn sickness(fault: &Fault, board: BoardIndex) -> Option<(Sickness, bool)> {
    match fault.extended()? {
        Extended::SickDisk { node, how, unreported } if node == board => Some((how, unreported)),
        _ => None,
    }
}

/// How often work that waits for a sick disk checks whether it can continue.
pub(super) const DISK_RETRY: Nanos = 250 * MILLI;
const SAMPLE_INTERVAL: Nanos = SECOND;
const DISK_BYTES: u64 = 32 << 30;
const SLOW_LATENCY: Duration = Duration::from_millis(1500);
const MEMORY_STALL_PERMILLE: u16 = 900;
