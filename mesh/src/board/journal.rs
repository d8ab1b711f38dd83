//! The journal's worker: one thread that appends records, calls fsync and reports.
//!
//! Nothing in the driver waits for a disk. Records that arrive during an fsync are written and synced
//! together. When the file has grown enough, a snapshot replaces it: it is written beside the file and
//! renamed. The first error is final. A failed fsync may have dropped exactly the pages that it reports, so it
//! is never repeated: the node stops, and a restart writes again what it can read.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::path::PathBuf;
use std::sync::Arc;

use hedgerow_core::base::id::OpId;
use hedgerow_core::interface::journal::{self, Durable, Record, ScanError};
use hedgerow_sys::files::write_durably;
use tokio::sync::mpsc;
use tokio::sync::mpsc::error::TrySendError;

use super::home::{HomeLock, advice};

/// Records that may wait for the disk. A node has few at a time; with more, the disk is stuck.
pub(crate) const QUEUE_MAX: usize = 8192;
/// Records that are written with one fsync.
const BATCH_MAX: usize = 256;

/// An answer of the worker: the record of this operation is durable, or never will be.
pub(crate) type Persisted = (OpId, Result<(), PersistError>);

/// Why a record will never be durable.
#[derive(Clone, Debug, thiserror::Error)]
pub(crate) enum PersistError {
    #[error("the disk does not keep up")]
    Behind,
    #[error("its thread has ended")]
    Ended,
    /// All records of a batch share the error.
    #[error("{}: {source}; {}", path.display(), next_step(source))]
    Write { path: PathBuf, source: Arc<io::Error> },
}

/// The driver's handle of a running worker.
#[derive(Debug)]
pub(crate) struct Worker {
    records: mpsc::Sender<(OpId, Record)>,
    answers: mpsc::Receiver<Persisted>,
}

impl Worker {
    /// Queues a record. The driver must pass the returned answers to the node first. There are none while the worker runs.
    /// If it has ended, they are its last answers, and say what is wrong with the disk.
    pub(crate) fn persist(&mut self, op: OpId, record: Record) -> Vec<Persisted> {
        let gone = match self.records.try_send((op, record)) {
            Ok(()) => return Vec::new(),
            Err(TrySendError::Full(_)) => {
                return vec![(op, Err(PersistError::Behind))];
            }
            Err(TrySendError::Closed(_)) => (op, Err(PersistError::Ended)),
        };
        let mut answers: Vec<Persisted> =
            std::iter::from_fn(|| self.answers.try_recv().ok()).collect();
        answers.push(gone);
        answers
    }

    /// The next answer; `None` once the worker has ended and all answers were taken.
    pub(crate) async fn answer(&mut self) -> Option<Persisted> {
        self.answers.recv().await
    }
}

/// Why a journal cannot be opened.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum JournalError {
    /// A file operation failed.
    #[error("cannot {what} the journal {path}: {source}{}", advice(source))]
    Io {
        /// `read`, `write`, ….
        what: &'static str,
        /// The file.
        path: PathBuf,
        /// The cause.
        source: io::Error,
    },
    /// The content is damaged or of another version.
    #[error("{path}: {source}")]
    Scan {
        /// The file.
        path: PathBuf,
        /// What is wrong.
        source: ScanError,
    },
}

/// An open journal.
#[derive(Debug)]
pub(crate) struct Journal {
    path: PathBuf,
    file: File,
    /// Bytes in the file, all fsynced.
    len: u64,
    snapshot_len: u64,
    durable: Durable,
}

impl Journal {
    /// Reads the journal, writes its content to a new file, and opens that for appending.
    ///
    /// The earlier process may have ended because an fsync failed. Its last writes may still be readable, but
    /// the kernel has dropped them, and reports success for the next fsync. So the old file is never used
    /// again.
    pub(crate) fn open(path: PathBuf) -> Result<(Self, Durable), JournalError> {
        let io_error = |what| {
            let path = path.clone();
            move |source| JournalError::Io { what, path, source }
        };
        let bytes = match fs::read(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
            read => read.map_err(io_error("read"))?,
        };
        let scan = journal::scan(&bytes)
            .map_err(|source| JournalError::Scan { path: path.clone(), source })?;
        let journal = Self::create(path.clone(), &scan.durable).map_err(io_error("write"))?;
        let durable = journal.durable.clone();
        Ok((journal, durable))
    }

    /// Replaces whatever is at `path` by a snapshot of `durable`.
    fn create(path: PathBuf, durable: &Durable) -> io::Result<Self> {
        let snapshot = journal::snapshot(durable).map_err(io::Error::other)?;
        write_durably(&path, &snapshot)?;
        let file = OpenOptions::new().append(true).open(&path)?;
        let len = snapshot.len() as u64;
        // Memory also keeps only what the snapshot contains.
        let mut shorter = Durable::default();
        durable.records().into_iter().for_each(|record| shorter.apply(record));
        Ok(Self { path, file, len, snapshot_len: len, durable: shorter })
    }

    /// Appends records and fsyncs once.
    pub(crate) fn append(&mut self, records: &[Record]) -> io::Result<()> {
        let mut bytes = Vec::new();
        for record in records {
            bytes.extend(journal::frame(record, self.len).map_err(io::Error::other)?);
        }
        self.file.write_all(&bytes)?;
        self.file.sync_data()?;
        self.len += bytes.len() as u64;
        for record in records {
            self.durable.apply(record.clone());
        }
        if journal::wants_compaction(self.len, self.snapshot_len) {
            *self = Self::create(self.path.clone(), &self.durable)?;
        }
        Ok(())
    }

    /// Serves `queue` until its other end is dropped or the disk fails.
    fn serve(
        mut self,
        mut queue: mpsc::Receiver<(OpId, Record)>,
        answers: &mpsc::Sender<Persisted>,
    ) {
        let mut batch = Vec::new();
        while queue.blocking_recv_many(&mut batch, BATCH_MAX) > 0 {
            let (ops, records): (Vec<OpId>, Vec<Record>) = batch.drain(..).unzip();
            let result = self.append(&records).map_err(|error| PersistError::Write {
                path: self.path.clone(),
                source: Arc::new(error),
            });
            let failed = result.is_err();
            for op in ops {
                if answers.blocking_send((op, result.clone())).is_err() {
                    return;
                }
            }
            if failed {
                return;
            }
        }
    }

    /// Starts the worker. The folder stays locked as long as the worker may write.
    pub(crate) fn spawn(self, lock: Arc<HomeLock>) -> io::Result<Worker> {
        let (records, queue) = mpsc::channel(QUEUE_MAX);
        let (answers, receiver) = mpsc::channel(QUEUE_MAX);
        std::thread::Builder::new().name("hedgerow-disk".to_owned()).spawn(move || {
            self.serve(queue, &answers);
            drop(lock);
        })?;
        Ok(Worker { records, answers: receiver })
    }
}

fn next_step(error: &io::Error) -> &'static str {
    match error.kind() {
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => {
            "free some space and start this board again; nothing that was promised is lost"
        }
        _ => "check the disk and start this board again",
    }
}

#[cfg(test)]
mod tests {
    use hedgerow_core::base::id::Incarnation;

    use super::*;

    fn record(n: u64) -> Record {
        Record::Incarnations { upto: Incarnation(n) }
    }

    #[test]
    fn appended_records_are_there_after_reopening_and_a_torn_tail_is_not() {
        let folder = hedgerow_testkit::temp_dir();
        let path = folder.path().join("journal");
        let (mut journal, _) = Journal::open(path.clone()).unwrap();
        journal.append(&[record(1), record(2)]).unwrap();
        drop(journal);
        let mut file = OpenOptions::new().append(true).open(&path).unwrap();
        file.write_all(&journal::frame(&record(3), 8).unwrap()[..9]).unwrap();
        let (mut journal, durable) = Journal::open(path.clone()).unwrap();
        assert_eq!(durable.incarnation, Incarnation(2));
        journal.append(&[record(4)]).unwrap();
        assert_eq!(Journal::open(path.clone()).unwrap().1.incarnation, Incarnation(4));
    }

    #[test]
    fn an_opened_journal_does_not_depend_on_the_old_file() {
        let folder = hedgerow_testkit::temp_dir();
        let [path, on_disk] = ["journal", "platter"].map(|name| folder.path().join(name));
        let (mut journal, _) = Journal::open(path.clone()).unwrap();
        journal.append(&[record(1)]).unwrap();
        let safe = fs::metadata(&path).unwrap().len();
        journal.append(&[record(2)]).unwrap();
        drop(journal);
        fs::hard_link(&path, &on_disk).unwrap();
        assert_eq!(Journal::open(path.clone()).unwrap().1.incarnation, Incarnation(2));
        // Simulates a power cut after the fsync of the second record has failed.
        OpenOptions::new().write(true).open(&on_disk).unwrap().set_len(safe).unwrap();
        assert_eq!(Journal::open(path.clone()).unwrap().1.incarnation, Incarnation(2));
    }

    #[test]
    fn a_record_that_meets_a_worker_that_has_just_failed_learns_why_it_failed() {
        let (records, queue) = mpsc::channel(1);
        let (answer, answers) = mpsc::channel(2);
        let mut worker = Worker { records, answers };
        assert!(worker.persist(OpId(1), record(1)).is_empty());
        let source = Arc::new(io::ErrorKind::StorageFull.into());
        let full = PersistError::Write { path: "journal".into(), source };
        answer.try_send((OpId(1), Err(full))).unwrap();
        drop(queue);
        let answers = worker.persist(OpId(2), record(2));
        assert!(matches!(answers[0], (OpId(1), Err(PersistError::Write { .. }))), "{answers:?}");
        assert_eq!(answers.len(), 2, "the second one is answered, too");
    }

    #[test]
    fn a_journal_stays_small_however_much_is_written() {
        let folder = hedgerow_testkit::temp_dir();
        let path = folder.path().join("journal");
        let (mut journal, _) = Journal::open(path.clone()).unwrap();
        for n in 1..=200 {
            let batch: Vec<Record> = (0..50).map(|i| record(n * 50 + i)).collect();
            journal.append(&batch).unwrap();
        }
        let len = fs::metadata(&path).unwrap().len();
        assert!(len < 2 * journal::COMPACT_BYTES_MIN, "{len} bytes");
        assert_eq!(Journal::open(path.clone()).unwrap().1.incarnation, Incarnation(10_049));
    }
}
