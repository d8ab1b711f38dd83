//! Writing: all changes that are waiting become one batch, with one `fdatasync` and one commit if commits are
//! wanted.
//!
//! ```text
//! requests ─▶ queue ─▶ one thread: batch, append, fdatasync ─▶ some threads: commit ─▶ answers
//! ```
//!
//! Several commits can be open at once, so the next batch does not wait for the answer of another board. A
//! successful commit also covers all earlier batches. A reader sees a batch when its commit has ended,
//! successfully or not.

use std::collections::VecDeque;
use std::path::PathBuf;
use std::sync::mpsc::{Receiver as SyncReceiver, SyncSender, sync_channel};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::{io, thread};

use hedgerow_sys::threads::SpawnThread as _;
use tokio::sync::{mpsc, oneshot};

use super::control::{Committed, Control};
use super::store::{BATCH_BYTES_MAX, Change, Log, Map};

/// The maximum number of concurrent commits.
const COMMITS: usize = 4;
/// The capacity of the queue of changes. If the queue is full, senders wait.
const QUEUE_MAX: usize = 256;

/// The handle through which requests read and change the store.
#[derive(Clone, Debug)]
pub(super) struct Writer {
    queue: mpsc::Sender<PendingChange>,
    shared: Arc<Mutex<Shared>>,
}

/// The result of a change.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Outcome {
    /// The change is stored on every board that must have it.
    Stored,
    /// There was no key to remove.
    NotThere,
    /// The change is on the disk of this board, and no other board is known to have it.
    Unprotected,
    /// It is unknown whether the change was stored.
    Unknown,
}

#[derive(Debug)]
struct PendingChange {
    change: Change,
    answer: oneshot::Sender<Outcome>,
}

/// Changes that were made together.
#[derive(Default, Debug)]
struct Batch {
    number: u64,
    /// Empty when readers can see the changes.
    changes: Vec<Change>,
    answers: Vec<oneshot::Sender<Outcome>>,
}

#[derive(Debug)]
struct Shared {
    map: Map,
    /// Batches on the disk with an open commit, in order.
    pending: VecDeque<Batch>,
    number: u64,
}

impl Writer {
    /// Writes to `log`, whose content is `map`, and commits over `control` if it is given. After a disk error
    /// it reports the error to `disk_errors` and writes nothing more.
    ///
    /// # Errors
    /// A thread cannot be started.
    pub(super) fn start(
        log: Log,
        map: Map,
        control: Option<PathBuf>,
        disk_errors: mpsc::Sender<io::Error>,
    ) -> io::Result<Self> {
        let shared = Shared { map, pending: VecDeque::new(), number: 0 };
        let shared = Arc::new(Mutex::new(shared));
        let (queue, incoming) = mpsc::channel(QUEUE_MAX);
        let commits = control.map(|path| commit_all(&path, &shared)).transpose()?;
        let work = shared.clone();
        spawn("kv-writer", move || {
            if let Err(error) = write_all(log, incoming, &work, commits.as_ref()) {
                // If the channel is full, the process is already ending.
                let _ = disk_errors.try_send(error);
            }
        })?;
        Ok(Self { queue, shared })
    }

    /// Makes a change and returns the result.
    pub(super) async fn make(&self, change: Change) -> Outcome {
        let (answer, answered) = oneshot::channel();
        // An error means that the disk failed, so it is unknown what is on it.
        if self.queue.send(PendingChange { change, answer }).await.is_err() {
            return Outcome::Unknown;
        }
        answered.await.unwrap_or(Outcome::Unknown)
    }

    /// The value of `key`.
    pub(super) fn get(&self, key: &str) -> Option<Vec<u8>> {
        lock(&self.shared).map.get(key).cloned()
    }

    /// How many keys there are.
    pub(super) fn len(&self) -> usize {
        lock(&self.shared).map.len()
    }
}

/// Starts the threads that commit. Each takes the number of a batch, asks for a commit and settles the batch.
fn commit_all(path: &std::path::Path, shared: &Arc<Mutex<Shared>>) -> io::Result<SyncSender<u64>> {
    let (sender, batch_numbers) = sync_channel(0);
    let batch_numbers = Arc::new(Mutex::new(batch_numbers));
    for _ in 0..COMMITS {
        let (batch_numbers, shared) = (batch_numbers.clone(), shared.clone());
        let mut control = Control::new(path);
        spawn("kv-commit", move || {
            while let Some(number) = next(&batch_numbers) {
                let committed = control.commit();
                lock(&shared).settle(number, committed);
            }
        })?;
    }
    Ok(sender)
}

fn next(batch_numbers: &Mutex<SyncReceiver<u64>>) -> Option<u64> {
    batch_numbers.lock().unwrap_or_else(PoisonError::into_inner).recv().ok()
}

/// Writes until all senders are gone or the disk fails.
fn write_all(
    mut log: Log,
    mut incoming: mpsc::Receiver<PendingChange>,
    shared: &Mutex<Shared>,
    commits: Option<&SyncSender<u64>>,
) -> io::Result<()> {
    // The change that did not fit into the last batch.
    let mut left = None;
    while let Some(first) = left.take().or_else(|| incoming.blocking_recv()) {
        let (batch, leftover) = lock(shared).batch(first, &mut incoming);
        left = leftover;
        if batch.changes.is_empty() {
            continue;
        }
        log.append(&batch.changes)?;
        let number = lock(shared).await_commit(batch);
        let settled = match commits {
            // An error means that the commit threads have ended with the process.
            Some(commits) => commits.send(number).map_err(|_| Committed::Unknown),
            None => Err(Committed::Stored),
        };
        if let Err(committed) = settled {
            lock(shared).settle(number, committed);
        }
    }
    Ok(())
}

impl Shared {
    /// Collects all waiting changes that fit into one batch, and the first one that does not fit.
    fn batch(
        &self,
        first: PendingChange,
        incoming: &mut mpsc::Receiver<PendingChange>,
    ) -> (Batch, Option<PendingChange>) {
        let (mut batch, mut bytes) = (Batch::default(), 0);
        let mut next = Some(first);
        while let Some(PendingChange { change, answer }) = next {
            bytes += change.bytes();
            if bytes > BATCH_BYTES_MAX {
                return (batch, Some(PendingChange { change, answer }));
            }
            let nothing = matches!(change, Change::Delete(_)) && !self.has(change.key(), &batch);
            if nothing {
                // An error means that the client has disconnected.
                let _ = answer.send(Outcome::NotThere);
            } else {
                batch.changes.push(change);
                batch.answers.push(answer);
            }
            next = incoming.try_recv().ok();
        }
        (batch, None)
    }

    /// Whether a key exists after all changes so far.
    fn has(&self, key: &str, batch: &Batch) -> bool {
        let batches = self.pending.iter().chain([batch]);
        let last = batches.flat_map(|batch| &batch.changes).rfind(|it| it.key() == key);
        last.map_or_else(|| self.map.contains_key(key), |change| matches!(change, Change::Put(..)))
    }

    fn await_commit(&mut self, mut batch: Batch) -> u64 {
        self.number += 1;
        batch.number = self.number;
        self.pending.push_back(batch);
        self.number
    }

    /// Ends a commit: makes its changes visible and answers the requests that wait for it.
    fn settle(&mut self, number: u64, committed: Committed) {
        let outcome = match committed {
            Committed::Stored => Outcome::Stored,
            Committed::Unprotected => Outcome::Unprotected,
            Committed::Unknown => Outcome::Unknown,
        };
        let Self { map, pending, .. } = self;
        for batch in pending.iter_mut().take_while(|batch| batch.number <= number) {
            batch.changes.drain(..).for_each(|change| change.apply(map));
            // A successful commit covers all earlier batches.
            if batch.number == number || outcome == Outcome::Stored {
                for answer in batch.answers.drain(..) {
                    let _ = answer.send(outcome);
                }
            }
        }
        pending.retain(|batch| batch.number > number || !batch.answers.is_empty());
    }
}

/// No step that changes the map can panic, so the data behind a poisoned lock is complete.
fn lock(shared: &Mutex<Shared>) -> MutexGuard<'_, Shared> {
    shared.lock().unwrap_or_else(PoisonError::into_inner)
}

fn spawn(name: &str, work: impl FnOnce() + Send + 'static) -> io::Result<()> {
    thread::Builder::new().name(name.to_owned()).spawn_boxed(work).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn batch(shared: &mut Shared, key: &str) -> (u64, oneshot::Receiver<Outcome>) {
        let (answer, answered) = oneshot::channel();
        let changes = vec![Change::Put(key.to_owned(), Vec::new())];
        (shared.await_commit(Batch { number: 0, changes, answers: vec![answer] }), answered)
    }

    #[test]
    fn a_commit_that_succeeded_answers_for_those_before_it_and_an_unknown_one_for_itself_only() {
        let mut shared = Shared { map: Map::new(), pending: VecDeque::new(), number: 0 };
        let (_, mut one) = batch(&mut shared, "1");
        let (second, mut two) = batch(&mut shared, "2");
        let (third, mut three) = batch(&mut shared, "3");
        shared.settle(second, Committed::Unknown);
        assert_eq!((shared.map.len(), two.try_recv()), (2, Ok(Outcome::Unknown)));
        assert!(one.try_recv().is_err() && three.try_recv().is_err());
        shared.settle(third, Committed::Stored);
        assert_eq!((one.try_recv(), three.try_recv()), (Ok(Outcome::Stored), Ok(Outcome::Stored)));
        assert!(shared.pending.is_empty() && shared.map.len() == 3);
        // A late result has no effect.
        shared.settle(1, Committed::Stored);
    }

    #[test]
    fn what_waits_becomes_one_batch_and_a_removal_knows_what_was_written_before_it() {
        let shared = Shared { map: Map::new(), pending: VecDeque::new(), number: 0 };
        let (queue, mut incoming) = mpsc::channel(8);
        let ask = |change| {
            let (answer, answered) = oneshot::channel();
            queue.try_send(PendingChange { change, answer }).unwrap();
            answered
        };
        let mut nothing = ask(Change::Delete("a".to_owned()));
        let _put = ask(Change::Put("a".to_owned(), vec![0; 60_000]));
        let mut gone = ask(Change::Delete("a".to_owned()));
        let first = incoming.try_recv().unwrap();
        let (batch, leftover) = shared.batch(first, &mut incoming);
        assert_eq!((batch.changes.len(), leftover.is_none()), (2, true));
        assert_eq!(nothing.try_recv(), Ok(Outcome::NotThere));
        assert!(gone.try_recv().is_err());
    }
}
