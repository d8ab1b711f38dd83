//! The notes that your own services make, with the time and the board.
//!
//! The world runs one service at a time on a thread, and records here which one, so a note needs no further
//! information.

use std::cell::RefCell;
use std::fmt;
use std::sync::{Arc, Mutex, PoisonError};

use hedgerow_core::base::machine::Time;
use tokio::time::Instant;

use super::OWN_CHECK;
use crate::observe::Finding;
use crate::program::Spot;
use crate::queue::BoardIndex;
use crate::time::{Nanos, Seconds};

/// The notes of all runs of a service on all boards, in the order in which they were made. Clones are cheap,
/// and all of them share the same notes.
pub struct Log<E>(Arc<Mutex<Vec<Note<E>>>>);

/// Something that a service did or learned.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Note<E> {
    /// True time, ns.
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
        PRESENT.with_borrow_mut(|present| {
            let Some(present) = present else { return };
            let note =
                Note { at: present.at(), board: present.spot.board, epoch: present.epoch, event };
            present.trace.add(&note);
            if !present.trace.again {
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
    again: bool,
}

impl Trace {
    pub(super) fn new(again: bool) -> Self {
        Self { hash: Arc::default(), again }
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
pub(super) struct Present {
    pub(super) spot: Spot,
    pub(super) epoch: u64,
    /// While its runtime runs: a moment on tokio's clock, and the board's clock at that moment.
    pub(super) since: Option<(Instant, Time)>,
    pub(super) trace: Trace,
}

impl Present {
    fn at(&self) -> Nanos {
        let Some((since, local)) = self.since else { return self.spot.now };
        let passed = since.elapsed().as_nanos() as u64;
        self.spot.clock.when(Time(local.0 + passed)).max(self.spot.now)
    }

    /// Runs `act` as this service.
    pub(super) fn during<T>(self, act: impl FnOnce() -> T) -> T {
        let before = PRESENT.replace(Some(self));
        // The service before it becomes the current one again, even after a panic.
        let _back = Back(before);
        act()
    }
}

struct Back(Option<Present>);

impl Drop for Back {
    fn drop(&mut self) {
        PRESENT.set(self.0.take());
    }
}

thread_local! {
    static PRESENT: RefCell<Option<Present>> = const { RefCell::new(None) };
}
