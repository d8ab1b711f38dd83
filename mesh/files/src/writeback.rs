//! Syncs the changes for which the service calls no fsync.
//!
//! The kernel does not pass `sync` and `syncfs` on to a plain FUSE mount, so the server cannot know which changes the
//! service takes for durable. It syncs them after a short delay, where the kernel would wait half a minute.
//!
//! The content of a file that is open to read and write waits for the close. Databases open their files that way, and
//! choose when to sync. A sync for each of their writes would wear out an SD card.
//!
//! Files are synced one by one, because `syncfs` also writes the log and the data of other services. Appended bytes go
//! to the disk in short steps, so that the commit of a database never queues behind a whole upload.

use std::collections::HashMap;
use std::ffi::{c_int, c_uint};
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::sync::{Condvar, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use rustix::fs::SeekFrom;
use rustix::io::{Errno, Result};

use crate::lock;
use crate::opened::Opened;
use crate::server::Server;

#[derive(Default)]
pub(crate) struct Writeback {
    /// Held during a round. Only this lock is taken before that of the tree.
    round: Mutex<()>,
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
    /// The changed files that are open to read and write.
    deferred: HashMap<u64, Dirty>,
    /// Whether `nodes` lacks a change.
    needs_syncfs: bool,
}

/// What is not synced of a node. Of two values, the smaller one covers both.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Dirty {
    /// Anything, and the file has grown from this offset on.
    Appended(u64),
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
        let mut pending = lock(&self.pending);
        if opened.is_mappable(id) {
            pending.deferred.entry(id).and_modify(|it| *it = dirty.min(*it)).or_insert(dirty);
        } else {
            drop(pending);
            self.mark(id, dirty);
        }
    }

    /// Call this after a handle was released.
    pub(crate) fn on_release(&self, id: u64, opened: &Opened) {
        let deferred = lock(&self.pending).deferred.remove(&id);
        if let Some(dirty) = deferred {
            self.mark_content(id, dirty, opened);
        }
    }

    /// Call this before the last round. The kernel releases no handle after an abort.
    pub(crate) fn release_all(&self) {
        let deferred = std::mem::take(&mut lock(&self.pending).deferred);
        deferred.into_iter().for_each(|(id, dirty)| self.mark(id, dirty));
    }

    /// Call this before a sync for the service, and for a node that no longer exists.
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
        *lock(&self.errors) = Errors { syncing: None, unreported: result.err().map(|it| (id, it)) };
        self.call_ended.notify_all();
        result
    }
}

/// The main function of the writeback thread.
pub(crate) fn run(server: &Server, delay: Duration) -> ! {
    loop {
        server.writeback.wait(delay);
        round(server, delay);
    }
}

/// Syncs the pending changes. Long appends that are not written after `limit` stay pending.
pub(crate) fn round(server: &Server, limit: Duration) {
    let _alone = lock(&server.writeback.round);
    let mut pending = lock(&server.writeback.pending);
    let Pending { nodes, deferred, needs_syncfs, .. } = std::mem::take(&mut *pending);
    pending.deferred = deferred;
    drop(pending);
    // Symlinks and forgotten nodes cannot be opened, so they need `syncfs`, too.
    if (needs_syncfs || sync_nodes(server, nodes, limit).is_err())
        && let Ok(root) = server.backing.open_itself()
    {
        // The service learns of an error from its next fsync of that file.
        let _ = rustix::fs::syncfs(root);
    }
}

/// Takes turns among the nodes, so that a short file does not wait for a long one.
fn sync_nodes(server: &Server, nodes: HashMap<u64, Dirty>, limit: Duration) -> Result<()> {
    let (writeback, began) = (&server.writeback, Instant::now());
    let (mut nodes, mut step) = (Vec::from_iter(nodes), STEP_BYTES_MIN);
    loop {
        for (id, dirty) in std::mem::take(&mut nodes) {
            let Some((fd, size)) = server.with_tree(|tree| tree.open_to_sync(id))? else {
                continue;
            };
            let start = match dirty {
                Dirty::Appended(from) => {
                    rustix::fs::seek(&fd, SeekFrom::Data(from)).unwrap_or(size)
                }
                _ => size,
            };
            if start + step < size {
                let before = Instant::now();
                writeback.call(id, || write_range(&fd, start, step))?;
                nodes.push((id, Dirty::Appended(start + step)));
                step = if before.elapsed() < STEP_TIME { step * 2 } else { step / 2 };
                step = step.clamp(STEP_BYTES_MIN, STEP_BYTES_MAX);
            } else {
                writeback.call(id, || rustix::fs::fsync(&fd))?;
            }
        }
        if nodes.is_empty() {
            return Ok(());
        }
        if began.elapsed() >= limit {
            nodes.into_iter().for_each(|(id, dirty)| writeback.mark(id, dirty));
            lock(&writeback.pending).since = Some(began);
            return Ok(());
        }
    }
}

/// Writes a range to the disk, and waits for it. This alone makes nothing durable.
#[expect(unsafe_code, reason = "rustix lacks this call")]
fn write_range(fd: &OwnedFd, offset: u64, length: u64) -> Result<()> {
    // SAFETY: glibc and musl have this signature on all processors. The call takes no pointer.
    unsafe extern "C" {
        safe fn sync_file_range(fd: c_int, offset: i64, length: i64, flags: c_uint) -> c_int;
    }
    const WRITE_AND_WAIT: c_uint = 7;
    match sync_file_range(
        fd.as_raw_fd(),
        offset.cast_signed(),
        length.cast_signed(),
        WRITE_AND_WAIT,
    ) {
        0 => Ok(()),
        _ => Err(Errno::from_io_error(&io::Error::last_os_error()).unwrap_or(Errno::IO)),
    }
}

/// For more nodes, one `syncfs` is cheaper than a flush of the disk for each.
const NODES_MAX: usize = 64;
/// How long a step should take. A commit makes several requests, and each may wait for one step.
const STEP_TIME: Duration = Duration::from_millis(2);
pub(crate) const STEP_BYTES_MIN: u64 = 32 << 10;
const STEP_BYTES_MAX: u64 = 4 << 20;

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
    }

    #[test]
    fn the_file_of_a_database_is_not_synced_before_its_last_close() {
        let (writeback, opened) = (Writeback::default(), Opened::default());
        let fd = OwnedFd::from(tempfile::tempfile().unwrap());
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
