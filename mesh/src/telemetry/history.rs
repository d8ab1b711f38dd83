//! The metric history of a board: ten minutes in memory, and seven days of minute averages [on its disk](file).
//!
//! Each value is a mean with the seconds for which it holds. So the histories of two boards add up for replicas that ran side by
//! side, and join without a peak for a service that has moved.

mod file;
#[cfg(feature = "orders")]
pub(crate) mod fuzz;
mod points;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::path::Path;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use self::file::Ring;
pub(crate) use self::points::{Points, SECONDS_MAX, Window};
use super::Readings;
use super::traffic::bucket_of;

/// The resolution in memory, and for how long it is kept, seconds.
const FINE: u64 = 10;
const FINE_KEPT: u64 = 600;
/// The resolution on the disk, seconds.
const MINUTE: u64 = 60;
/// The maximum number of cells of one metric in memory. For minutes, that is how long a full disk loses nothing.
const CELLS_MAX: usize = 64;
/// The maximum number of subjects in memory.
const SUBJECTS_MAX: usize = 1024;
/// The wall clock has jumped if it differs by this many seconds from the elapsed time.
const CLOCK_JUMP_MIN: u64 = 5;
/// A sample covers this many seconds at most. Before that, the agent was paused.
const SAMPLE_MAX: u64 = 30;

/// What a history is about. If not all subjects fit, the earlier variants have priority.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Subject {
    Board,
    Service(String),
    /// A service, and its containers of this name.
    Container(String, String),
}

/// The metric history of this board.
#[derive(Debug)]
pub(crate) struct History {
    memory: Mutex<Memory>,
    /// It is locked first, and stays locked while a cell moves from memory to disk. So a reader finds each cell once.
    ring: Mutex<Ring>,
}

#[derive(Debug, Default)]
struct Memory {
    fine: Cells,
    unsaved: Cells,
    /// The times of the first and the last sample, unix seconds.
    sampled: Option<(u64, u64)>,
}

/// By subject and metric, oldest first.
type Cells = BTreeMap<Subject, BTreeMap<String, VecDeque<Cell>>>;

/// The mean of a metric between two unix seconds.
#[derive(Clone, Copy, PartialEq, Debug)]
struct Cell {
    from: u64,
    to: u64,
    mean: f32,
}

impl History {
    /// The history in this data folder. Reads nothing.
    pub(crate) fn new(home: &Path) -> Self {
        Self { memory: Mutex::default(), ring: Mutex::new(Ring::new(home)) }
    }

    /// Records a sample at the unix second `now`. `elapsed` is the time since the one before, by a clock that does not jump.
    pub(crate) fn record(&self, now: u64, elapsed: Duration, sample: &BTreeMap<Subject, Readings>) {
        let memory = &mut *self.memory();
        let expected = now.saturating_sub(elapsed.as_secs());
        // The first sample comes within a second, and a cell needs a whole one.
        let start = expected.min(now.saturating_sub(1));
        let (mut first, mut last) = memory.sampled.unwrap_or((start, start));
        if last.abs_diff(expected) >= CLOCK_JUMP_MIN {
            // A board without a battery learns the time after its start. Its earlier samples are shifted by the jump.
            let shift = |time: u64| (time + expected).saturating_sub(last);
            let all = memory.fine.values_mut().chain(memory.unsaved.values_mut());
            for cell in all.flat_map(BTreeMap::values_mut).flatten() {
                (cell.from, cell.to) = (shift(cell.from), shift(cell.to));
            }
            (first, last) = (shift(first), expected);
        }
        memory.sampled = Some((first, now.max(last)));
        memory.fine.retain(|_, metrics| {
            metrics.retain(|_, cells| cells.back().is_some_and(|it| it.to + FINE_KEPT > now));
            !metrics.is_empty()
        });
        let from = last.max(now.saturating_sub(SAMPLE_MAX));
        for (subject, readings) in sample {
            for (metric, value) in &readings.values {
                let cell = Cell { from, to: now, mean: *value as f32 };
                append(&mut memory.fine, (subject, metric), cell, FINE);
                append(&mut memory.unsaved, (subject, metric), cell, MINUTE);
            }
        }
    }

    /// The requests to a service in each bucket of latency, in the minute before `now`.
    pub(crate) fn latencies(&self, service: &str, now: u64) -> BTreeMap<String, f64> {
        let memory = self.memory();
        let metrics = memory.fine.get(&Subject::Service(service.to_owned())).into_iter().flatten();
        let counts =
            metrics.filter(|(metric, _)| bucket_of(metric).is_some()).map(|(metric, cells)| {
                let recent = cells.iter().filter(|it| it.to + MINUTE > now);
                (metric.clone(), recent.map(|it| f64::from(it.mean) * it.seconds() as f64).sum())
            });
        counts.filter(|(_, count)| *count > 0.0).collect()
    }

    /// Writes the minutes that are not on the disk yet. Blocks.
    ///
    /// # Errors
    /// The disk refuses them. The next call tries again.
    pub(crate) fn save(&self) -> io::Result<()> {
        let ring = self.ring.lock().unwrap_or_else(PoisonError::into_inner);
        let taken = std::mem::take(&mut self.memory().unsaved);
        ring.write(&taken).inspect_err(|_| {
            let mut memory = self.memory();
            let newer = std::mem::replace(&mut memory.unsaved, taken);
            for (subject, metrics) in &newer {
                for (metric, cells) in metrics {
                    cells
                        .iter()
                        .for_each(|it| append(&mut memory.unsaved, (subject, metric), *it, MINUTE));
                }
            }
        })
    }

    /// What this board knows about a subject in a window. Blocks.
    pub(crate) fn read(&self, subject: &Subject, window: Window) -> Points {
        let ring = self.ring.lock().unwrap_or_else(PoisonError::into_inner);
        let (mut points, is_fine) = (Points::default(), window.step < MINUTE);
        let memory = self.memory();
        let cells = if is_fine { &memory.fine } else { &memory.unsaved };
        for (metric, cells) in cells.get(subject).into_iter().flatten() {
            cells.iter().for_each(|cell| points.add_cell(window, metric, *cell));
        }
        // In a fine window, the disk adds only the time before the start of this agent.
        let until = memory.sampled.filter(|_| is_fine).map_or(u64::MAX, |(first, _)| first);
        drop(memory);
        ring.read(subject, window.start..window.end().min(until), |metric, cell| {
            points.add_cell(window, metric, Cell { to: cell.to.min(until), ..cell });
        });
        points.without_overlaps()
    }

    fn memory(&self) -> MutexGuard<'_, Memory> {
        self.memory.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Cell {
    fn seconds(self) -> u64 {
        self.to.saturating_sub(self.from)
    }

    /// Its parts between the multiples of `step`.
    fn split(self, step: u64) -> impl Iterator<Item = Self> {
        let parts = (self.from / step..self.to.div_ceil(step)).map(move |number| Self {
            from: self.from.max(number * step),
            to: self.to.min((number + 1) * step),
            ..self
        });
        parts.filter(|part| part.seconds() > 0)
    }
}

/// Adds a cell to those of a metric. It merges with the last one if it follows it within the same step.
fn append(all: &mut Cells, (subject, metric): (&Subject, &str), cell: Cell, step: u64) {
    if all.len() >= SUBJECTS_MAX && !all.contains_key(subject) {
        return;
    }
    let cells = all.entry(subject.clone()).or_default().entry(metric.to_owned()).or_default();
    for part in cell.split(step) {
        match cells.back_mut().filter(|it| it.to == part.from && it.from / step == part.from / step)
        {
            Some(last) => {
                last.to = part.to;
                last.mean +=
                    (part.mean - last.mean) * part.seconds() as f32 / last.seconds() as f32;
            }
            None => {
                if cells.len() == CELLS_MAX {
                    cells.pop_front();
                }
                cells.push_back(part);
            }
        }
    }
}
