//! Makes the kernel write back the dirty pages of shared mappings.
//!
//! The server sees neither a mapping nor a write to it. But only a file that is open for reading and writing can have
//! such a mapping. While such a file exists, the flusher thread calls `syncfs` on the mount, which starts the
//! writeback. To wait for the pages, the thread opens and closes each of these files through the mount. On older
//! kernels, the close blocks while an fsync or a write of the file waits for the agent. So the thread skips such a file,
//! and the agent waits for this thread with a timeout.
//!
//! This thread may use the mount, so it also drops appended pages from the [cache] of the mount.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Condvar, Mutex};
use std::time::{Duration, Instant};
use std::{fs, io};

use hedgerow_replication::capture::shared_mappings;
use hedgerow_sys::beneath::Folder;
use rustix::fs::{AtFlags, FileType, Mode, OFlags, StatxFlags};
use rustix::thread::gettid;

use crate::server::Server;
use crate::{cache, lock};

#[derive(Default)]
pub(crate) struct Pages {
    rounds: Mutex<Rounds>,
    changed: Condvar,
    /// The id of the flusher thread while it waits for pages.
    flushing: AtomicU32,
}

#[derive(Default)]
struct Rounds {
    /// Whether the timer of the thread runs.
    armed: bool,
    requested: u64,
    done: u64,
}

impl Pages {
    /// Starts the timer. Call this after a file was opened for reading and writing, and after a write.
    pub(crate) fn arm(&self) {
        if !std::mem::replace(&mut lock(&self.rounds).armed, true) {
            self.changed.notify_all();
        }
    }

    /// Returns when the pages that are dirty now are written back, or after [`FLUSH_WAIT`].
    pub(crate) fn flush(&self) {
        self.flush_within(FLUSH_WAIT);
    }

    pub(crate) fn flush_within(&self, timeout: Duration) {
        let mut rounds = lock(&self.rounds);
        rounds.requested += 1;
        let round = rounds.requested;
        self.changed.notify_all();
        drop(self.changed.wait_timeout_while(rounds, timeout, |rounds| rounds.done < round));
    }

    /// Whether the flusher thread has this `pid`, and opens a file to wait for its pages.
    pub(crate) fn is_flush(&self, pid: u32) -> bool {
        pid != 0 && self.flushing.load(Ordering::SeqCst) == pid
    }
}

/// The job of a [detached](crate::detached) thread. `root` leads to the mount.
pub(crate) fn run(server: &Server, root: &Path, interval: Duration) -> ! {
    let pages = &server.pages;
    let mut began = Instant::now();
    loop {
        // Without a file that can have dirty or doubly cached pages, sleep until `arm` or `flush`.
        let mut rounds = lock(&pages.rounds);
        rounds.armed = server.opened.any_mappable() || server.opened.any_appended();
        if !rounds.armed {
            let idle = |rounds: &mut Rounds| !rounds.armed && rounds.requested == rounds.done;
            rounds = pages.changed.wait_while(rounds, idle).expect("a panic ends the process");
            began = Instant::now();
        }

        // Wait for the end of the interval. A flush begins its round at once.
        let sleep = interval.saturating_sub(began.elapsed());
        let (rounds, _) = (pages.changed)
            .wait_timeout_while(rounds, sleep, |rounds| rounds.requested == rounds.done)
            .expect("a panic ends the process");
        let (requested, waits) = (rounds.requested, rounds.requested > rounds.done);
        drop(rounds);

        began = Instant::now();
        if server.opened.any_mappable() {
            // This fails when the FUSE connection has ended.
            let _ = write_pages(server, root, waits);
        }
        if waits {
            lock(&pages.rounds).done = requested;
            pages.changed.notify_all();
        }

        for (id, range) in server.opened.take_appended() {
            if let Some(file) = Folder::open(root).ok().and_then(|root| open(server, &root, id)) {
                cache::evict(&file, range);
            }
        }
    }
}

fn write_pages(server: &Server, root: &Path, waits: bool) -> io::Result<()> {
    let root = Folder::open(root)?;
    rustix::fs::syncfs(root.open_itself()?)?;
    if !waits {
        return Ok(());
    }

    // The close of a file waits for its pages. `is_flush` lets the worker recognise these opens.
    let flushing = &server.pages.flushing;
    flushing.store(gettid().as_raw_nonzero().get().unsigned_abs(), Ordering::SeqCst);
    let mut mapped = server.opened.mappable();
    if server.opened.kernel_opens() {
        mapped.extend(mapped_by_any_process());
    }
    for id in mapped.into_iter().filter(|id| !server.syncs.is_waiting(*id)) {
        drop(open(server, &root, id));
    }
    flushing.store(0, Ordering::SeqCst);
    Ok(())
}

/// The inode numbers of all shared mappings on this computer. One of another disk only costs a needless wait.
fn mapped_by_any_process() -> BTreeSet<u64> {
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    let processes = entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    processes.filter_map(|process| shared_mappings([process])).flatten().collect()
}

/// Opens a file through the mount. The service may rename it meanwhile.
fn open(server: &Server, root: &Folder, id: u64) -> Option<OwnedFd> {
    (0..TRIES_MAX)
        .map_while(|_| server.with_tree(|tree| tree.known_path(id)))
        .find_map(|path| open_path(root, Path::new(OsStr::from_bytes(&path)), id).ok())
}

fn open_path(root: &Folder, path: &Path, id: u64) -> io::Result<OwnedFd> {
    let only_path = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let pinned =
        root.at(path, |parent, name| rustix::fs::openat(parent, name, only_path, Mode::empty()))?;

    // A fresh status would wait for a write of the file. That may wait for a capture, which waits for this thread.
    let cached = AtFlags::EMPTY_PATH | AtFlags::STATX_DONT_SYNC;
    let status = rustix::fs::statx(&pinned, c"", cached, StatxFlags::TYPE | StatxFlags::INO)?;
    if !FileType::from_raw_mode(status.stx_mode.into()).is_file() || status.stx_ino != id {
        return Err(io::ErrorKind::NotFound.into());
    }

    // `/proc/self` has the descriptors of the other threads.
    let fd_path = format!("/proc/thread-self/fd/{}", pinned.as_raw_fd());
    let flags = OFlags::RDONLY | OFlags::NONBLOCK | OFlags::CLOEXEC;
    Ok(rustix::fs::open(fd_path, flags, Mode::empty())?)
}

const FLUSH_WAIT: Duration = Duration::from_secs(1);
const TRIES_MAX: u32 = 3;
