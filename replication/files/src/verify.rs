//! Keeps damaged bytes away from the service, and out of new states.
//!
//! A request that would read a damaged chunk, or change only a part of one, waits for the agent's repair.

use std::collections::BTreeMap;
use std::ops::Range;
use std::os::fd::OwnedFd;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Condvar, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use hedgerow_volume::state::CHUNK;
use hedgerow_volume::volume::Slot;
use rustix::io::{Errno, Result};

use crate::lock;
use crate::opened::read_at;
use crate::server::Server;
use crate::wire::Suspect;

/// The agent's recent answers.
#[derive(Default)]
pub(crate) struct Repairs {
    tried_at: Mutex<BTreeMap<Suspect, Instant>>,
    tried: Condvar,
    threads: AtomicUsize,
}

impl Repairs {
    /// The agent has done what it can for this chunk.
    pub(crate) fn on_tried(&self, suspect: Suspect) {
        let mut all = lock(&self.tried_at);
        all.retain(|_, at| at.elapsed() < RETRY_AFTER);
        all.insert(suspect, Instant::now());
        self.tried.notify_all();
    }

    /// Whether the agent has tried, or does so within `time`.
    fn is_tried(&self, suspect: Suspect, time: Duration) -> bool {
        let is_open = |all: &mut BTreeMap<Suspect, Instant>| {
            all.get(&suspect).is_none_or(|at| at.elapsed() >= RETRY_AFTER)
        };
        let waited = self.tried.wait_timeout_while(lock(&self.tried_at), time, is_open);
        waited.is_ok_and(|(_, wait)| !wait.timed_out())
    }
}

/// An open file of the backing folder.
pub(crate) struct Checked {
    server: Arc<Server>,
    file: Arc<OwnedFd>,
    inode: u64,
}

/// The result of a request, or the first damaged chunk that it needs.
type Attempt<T> = std::result::Result<Result<T>, Slot>;

impl Checked {
    pub(crate) fn new(server: &Arc<Server>, id: u64, file: Arc<OwnedFd>) -> Self {
        Self { server: server.clone(), file, inode: server.inode_map.inode(id) }
    }

    pub(crate) fn read(
        self,
        bytes: Range<u64>,
        buffer: &mut Vec<u8>,
        reply: impl FnOnce(Result<&[u8]>) + Send + 'static,
    ) {
        match self.try_read(&bytes, buffer) {
            Ok(read) => reply(read.map(|wanted| &buffer[wanted])),
            Err(_) => self.apart(move |file| {
                let mut buffer = Vec::new();
                let read = file.with_repairs(|| file.try_read(&bytes, &mut buffer));
                reply(read.map(|wanted| &buffer[wanted]));
            }),
        }
    }

    /// Reads whole chunks. Returns where the wanted bytes are in the buffer.
    fn try_read(&self, bytes: &Range<u64>, buffer: &mut Vec<u8>) -> Attempt<Range<usize>> {
        let mut indexes = bytes.start / CHUNK..bytes.end.div_ceil(CHUNK);
        let start = indexes.start * CHUNK;
        let wanted = (bytes.start - start) as usize..(bytes.end - start) as usize;
        let whole = wanted.end.next_multiple_of(CHUNK as usize);
        buffer.resize(buffer.len().max(whole), 0);

        let Ok(length) = read_at(&self.file, start, &mut buffer[..whole]) else {
            // A bad sector in a chunk with a known hash counts as damage. Otherwise only the wanted bytes matter.
            indexes.try_for_each(|index| self.check(index))?;
            let read = read_at(&self.file, bytes.start, &mut buffer[..wanted.len()]);
            return Ok(read.map(|length| 0..length));
        };

        for (index, chunk) in indexes.zip(buffer[..length].chunks(CHUNK as usize)) {
            let file = (&self.file, self.inode);
            self.server.verifier.mismatch(file, index, || Some(chunk)).map_or(Ok(()), Err)?;
        }
        Ok(Ok(wanted.start.min(length)..wanted.end.min(length)))
    }

    /// Call this to change `bytes` of a file of `size` bytes. It calls `change` when the chunks that keep a part of their
    /// old bytes are intact, or with an error if their repair has failed. `content` is copied only for a wait.
    pub(crate) fn before_change(
        self,
        bytes: Range<u64>,
        size: u64,
        content: &[u8],
        change: impl FnOnce(&Arc<Server>, Result<()>, &[u8]) + Send + 'static,
    ) {
        // Only the chunks at the two ends can keep old bytes. A write behind the end keeps those of the last chunk.
        let split_at = |offset: u64| (!offset.is_multiple_of(CHUNK)).then_some(offset / CHUNK);
        let first = split_at(bytes.start.min(size));
        let last = split_at(bytes.end).filter(|last| bytes.end < size && Some(*last) != first);
        let check = move |file: &Self| {
            first.into_iter().chain(last).try_for_each(|index| file.check(index))
        };

        if check(&self).is_ok() {
            return change(&self.server, Ok(()), content);
        }

        let content = content.to_vec();
        self.apart(move |file| {
            let intact = file.with_repairs(|| check(file).map(Ok));
            change(&file.server, intact, &content);
        });
    }

    /// Fails if this chunk differs from its hash in the head.
    fn check(&self, index: u64) -> std::result::Result<(), Slot> {
        let read = || {
            let mut bytes = vec![0; CHUNK as usize];
            let length = read_at(&self.file, index * CHUNK, &mut bytes).ok()?;
            bytes.truncate(length);
            Some(bytes)
        };
        self.server.verifier.mismatch((&self.file, self.inode), index, read).map_or(Ok(()), Err)
    }

    /// Runs `wait` in a thread of its own. The workers must stay free: for the other files, and for the agent's own use of
    /// the mount.
    fn apart(self, wait: impl FnOnce(&Self) + Send + 'static) {
        let has_thread = self.server.repairs.threads.fetch_add(1, Ordering::SeqCst) < THREADS_MAX;
        let run = move || {
            wait(&self);
            self.server.repairs.threads.fetch_sub(1, Ordering::SeqCst);
        };

        if !has_thread {
            return run();
        }
        // If the thread cannot start, the dropped reply is an error for the caller.
        drop(thread::Builder::new().name("repair".into()).spawn(run));
    }

    /// Repeats `attempt`, and asks the agent to repair each damaged chunk that it finds.
    fn with_repairs<T>(&self, mut attempt: impl FnMut() -> Attempt<T>) -> Result<T> {
        let Server { verifier, repairs, .. } = &*self.server;
        let began = Instant::now();
        let mut tried = None;

        loop {
            verifier.reload();
            let suspect = match attempt() {
                Ok(result) => return result,
                Err(slot) => Suspect { suspect: (slot.number, slot.index) },
            };

            let has_repair_failed = tried == Some(suspect);
            if has_repair_failed || began.elapsed() > REPAIR_TIMEOUT {
                return Err(Errno::IO);
            }

            if !repairs.is_tried(suspect, Duration::ZERO) {
                self.server.with_tree(|tree| tree.journal.report_suspect(suspect));
            }
            tried = repairs.is_tried(suspect, REPORT_EVERY).then_some(suspect);
        }
    }
}

/// Further waiting requests block their workers.
const THREADS_MAX: usize = 64;
/// The agent may be restarting, or busy with another chunk.
const REPORT_EVERY: Duration = Duration::from_millis(500);
/// For this time after a failed repair, requests fail at once.
const RETRY_AFTER: Duration = Duration::from_secs(5);
/// The agent may first have to finish a long scan.
const REPAIR_TIMEOUT: Duration = Duration::from_secs(600);
