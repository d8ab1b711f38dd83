//! The acknowledged writes: in memory for the metrics, and in a file that survives the client.
//!
//! The file has one line for each acknowledged write: `unix-microseconds connection count epoch`. A thread
//! writes and syncs many lines at a time. At the end, the writes in the file are read back.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use hedgerow_sys::threads::SpawnThread as _;

/// One acknowledged write.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::tools::demo) struct Ack {
    /// When, Unix microseconds.
    pub(in crate::tools::demo) at_us: u64,
    /// The connection.
    pub(in crate::tools::demo) connection: usize,
    /// The number of the write on this connection, from 1.
    pub(in crate::tools::demo) count: u64,
    /// The epoch of the service; 0 if it named none.
    pub(in crate::tools::demo) epoch: u64,
}

/// The record of acknowledged writes.
#[derive(Debug)]
pub(in crate::tools::demo) struct Ledger {
    state: Mutex<State>,
    file: PathBuf,
    thread: Option<JoinHandle<io::Result<()>>>,
}

#[derive(Debug)]
struct State {
    acks: Vec<Ack>,
    /// The times of failed requests, Unix microseconds.
    failed: Vec<u64>,
    /// When a reader saw each epoch first and last, Unix microseconds.
    read: BTreeMap<u64, (u64, u64)>,
    lines: Option<Sender<Ack>>,
}

/// The metrics of one period.
#[derive(Clone, Copy, Default, Debug)]
pub(in crate::tools::demo) struct Metrics {
    /// Writes that were acknowledged.
    pub(in crate::tools::demo) acknowledged: u64,
    /// Requests without an answer or with an error. Each was repeated.
    pub(in crate::tools::demo) failed: u64,
    /// The longest time between two acknowledgements.
    pub(in crate::tools::demo) longest: Duration,
}

impl Ledger {
    /// Starts an empty record in `file`.
    ///
    /// # Errors
    /// The file cannot be created.
    pub(in crate::tools::demo) fn new(file: PathBuf) -> io::Result<Self> {
        let (lines, all) = channel();
        let out = File::create(&file)?;
        let thread =
            thread::Builder::new().name("ledger".to_owned()).spawn_boxed(|| write_all(out, all))?;
        let state = State {
            acks: Vec::new(),
            failed: Vec::new(),
            read: BTreeMap::new(),
            lines: Some(lines),
        };
        Ok(Self { state: Mutex::new(state), file, thread: Some(thread) })
    }

    /// Records an acknowledged write.
    pub(in crate::tools::demo) fn acknowledged(&self, connection: usize, count: u64, epoch: u64) {
        let mut state = self.state();
        let ack = Ack { at_us: unix_us(), connection, count, epoch };
        state.acks.push(ack);
        // A write error is reported when the file is closed.
        let _ = state.lines.as_ref().map(|lines| lines.send(ack));
    }

    /// Records a failed request.
    pub(in crate::tools::demo) fn failed(&self) {
        self.state().failed.push(unix_us());
    }

    /// Records an answer to a read.
    pub(in crate::tools::demo) fn was_read(&self, epoch: u64) {
        let now = unix_us();
        self.state().read.entry(epoch).or_insert((now, now)).1 = now;
    }

    /// When a read was first answered under a later epoch than `epoch`, Unix microseconds.
    pub(in crate::tools::demo) fn first_read_after(&self, epoch: u64) -> Option<u64> {
        self.state().read.range(epoch + 1..).map(|(_, (first, _))| *first).min()
    }

    /// When a read was last answered under `epoch` or an earlier one, Unix microseconds.
    pub(in crate::tools::demo) fn last_read_of(&self, epoch: u64) -> Option<u64> {
        self.state().read.range(..=epoch).map(|(_, (_, last))| *last).max()
    }

    /// How many acknowledged writes there are.
    pub(in crate::tools::demo) fn len(&self) -> usize {
        self.state().acks.len()
    }

    /// All acknowledged writes from number `from` on, in order.
    pub(in crate::tools::demo) fn since(&self, from: usize) -> Vec<Ack> {
        self.state().acks.get(from..).unwrap_or_default().to_vec()
    }

    /// The first acknowledged write under a later epoch than `epoch`.
    pub(in crate::tools::demo) fn first_after(&self, epoch: u64) -> Option<Ack> {
        // The newest are at the end, and epochs rise, except for a few writes during a takeover.
        self.state().acks.iter().find(|ack| ack.epoch > epoch).copied()
    }

    /// The last acknowledged write under `epoch` or an earlier one.
    pub(in crate::tools::demo) fn last_of(&self, epoch: u64) -> Option<Ack> {
        self.state().acks.iter().rev().find(|ack| ack.epoch <= epoch).copied()
    }

    /// The metrics from `from_us` until now.
    pub(in crate::tools::demo) fn metrics(&self, from_us: u64) -> Metrics {
        let state = self.state();
        let first = state.acks.partition_point(|ack| ack.at_us < from_us);
        let within = &state.acks[first..];
        // A pause that began earlier counts from `from_us`.
        let times = std::iter::once(from_us).chain(within.iter().map(|ack| ack.at_us));
        let ends = within.iter().map(|ack| ack.at_us).chain([unix_us()]);
        let longest = times.zip(ends).map(|(from, to)| to.saturating_sub(from)).max();
        Metrics {
            acknowledged: within.len() as u64,
            failed: state.failed.iter().filter(|at| **at >= from_us).count() as u64,
            longest: Duration::from_micros(longest.unwrap_or(0)),
        }
    }

    /// Closes the file and returns its content.
    ///
    /// # Errors
    /// The file could not be written, or its content is wrong.
    pub(in crate::tools::demo) fn close(mut self) -> io::Result<Vec<Ack>> {
        let all = self.len();
        self.state().lines = None;
        if let Some(thread) = self.thread.take() {
            thread.join().map_err(|_| io::Error::other("its thread panicked"))??;
        }
        let acks = read(&self.file)?;
        match acks.len() == all {
            true => Ok(acks),
            false => Err(io::Error::other(format!("{} of {all} lines are there", acks.len()))),
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The present time, Unix microseconds.
pub(in crate::tools::demo) fn unix_us() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_micros()).unwrap_or(u64::MAX)
}

fn write_all(mut file: File, all: Receiver<Ack>) -> io::Result<()> {
    while let Ok(first) = all.recv() {
        let mut lines = String::new();
        for ack in std::iter::once(first).chain(all.try_iter()) {
            let Ack { at_us, connection, count, epoch } = ack;
            lines.push_str(&format!("{at_us} {connection} {count} {epoch}\n"));
        }
        file.write_all(lines.as_bytes())?;
        file.sync_data()?;
    }
    Ok(())
}

fn read(file: &Path) -> io::Result<Vec<Ack>> {
    let text = fs::read_to_string(file)?;
    let parsed = text.lines().map(|line| {
        let mut numbers = line.split(' ').map(str::parse::<u64>);
        let mut next = || numbers.next().and_then(Result::ok);
        let (at_us, connection) = (next()?, usize::try_from(next()?).ok()?);
        Some(Ack { at_us, connection, count: next()?, epoch: next()? })
    });
    parsed.collect::<Option<Vec<Ack>>>().ok_or_else(|| io::Error::other("a line is incomplete"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_file_says_what_was_acknowledged_and_pauses_are_counted_to_the_end() {
        let folder = hedgerow_testkit::temp_dir();
        let ledger = Ledger::new(folder.path().join("ledger")).unwrap();
        let from = unix_us();
        for count in 1..=100 {
            ledger.acknowledged(3, count, 1 + count / 50);
        }
        ledger.failed();
        thread::sleep(Duration::from_millis(5));
        let metrics = ledger.metrics(from);
        assert_eq!((metrics.acknowledged, metrics.failed), (100, 1));
        assert!(metrics.longest >= Duration::from_millis(5));
        assert_eq!(ledger.first_after(1).unwrap().count, 50);
        assert_eq!(ledger.last_of(2).unwrap().count, 99);
        let acks = ledger.since(0);
        assert_eq!(ledger.close().unwrap(), acks);
    }
}
