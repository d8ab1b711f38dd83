//! Applies each write once, however often it arrives (rule `written-once`). The sender numbers its writes, and the service
//! keeps their results.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::Response;

/// The distance between the oldest and the newest open write of one process.
const OPEN_WRITES_MAX: u64 = 256;
/// The last processes of each board. No request of an earlier one is still on its way.
const PROCESSES_MAX: usize = 4;

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct WriteId {
    /// A random number for each start of a board.
    process: u64,
    number: u64,
    /// The process waits for no write below this number.
    oldest: u64,
}

/// The sender's side.
#[derive(Debug)]
pub struct WriteNumbers {
    process: u64,
    next: u64,
    open: BTreeSet<u64>,
}

impl WriteNumbers {
    /// `process` must be random.
    pub fn new(process: u64) -> Self {
        Self { process, next: 0, open: BTreeSet::new() }
    }

    /// Numbers a write. None while the oldest open write is too far behind.
    pub fn begin(&mut self) -> Option<WriteId> {
        let (number, oldest) = (self.next, self.open.first().copied().unwrap_or(self.next));
        if number - oldest >= OPEN_WRITES_MAX {
            return None;
        }

        self.open.insert(number);
        self.next += 1;
        Some(WriteId { process: self.process, number, oldest })
    }

    /// Call it when a write has its answer, or is given up.
    pub fn end(&mut self, id: WriteId) {
        self.open.remove(&id.number);
    }
}

/// The service's side: the results of the recent writes of one board, by process, newest first. Its JSON is part of the
/// [legacy](super::legacy) format.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(super) struct Results(Vec<Process>);

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
struct Process {
    process: u64,
    oldest: u64,
    results: BTreeMap<u64, Response>,
}

pub(super) enum Arrival {
    First,
    Repeat(Response),
    /// Its sender does not wait for it any more.
    Late,
}

impl Results {
    pub(super) fn check(&self, id: WriteId) -> Arrival {
        let known = self.0.iter().find(|known| known.process == id.process);
        if let Some(result) = known.and_then(|known| known.results.get(&id.number)) {
            return Arrival::Repeat(result.clone());
        }

        let oldest = known.map_or(0, |known| known.oldest).max(id.oldest);
        match id.number.checked_sub(oldest) {
            Some(..OPEN_WRITES_MAX) => Arrival::First,
            _ => Arrival::Late,
        }
    }

    pub(super) fn insert(&mut self, id: WriteId, result: Response) {
        let index = self.0.iter().position(|known| known.process == id.process);
        let mut process = index.map(|index| self.0.remove(index)).unwrap_or_default();

        process.process = id.process;
        process.oldest = process.oldest.max(id.oldest);
        process.results.insert(id.number, result);
        process.results = process.results.split_off(&process.oldest);

        self.0.insert(0, process);
        self.0.truncate(PROCESSES_MAX);
    }
}
