//! All data that an experiment has collected. Times are relative to its start.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Write as _};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use hedgerow::control::schema::BoardState;
use hedgerow_core::base::id::NodeId;

use super::energy::Models;
use super::protocol::READ_TIMEOUT;
use super::tally::Tally;
use crate::base::text;

#[derive(Debug, Default)]
pub(super) struct Record {
    pub(super) title: String,
    /// The target for the 95th percentile of the latency.
    pub(super) target: Option<Duration>,
    pub(super) models: Models,
    /// The services that the script names. Only these are sampled.
    pub(super) services: BTreeSet<String>,
    pub(super) boards: BTreeMap<NodeId, String>,
    pub(super) groups: BTreeMap<String, Requests>,
    pub(super) samples: Vec<Sample>,
    pub(super) notes: Vec<Note>,
    /// Why the results lack something, or the load was not that of the script.
    pub(super) flaws: Vec<String>,
    /// When the clients were stopped.
    pub(super) seconds: f64,
    /// The size of `groups` and `samples`, in the units of [`SIZE_MAX`].
    size: usize,
}

/// The requests of one group of clients, by the second in which they were due.
#[derive(Debug, Default)]
pub(super) struct Requests {
    pub(super) service: String,
    pub(super) seconds: BTreeMap<u32, Tally>,
}

/// One sample of the mesh. Rates and means cover the time since the previous sample.
#[derive(Debug)]
pub(super) struct Sample {
    pub(super) second: f64,
    pub(super) boards: Vec<BoardSample>,
    pub(super) services: Vec<ServiceSample>,
}

#[derive(Debug)]
pub(super) struct BoardSample {
    pub(super) node: NodeId,
    pub(super) state: BoardState,
    /// From 0 to 1.
    pub(super) cpu: Option<f64>,
    /// From a sensor.
    pub(super) watts: Option<f64>,
}

#[derive(Debug)]
pub(super) struct ServiceSample {
    pub(super) name: String,
    /// The number of running instances.
    pub(super) instances: usize,
    /// Cores, for all instances together.
    pub(super) cpu: Option<f64>,
    pub(super) balanced: BalancerStats,
}

/// What the balancers of all boards have counted.
#[derive(Clone, Copy, PartialEq, Debug, Default)]
pub(super) struct BalancerStats {
    pub(super) requests: f64,
    pub(super) latency_ms: f64,
    pub(super) queue_ms: f64,
}

#[derive(Debug)]
pub(super) struct Note {
    pub(super) second: f64,
    pub(super) kind: Kind,
    pub(super) text: String,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Kind {
    /// A line of the script has begun.
    Step,
    /// A line with the verb `sleep` has begun.
    Sleep,
    /// The text of `mark`.
    Mark,
    /// An order has completed.
    Done,
    /// An event of the mesh.
    Mesh,
    Warning,
}

impl Kind {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Step | Self::Sleep => "step",
            Self::Mark => "mark",
            Self::Done => "done",
            Self::Mesh => "mesh",
            Self::Warning => "warning",
        }
    }
}

impl BoardSample {
    pub(super) fn is_awake(&self) -> bool {
        matches!(self.state, BoardState::Up | BoardState::Suspect)
    }

    pub(super) fn is_asleep(&self) -> bool {
        self.state == BoardState::Asleep
    }
}

impl BalancerStats {
    pub(super) fn add(&mut self, other: Self) {
        self.requests += other.requests;
        self.latency_ms += other.latency_ms;
        self.queue_ms += other.queue_ms;
    }

    pub(super) fn mean_queue_ms(&self) -> Option<f64> {
        (self.requests > 0.0).then(|| self.queue_ms / self.requests)
    }

    /// The mean time from leaving the queue to the response header.
    pub(super) fn mean_processing_ms(&self) -> Option<f64> {
        (self.requests > 0.0).then(|| (self.latency_ms - self.queue_ms).max(0.0) / self.requests)
    }
}

impl Record {
    /// Whether the experiment must end, so that its results still fit into the memory of a board.
    pub(super) fn is_full(&self) -> bool {
        self.size > SIZE_MAX
    }
}

/// The record of an experiment that runs, and its clock. Cheap to clone.
#[derive(Clone)]
pub(super) struct Recorder {
    record: Arc<Mutex<Record>>,
    begun: Instant,
    is_quiet: bool,
}

impl Recorder {
    /// Starts the clock. Notes go to standard error, too, unless `is_quiet`.
    pub(super) fn begin(record: Record, is_quiet: bool) -> Self {
        Self { record: Arc::new(Mutex::new(record)), begun: Instant::now(), is_quiet }
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, Record> {
        self.record.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn now(&self) -> Duration {
        self.begun.elapsed()
    }

    pub(super) fn count(&self, group: &str, second: u32, tally: &Tally) {
        let mut record = self.lock();
        // The second comes from another board, and decides how many rows there are.
        if record.is_full() || u64::from(second) > (self.now() + READ_TIMEOUT).as_secs() {
            return;
        }
        let Some(group) = record.groups.get_mut(group) else { return };
        let before = group.seconds.get(&second).map_or(0, |it| it.size() + TALLY_SIZE);
        let sum = group.seconds.entry(second).or_default();
        sum.add(tally);
        let added = sum.size() + TALLY_SIZE - before;
        record.size += added;
    }

    pub(super) fn sample(&self, sample: Sample) {
        let mut record = self.lock();
        record.size += SAMPLE_SIZE * (sample.boards.len() + sample.services.len());
        record.samples.push(sample);
    }

    pub(super) fn note(&self, kind: Kind, text: &str) {
        let text: String = text::clean(&text.replace('\t', " ")).chars().take(CHARS_MAX).collect();
        let second = self.now().as_secs_f64();
        if !self.is_quiet {
            let word = if kind == Kind::Warning { "warning: " } else { "" };
            print_note(&text::wrap(&format!("{second:7.1} s  {word}{text}"), 11));
        }
        let mut record = self.lock();
        record.size += NOTE_SIZE + text.len() / 16;
        if !record.is_full() {
            record.notes.push(Note { second, kind, text });
        }
    }

    /// Records a deviation from the script.
    pub(super) fn note_flaw(&self, why: &str) {
        self.note(Kind::Warning, why);
        self.lock().flaws.push(text::clean(why));
    }
}

/// Prints to standard error. The results must be written also if the terminal is gone, and `eprintln` would panic then.
pub(super) fn print_note(text: &str) {
    let _ = writeln!(io::stderr(), "{}", text::for_terminal(text));
}

/// The size limit of the record, about 130 MB. This constant and the next three are in units of about 16 bytes.
const SIZE_MAX: usize = 8_000_000;
const TALLY_SIZE: usize = 24;
const SAMPLE_SIZE: usize = 6;
const NOTE_SIZE: usize = 64;
/// The longest note.
const CHARS_MAX: usize = 1000;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tools::experiment::tally::Ending;

    #[test]
    fn a_board_cannot_fill_the_memory() {
        let (recorder, mut tally) = (Recorder::begin(Record::default(), true), Tally::default());
        recorder.lock().groups.insert("crowd".into(), Requests::default());
        tally.count(Ending::Ok, Duration::ZERO, Duration::ZERO);
        recorder.count("crowd", u32::MAX, &tally);
        recorder.count("crowd", 1, &tally);
        assert_eq!(Vec::from_iter(recorder.lock().groups["crowd"].seconds.keys()), [&1]);
        (0..SIZE_MAX / NOTE_SIZE + 10).for_each(|_| recorder.note(Kind::Warning, ""));
        let record = recorder.lock();
        assert!(record.is_full() && record.notes.len() <= SIZE_MAX / NOTE_SIZE);
    }
}
