//! An fsync returns when the local disk has synced and the agent has acknowledged ("answered") it, in either order.
//!
//! The worker that got the request does the sync. With a [direct link](crate::direct), it then waits a short time for the
//! standby's receipt, so a commit needs no other thread. No thread blocks for an acknowledgement of the agent.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::os::fd::{AsFd, OwnedFd};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::thread;

use hedgerow_replication::log::Position;
use hedgerow_sys::write_behind::finish_writeback;
use rustix::io::Result;

use crate::clean::sync_file_system;
use crate::journal::{Awaited, Tickets};
use crate::lock;
use crate::server::Server;
use crate::tree::Status;
use crate::writeback::errno_of;

/// The pending fsyncs, and the writes that wait like them. Both lists are bounded, because the kernel sends one such
/// request at a time for each open file or folder.
#[derive(Default)]
pub(crate) struct Syncs {
    waits: bool,
    tickets: Arc<Tickets>,
    disk: Mutex<Disk>,
    /// The requests that are done locally but not acknowledged, by sequence number (`ticket`).
    unanswered: Mutex<BTreeMap<u64, Vec<Waiter>>>,
    /// The fsyncs that have failed while an earlier one was pending.
    failed: Mutex<BTreeSet<u64>>,
}

struct Waiter {
    /// The node that the kernel keeps locked meanwhile.
    id: u64,
    reply: Box<dyn FnOnce() + Send>,
}

#[derive(Default)]
struct Disk {
    /// How many workers are syncing. These workers empty `queue` before they take other requests.
    busy: usize,
    queue: VecDeque<Fsync>,
}

struct Fsync {
    id: u64,
    file: Arc<OwnedFd>,
    only_data: bool,
    ticket: u64,
    awaited: Option<Awaited>,
    reply: Box<dyn FnOnce(Result<()>) + Send>,
}

/// Serves an fsync of the file or folder `id`. The reply may be sent after this call, and by another thread.
pub(crate) fn fsync(
    server: &Arc<Server>,
    id: u64,
    file: Arc<OwnedFd>,
    only_data: bool,
    reply: Box<dyn FnOnce(Result<()>) + Send>,
) {
    // The records leave first, so that the other boards sync in parallel with this board.
    let (ticket, awaited) = server.with_tree(|tree| tree.journal.direct_ticket());

    let mut disk = lock(&server.syncs.disk);
    disk.queue.push_back(Fsync { id, file, only_data, ticket, awaited, reply });
    if disk.busy == PARALLEL_MAX {
        // One of the busy workers will take it from the queue.
        return;
    }

    disk.busy += 1;
    while let Some(fsync) = disk.queue.pop_front() {
        drop(disk);
        sync_and_reply(server, fsync);
        disk = lock(&server.syncs.disk);
    }
    disk.busy -= 1;
}

/// Waits for the local disk. An error is reported at once, and a success when the ticket is acknowledged.
fn sync_and_reply(server: &Arc<Server>, fsync: Fsync) {
    let Fsync { id, file, only_data, ticket, awaited, reply } = fsync;
    server.writeback.unmark(id, only_data);
    // The writeback thread may have consumed a write error of this file.
    let result = sync_locally(server, id, &file, only_data).and(server.writeback.take_error(id));

    if result.is_err() {
        server.syncs.withdraw(ticket);
        server.abandon_log();
    } else if let Some(awaited) = awaited {
        if awaited.wait() {
            server.syncs.answer(ticket);
        } else {
            // The agent sends the records again, and measures the wait.
            server.with_tree(|tree| tree.journal.publish());
        }
    }

    match server.opened.record_sync(id, result) {
        Ok(()) => server.syncs.when_answered(ticket, id, || reply(Ok(()))),
        Err(error) => reply(Err(error)),
    }
}

/// Makes a node durable on this board. A [clean](crate::clean) one needs no flush.
fn sync_locally(server: &Arc<Server>, id: u64, file: &OwnedFd, only_data: bool) -> Result<()> {
    let ctime_ns = Status::of(file)?.ctime_ns();
    let mut clean = lock(&server.writeback.clean);
    if clean.is_clean(id, only_data, ctime_ns) {
        drop(clean);
        // A `syncfs` may have succeeded after an earlier write of this file had failed.
        return finish_writeback(file.as_fd()).map_err(errno_of);
    }

    let (covered, wants_syncfs) = (clean.version(), clean.wants_syncfs(id));
    drop(clean);
    if wants_syncfs {
        // No fsync waits for this. Without the thread, each node gets its own flush.
        let server = server.clone();
        drop(thread::Builder::new().name("syncfs".into()).spawn(move || sync_file_system(&server)));
    }

    let sync = if only_data { rustix::fs::fdatasync } else { rustix::fs::fsync };
    sync(file)?;
    lock(&server.writeback.clean).on_synced(id, only_data, covered, ctime_ns);
    Ok(())
}

impl Syncs {
    pub(crate) fn new(waits: bool, tickets: Arc<Tickets>) -> Syncs {
        Syncs { waits, tickets, ..Syncs::default() }
    }

    /// Takes the acknowledgement of all tickets up to this one, and replies to the requests that wait for them.
    pub(crate) fn answer(&self, ticket: u64) {
        // An acknowledgement must not cover future fsyncs.
        let ticket = ticket.min(self.tickets.issued.load(Ordering::SeqCst));

        // `when_answered` reads the number under this lock, so no request can miss its acknowledgement.
        let mut unanswered = lock(&self.unanswered);
        self.tickets.answered.fetch_max(ticket, Ordering::SeqCst);
        let later = unanswered.split_off(&(ticket + 1));
        let answered = std::mem::replace(&mut *unanswered, later);
        drop(unanswered);

        answered.into_values().flatten().for_each(|waiter| (waiter.reply)());
    }

    /// See [`Request::Received`](crate::wire::Request::Received).
    pub(crate) fn on_received(&self, end: Position) {
        *lock(&self.tickets.received) = end;
    }

    /// Counts a failed fsync as answered, so that the agent does not wait for other boards on its behalf. That must not
    /// acknowledge an earlier fsync.
    fn withdraw(&self, ticket: u64) {
        let mut failed = lock(&self.failed);
        let mut answered = self.tickets.answered.load(Ordering::SeqCst);
        failed.insert(ticket);
        while failed.contains(&(answered + 1)) {
            answered += 1;
        }

        failed.retain(|ticket| *ticket > answered);
        if failed.len() > FAILED_MAX {
            failed.pop_last();
        }

        self.tickets.answered.fetch_max(answered, Ordering::SeqCst);
    }

    /// Whether the service waits for acknowledgements at all.
    pub(crate) fn waits(&self) -> bool {
        self.waits
    }

    /// Replies to a request on the node `id` as soon as the agent has acknowledged this sequence number.
    pub(crate) fn when_answered(
        &self,
        ticket: u64,
        id: u64,
        reply: impl FnOnce() + Send + 'static,
    ) {
        let mut unanswered = lock(&self.unanswered);
        let must_wait = self.waits && ticket > self.tickets.answered.load(Ordering::SeqCst);
        if must_wait {
            unanswered.entry(ticket).or_default().push(Waiter { id, reply: Box::new(reply) });
            return;
        }

        drop(unanswered);
        reply();
    }

    /// Whether a request on this node waits for an acknowledgement.
    pub(crate) fn is_waiting(&self, id: u64) -> bool {
        lock(&self.unanswered).values().flatten().any(|waiter| waiter.id == id)
    }
}

/// How many files are synced at once.
pub(crate) const PARALLEL_MAX: usize = 6;
/// How many failed fsyncs are remembered. Further ones stay pending for the agent.
const FAILED_MAX: usize = 256;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_fsync_counts_as_answered_but_acknowledges_no_other() {
        let syncs = Syncs::new(true, Arc::default());
        let answered = [2, 4, 1].map(|ticket| {
            syncs.withdraw(ticket);
            syncs.tickets.answered.load(Ordering::SeqCst)
        });
        assert_eq!(answered, [0, 0, 2]);
    }
}
