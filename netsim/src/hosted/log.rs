//! The log of your own services. An entry is a `Note`, which also has the time and the board.
//!
//! The simulator runs one service at a time on a thread, and stores in a thread-local variable which one. So the caller
//! passes only the event.

use std::cell::RefCell;
use std::fmt;
use std::sync::{Arc, Mutex, PoisonError};

use hedgerow_core::base::machine::Time;
use tokio::time::Instant;

use super::OWN_CHECK;
use crate::observe::Finding;
use crate::program::BoardTime;
use crate::queue::BoardIndex;
use crate::time::{Nanos, Seconds};

/// The notes of all runs of a service on all boards, in the order in which they were made. Clones are cheap,
/// and all of them share the same notes.
pub struct Log<E>(Arc<Mutex<Vec<Note<E>>>>);

/// Something that a service did or learned.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Note<E> {
    /// Simulated time, ns.
    pub at: Nanos,
    /// The board.
    pub board: BoardIndex,
    /// The epoch of the service.
    pub epoch: u64,
    /// What the service logged.
    pub event: E,
}

impl<E: fmt::Debug> fmt::Display for Note<E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { at, board, epoch, event } = self;
        write!(f, "{:>8} s  n{board}  epoch {epoch}  {event:?}", Seconds(*at))
    }
}

impl<E: fmt::Debug> Note<E> {
    /// Makes a finding from this note: your check found something wrong, and `why` explains it.
    /// [`shrink_by`](crate::shrink::shrink_by) then makes the plan small.
    pub fn finding(&self, why: &str) -> Finding {
        let text = format!("{why}: {self}");
        Finding { at: self.at, rule: OWN_CHECK, board: Some(self.board), text }
    }
}

impl<E: fmt::Debug> Log<E> {
    /// Adds a note from within `restore`, `run` or `checkpoint`. Its `Debug` text becomes part of the trace.
    /// On other threads of the service, and outside of a simulation, this does nothing, because the time of
    /// such a note would differ in each run.
    pub fn note(&self, event: E) {
        CURRENT.with_borrow_mut(|current| {
            let Some(current) = current else { return };
            let note = Note {
                at: current.at(),
                board: current.board_time.board,
                epoch: current.epoch,
                event,
            };
            current.trace.add(&note);
            if !current.trace.is_rerun {
                self.0.lock().unwrap_or_else(PoisonError::into_inner).push(note);
            }
        });
    }

    /// Returns all notes, and empties the log.
    pub fn take(&self) -> Vec<Note<E>> {
        std::mem::take(&mut *self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

impl<E> Default for Log<E> {
    fn default() -> Self {
        Self(Arc::default())
    }
}

impl<E> Clone for Log<E> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<E> fmt::Debug for Log<E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Log").finish_non_exhaustive()
    }
}

/// The hash of all notes of one run.
#[derive(Clone, Debug)]
pub(super) struct Trace {
    hash: Arc<Mutex<blake3::Hasher>>,
    /// True in the second run: notes are compared and not kept.
    is_rerun: bool,
}

impl Trace {
    pub(super) fn new(is_rerun: bool) -> Self {
        Self { hash: Arc::default(), is_rerun }
    }

    fn add<E: fmt::Debug>(&self, note: &Note<E>) {
        let text = format!("{note:?}\n");
        self.hash.lock().unwrap_or_else(PoisonError::into_inner).update(text.as_bytes());
    }

    pub(super) fn finish(&self) -> [u8; 32] {
        *self.hash.lock().unwrap_or_else(PoisonError::into_inner).finalize().as_bytes()
    }
}

/// The service that runs at this moment.
pub(super) struct Current {
    pub(super) board_time: BoardTime,
    pub(super) epoch: u64,
    /// While its runtime runs: a moment on tokio's clock, and the board's clock at that moment.
    pub(super) since: Option<(Instant, Time)>,
    pub(super) trace: Trace,
}

impl Current {
    fn at(&self) -> Nanos {
        let Some((since, local)) = self.since else { return self.board_time.now };
        let passed = since.elapsed().as_nanos() as u64;
        self.board_time.clock.when(Time(local.0 + passed)).max(self.board_time.now)
    }

    /// Runs `work` as this service.
    pub(super) fn scope<T>(self, work: impl FnOnce() -> T) -> T {
        let before = CURRENT.replace(Some(self));
        // The previous service becomes the current one again, even after a panic.
        let _guard = RestoreOnDrop(before);
        work()
    }
}

struct RestoreOnDrop(Option<Current>);

impl Drop for RestoreOnDrop {
    fn drop(&mut self) {
        CURRENT.set(self.0.take());
    }
}

thread_local! {
    static CURRENT: RefCell<Option<Current>> = const { RefCell::new(None) };
}
