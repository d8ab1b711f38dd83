//! Syncs the changes for which the service calls no fsync.
//!
//! Many programs never sync, and not each `sync` [reaches the server](crate::sync_calls). So it syncs after a short delay,
//! where the kernel would wait half a minute.
//!
//! The content of an open file waits for its last close. A sync for each write of a database or a log would wear out an
//! SD card. Only bulk data is written while it arrives, because the next state syncs it in any case.
//!
//! Files are synced one by one, because `syncfs` also writes the log and the data of other services.

use std::collections::HashMap;
use std::os::fd::AsFd;
use std::sync::{Condvar, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use hedgerow_sys::write_behind::{WriteBehind, finish_writeback, start_writeback};
use rustix::io::{Errno, Result};

use crate::clean::Clean;
use crate::lock;
use crate::opened::Opened;
use crate::server::Server;

#[derive(Default)]
pub(crate) struct Writeback {
    /// Held during a round, and while bulk data is written. Only this lock is taken before that of the tree.
    round: Mutex<()>,
    bulk: WriteBehind,
    pub(crate) clean: Mutex<Clean>,
    pending: Mutex<Pending>,
    marked: Condvar,
    errors: Mutex<Errors>,
    call_ended: Condvar,
}

#[derive(Default)]
struct Pending {
    /// The time of the oldest change.
    since: Option<Instant>,
    nodes: HashMap<u64, Dirty>,
    /// The changed files that are still open.
    deferred: HashMap<u64, Dirty>,
    /// Whether `nodes` lacks a change.
    needs_syncfs: bool,
}

/// What is not synced of a node. Of two values, the smaller one covers both.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Dirty {
    Anything,
    /// Only what `fdatasync` covers.
    Overwritten,
}

/// After this thread has seen a write error, the kernel does not report it to descriptors that are opened later. So it
/// is kept for the service's next fsync.
#[derive(Default)]
struct Errors {
    /// The node of the call in progress.
    syncing: Option<u64>,
    unreported: Option<(u64, Errno)>,
}

impl Writeback {
    /// Call this after the change.
    pub(crate) fn mark(&self, id: u64, dirty: Dirty) {
        self.note_change(id);
        self.schedule(id, dirty);
    }

    /// Call this after a change that the sync of a folder makes durable, but that an fsync of this node must cover, too.
    pub(crate) fn note_change(&self, id: u64) {
        lock(&self.clean).on_change(id);
    }

    /// Adds a node to the next round.
    fn schedule(&self, id: u64, dirty: Dirty) {
        let mut pending = lock(&self.pending);
        let is_full = pending.nodes.len() == NODES_MAX;
        match pending.nodes.get_mut(&id) {
            Some(before) => *before = dirty.min(*before),
            None if is_full => pending.needs_syncfs = true,
            None => _ = pending.nodes.insert(id, dirty),
        }

        if pending.since.is_none() {
            pending.since = Some(Instant::now());
            self.marked.notify_one();
        }
    }

    /// Call this after a change of the content.
    pub(crate) fn mark_content(&self, id: u64, dirty: Dirty, opened: &Opened) {
        self.note_change(id);
        self.schedule_after_close(id, dirty, opened);
    }

    fn schedule_after_close(&self, id: u64, dirty: Dirty, opened: &Opened) {
        let mut pending = lock(&self.pending);
        if opened.writable(id).is_some() {
            // The content of an open file waits for its last close.
            let before = pending.deferred.entry(id).or_insert(dirty);
            *before = dirty.min(*before);
        } else {
            drop(pending);
            self.schedule(id, dirty);
        }
    }

    /// Call this after a handle was released.
    pub(crate) fn on_release(&self, id: u64, opened: &Opened) {
        let deferred = lock(&self.pending).deferred.remove(&id);
        if let Some(dirty) = deferred {
            self.schedule_after_close(id, dirty, opened);
        }
    }

    /// Call this before the last round. The kernel releases no handle after an abort.
    pub(crate) fn release_all(&self) {
        let deferred = std::mem::take(&mut lock(&self.pending).deferred);
        deferred.into_iter().for_each(|(id, dirty)| self.schedule(id, dirty));
    }

    /// Call this for a node that no longer exists. A new file may get its number.
    pub(crate) fn forget(&self, id: u64) {
        self.unmark(id, false);
        lock(&self.errors).unreported.take_if(|(of, _)| *of == id);
    }

    /// Call this before a sync for the service.
    pub(crate) fn unmark(&self, id: u64, only_data: bool) {
        let Pending { nodes, deferred, .. } = &mut *lock(&self.pending);
        for marks in [nodes, deferred] {
            if !only_data || marks.get(&id) == Some(&Dirty::Overwritten) {
                marks.remove(&id);
            }
        }
    }

    /// Call this after a sync for the service. Fails once if writes to the node were lost.
    pub(crate) fn take_error(&self, id: u64) -> Result<()> {
        let mut errors = (self.call_ended)
            .wait_while(lock(&self.errors), |errors| errors.syncing == Some(id))
            .expect("a panic ends the process");
        errors.unreported.take_if(|(of, _)| *of == id).map_or(Ok(()), |(_, error)| Err(error))
    }

    /// Waits until the oldest change has the age `delay`.
    fn wait(&self, delay: Duration) {
        let since = (self.marked)
            .wait_while(lock(&self.pending), |pending| pending.since.is_none())
            .expect("a panic ends the process")
            .since;
        thread::sleep(since.map_or(delay, |since| delay.saturating_sub(since.elapsed())));
    }

    /// Makes a call that may consume a write error. Refuses while an error is kept: `syncfs` consumes none.
    fn call(&self, id: u64, sync: impl FnOnce() -> Result<()>) -> Result<()> {
        match &mut *lock(&self.errors) {
            Errors { unreported: Some((_, error)), .. } => return Err(*error),
            errors => errors.syncing = Some(id),
        }

        let result = sync();

        let unreported = result.err().map(|error| (id, error));
        *lock(&self.errors) = Errors { syncing: None, unreported };
        self.call_ended.notify_all();
        result
    }
}

/// The main function of the writeback thread.
pub(crate) fn run(server: &Server, delay: Duration) -> ! {
    loop {
        server.writeback.wait(delay);
        round(server);
    }
}

/// Syncs the pending changes.
pub(crate) fn round(server: &Server) {
    let _alone = lock(&server.writeback.round);

    let mut pending = lock(&server.writeback.pending);
    let Pending { nodes, deferred, needs_syncfs, .. } = std::mem::take(&mut *pending);
    pending.deferred = deferred;
    drop(pending);

    // Symlinks and forgotten nodes cannot be opened, so they need `syncfs`, too.
    let is_synced = !needs_syncfs && sync_nodes(server, nodes.into_keys()).is_ok();
    if !is_synced && let Ok(root) = server.backing.open_itself() {
        // The service learns of an error from its next fsync of that file.
        let _ = rustix::fs::syncfs(root);
    }
}

/// Writes the content of all nodes before it syncs the first one. So they share one commit of the file system's journal.
fn sync_nodes(server: &Server, ids: impl Iterator<Item = u64>) -> Result<()> {
    let mut files = Vec::new();
    for id in ids {
        files.extend(server.with_tree(|tree| tree.open_to_sync(id))?.map(|fd| (id, fd)));
    }

    for step in [start_writeback, finish_writeback] {
        for (id, fd) in &files {
            write_back(server, *id, || step(fd.as_fd()).map_err(errno_of))?;
        }
    }

    files.iter().try_for_each(|(id, fd)| write_back(server, *id, || rustix::fs::fsync(fd)))
}

/// Call this before a write. If it continues bulk data, it waits until the disk has most of the earlier bytes.
pub(crate) fn before_write(server: &Server, id: u64, offset: u64, length: u64) {
    if let Ok((file, size)) = server.opened.file_and_size(id)
        && size == offset
        // So a slow disk blocks only one worker.
        && let Ok(_alone) = server.writeback.round.try_lock()
        && server.with_tree(|tree| tree.journal.is_bypassed())
    {
        let earlier = offset.saturating_sub(length)..offset;
        // The service learns of an error from its next fsync.
        let _ = write_back(server, id, || {
            server.writeback.bulk.after_append(&file, earlier).map_err(errno_of)
        });
    }
}

/// Makes a call that writes to the disk. Its failure breaks the log, and is kept for the service's next fsync.
fn write_back(server: &Server, id: u64, write: impl FnOnce() -> Result<()>) -> Result<()> {
    let mut has_failed = false;
    let result = server.writeback.call(id, || write().inspect_err(|_| has_failed = true));
    if has_failed {
        server.abandon_log();
    }
    result
}

pub(crate) fn errno_of(error: std::io::Error) -> Errno {
    Errno::from_io_error(&error).unwrap_or(Errno::IO)
}

/// For more nodes, one `syncfs` is cheaper than a flush of the disk for each.
const NODES_MAX: usize = 64;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::opened::AccessMode;

    #[test]
    fn a_write_error_is_kept_for_the_next_fsync_of_its_file() {
        let writeback = Writeback::default();
        assert_eq!(writeback.call(2, || Err(Errno::IO)), Err(Errno::IO));
        assert!(writeback.call(3, || unreachable!("a second error would be lost")).is_err());
        assert_eq!([3, 2, 2].map(|id| writeback.take_error(id)), [Ok(()), Err(Errno::IO), Ok(())]);
        writeback.call(2, || Err(Errno::IO)).unwrap_err();
        writeback.forget(2);
        assert_eq!(writeback.take_error(2), Ok(()), "another file has that number now");
    }

    #[test]
    fn the_file_of_a_database_is_not_synced_before_its_last_close() {
        let (writeback, opened) = (Writeback::default(), Opened::default());
        let fd = std::os::fd::OwnedFd::from(tempfile::tempfile().unwrap());
        opened.insert(2, AccessMode::ReadWrite, fd.into(), 0);
        assert!(opened.share(2, AccessMode::ReadWrite));
        writeback.mark_content(2, Dirty::Overwritten, &opened);
        for is_due in [false, true] {
            opened.release(2, true);
            writeback.on_release(2, &opened);
            assert_eq!(lock(&writeback.pending).nodes.contains_key(&2), is_due);
        }
    }

    #[test]
    fn fdatasync_leaves_a_change_of_attributes_pending() {
        let writeback = Writeback::default();
        writeback.mark(2, Dirty::Anything);
        for id in [2, 3] {
            writeback.mark(id, Dirty::Overwritten);
            writeback.unmark(id, true);
        }
        assert_eq!(Vec::from_iter(lock(&writeback.pending).nodes.keys().copied()), [2]);
    }
}
