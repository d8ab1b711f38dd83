//! The thread that writes the journal, and the driver's handle of it.
//!
//! Records that arrive during an fsync are written and synced together. A failed fsync may have dropped exactly the pages
//! that it reports, so it is never repeated. The records stay unconfirmed until a snapshot in a new file holds them (rule
//! `failed-fsync-stops`).

use std::io;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use hedgerow_core::base::id::OpId;
use hedgerow_core::interface::journal::{Durable, Record};
use hedgerow_sys::threads::SpawnThread as _;
use tokio::sync::mpsc;

use super::file::JournalFile;
use super::{Journal, shortened};
use crate::board::health::Disk;
use crate::board::home::{HomeLock, advice};

/// Records that wait one by one. If there are more, only their sum is kept, and written as a snapshot.
const RECORDS_MAX: usize = 256;
/// Operations that may wait. The node needs memory for each of them, so it halts beyond this number.
const OPS_MAX: usize = 1 << 17;
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// An answer of the worker: the record of this operation is durable, or never will be.
pub(crate) type Persisted = (OpId, Result<(), PersistError>);

/// Why a record will never be durable.
#[derive(Clone, Debug, thiserror::Error)]
pub(crate) enum PersistError {
    #[error(
        "the disk has taken none of the last {OPS_MAX} records; check it, and start this board again"
    )]
    Behind,
    #[error("its thread has ended")]
    Ended,
    #[error("a record cannot be encoded: {0}")]
    Encoding(String),
}

/// The driver's handle of a running worker.
#[derive(Debug)]
pub(crate) struct Worker {
    shared: Arc<Shared>,
    answers: mpsc::Receiver<Persisted>,
}

#[derive(Debug)]
struct Shared {
    /// Never locked during a call to the disk.
    pending: Mutex<Pending>,
    changed: Condvar,
}

#[derive(Debug, Default)]
struct Pending {
    /// The sum of all records, written or not.
    content: Durable,
    /// The records that the thread has not taken yet.
    records: Vec<Record>,
    /// Whether the file and `records` together may lack something.
    needs_snapshot: bool,
    /// The operations without an answer, oldest first.
    ops: Vec<OpId>,
    is_closed: bool,
}

impl Journal {
    /// Starts the worker. The folder stays locked as long as the worker may write.
    pub(crate) fn spawn(self, lock: Arc<HomeLock>, disk: Arc<Disk>) -> io::Result<Worker> {
        let Self { file, durable } = self;
        let pending = Mutex::new(Pending { content: durable, ..Pending::default() });
        let shared = Arc::new(Shared { pending, changed: Condvar::new() });
        let ((sender, answers), own) = (mpsc::channel(RECORDS_MAX), shared.clone());
        std::thread::Builder::new().name("hedgerow-disk".to_owned()).spawn_boxed(move || {
            own.serve(file, &disk, &sender);
            drop(lock);
        })?;
        Ok(Worker { shared, answers })
    }
}

impl Worker {
    /// Queues a record. Returns the answer if the record is refused.
    pub(crate) fn persist(&self, op: OpId, record: Record) -> Option<Persisted> {
        let mut pending = self.shared.pending();
        if self.answers.is_closed() {
            return Some((op, Err(PersistError::Ended)));
        }
        if pending.ops.len() >= OPS_MAX {
            return Some((op, Err(PersistError::Behind)));
        }
        if pending.records.len() >= RECORDS_MAX {
            pending.records.clear();
            pending.content = shortened(&pending.content);
            pending.needs_snapshot = true;
        }
        pending.content.apply(record.clone());
        pending.records.push(record);
        pending.ops.push(op);
        self.shared.changed.notify_one();
        None
    }

    /// The next answer; `None` once the worker has ended and all answers were taken.
    pub(crate) async fn answer(&mut self) -> Option<Persisted> {
        self.answers.recv().await
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        self.shared.pending().is_closed = true;
        self.shared.changed.notify_one();
    }
}

impl Shared {
    /// Writes until the handle is dropped.
    fn serve(&self, mut file: JournalFile, disk: &Disk, answers: &mpsc::Sender<Persisted>) {
        let (path, mut is_failing) = (file.path.display().to_string(), false);
        while let Some((count, written)) = self.write_next(&mut file, disk) {
            let result = match written {
                Ok(()) => Ok(()),
                // No error of the operating system has this kind.
                Err(error) if error.kind() == io::ErrorKind::Other => {
                    Err(PersistError::Encoding(error.to_string()))
                }
                Err(error) => {
                    if !std::mem::replace(&mut is_failing, true) {
                        tracing::error!(
                            "cannot write the journal {path}: {error}{}. This board promises nothing new until the \
                             disk works again",
                            advice(&error)
                        );
                    }
                    match self.wait_for_retry() {
                        true => continue,
                        false => return,
                    }
                }
            };
            let ops: Vec<OpId> = self.pending().ops.drain(..count).collect();
            let sent =
                ops.into_iter().all(|op| answers.blocking_send((op, result.clone())).is_ok());
            if !sent || result.is_err() {
                return;
            }
            if std::mem::take(&mut is_failing) {
                tracing::info!("the journal {path} can be written again");
            }
        }
    }

    /// Waits for records, and writes them. Returns how many operations that covers. None: the handle was dropped.
    fn write_next(&self, file: &mut JournalFile, disk: &Disk) -> Option<(usize, io::Result<()>)> {
        let waited =
            self.changed.wait_while(self.pending(), |it| it.ops.is_empty() && !it.is_closed);
        let mut pending = waited.unwrap_or_else(PoisonError::into_inner);
        let count = Some(pending.ops.len()).filter(|count| *count > 0)?;
        let records = std::mem::take(&mut pending.records);
        let is_due = std::mem::take(&mut pending.needs_snapshot) || file.wants_compaction();
        let snapshot = is_due.then(|| {
            pending.content = shortened(&pending.content);
            pending.content.clone()
        });
        drop(pending);
        let written = disk.write_journal(|| match &snapshot {
            Some(content) => file.replace(content),
            None => file.append(&records),
        });
        self.pending().needs_snapshot |= written.is_err();
        Some((count, written))
    }

    /// False if the handle was dropped.
    fn wait_for_retry(&self) -> bool {
        let waited =
            self.changed.wait_timeout_while(self.pending(), RETRY_DELAY, |it| !it.is_closed);
        !waited.unwrap_or_else(PoisonError::into_inner).0.is_closed
    }

    fn pending(&self) -> MutexGuard<'_, Pending> {
        self.pending.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use hedgerow_core::base::id::Incarnation;
    use hedgerow_core::interface::journal::{COMPACT_BYTES_MIN, scan};

    use super::*;
    use crate::board::home::Home;

    fn start(folder: &tempfile::TempDir) -> (Home, Worker) {
        let home = Home::open(folder.path().join("home")).unwrap();
        let (journal, _) = Journal::open(home.journal()).unwrap();
        let worker = journal.spawn(Arc::new(home.lock().unwrap()), Arc::default()).unwrap();
        (home, worker)
    }

    fn persist(worker: &Worker, n: u64) {
        assert!(worker.persist(OpId(n), Record::Incarnations { upto: Incarnation(n) }).is_none());
    }

    fn confirmed(worker: &mut Worker, n: u64) {
        let answer = worker.answers.blocking_recv();
        assert!(matches!(answer, Some((op, Ok(()))) if op == OpId(n)), "{n}: {answer:?}");
    }

    fn stored(home: &Home) -> u64 {
        scan(&fs::read(home.journal()).unwrap()).unwrap().durable.incarnation.0
    }

    #[test]
    fn records_wait_in_bounded_memory_until_a_new_file_holds_them() {
        let folder = hedgerow_testkit::temp_dir();
        let ((home, mut worker), away) = (start(&folder), folder.path().join("away"));
        fs::rename(home.path(), &away).unwrap();
        worker.shared.pending().needs_snapshot = true;
        persist(&worker, 1);
        hedgerow_testkit::until("the write has failed", || {
            let pending = worker.shared.pending();
            pending.records.is_empty() && pending.needs_snapshot
        });
        (2..=10_000).for_each(|n| persist(&worker, n));
        assert!(worker.shared.pending().records.len() <= RECORDS_MAX);
        assert!(worker.answers.is_empty());
        fs::rename(&away, home.path()).unwrap();
        (1..=10_000).for_each(|n| confirmed(&mut worker, n));
        assert_eq!(stored(&home), 10_000);
    }

    #[test]
    fn a_journal_stays_small_however_much_is_written() {
        let folder = hedgerow_testkit::temp_dir();
        let (home, mut worker) = start(&folder);
        for first in (0..10_000).step_by(200) {
            (first..first + 200).for_each(|n| persist(&worker, n));
            (first..first + 200).for_each(|n| confirmed(&mut worker, n));
        }
        let len = fs::metadata(home.journal()).unwrap().len();
        assert!(len < 2 * COMPACT_BYTES_MIN, "{len} bytes");
        assert_eq!(stored(&home), 9999);
    }
}
