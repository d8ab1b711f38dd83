//! Makes the kernel write back the dirty pages of shared mappings.
//!
//! The server sees neither a mapping nor a store into it. But only a file that is open to read and write can have one.
//! While there is such a file, a thread calls `syncfs` on the mount, which starts the writing. To wait for the pages, it
//! opens and closes each of these files through the mount. Older kernels let that wait for the file's fsync, so nobody
//! waits for this thread without a limit.

use std::ffi::OsStr;
use std::io;
use std::os::fd::{AsFd, AsRawFd};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Condvar, Mutex, mpsc};
use std::thread;
use std::time::{Duration, Instant};

use hedgerow_sys::beneath::Folder;
use rustix::fs::{Mode, OFlags};
use rustix::thread::{UnshareFlags, gettid, unshare_unsafe};

use crate::lock;
use crate::server::Server;

#[derive(Default)]
pub(crate) struct Pages {
    rounds: Mutex<Rounds>,
    changed: Condvar,
    thread: AtomicU32,
}

#[derive(Default)]
struct Rounds {
    /// Whether the thread has a time at which it wakes.
    armed: bool,
    asked: u64,
    done: u64,
}

impl Pages {
    /// Call it after a file was opened to read and write.
    pub(crate) fn arm(&self) {
        if !std::mem::replace(&mut lock(&self.rounds).armed, true) {
            self.changed.notify_all();
        }
    }

    /// Returns when the pages that are dirty now have come, or after [`FLUSH_WAIT`].
    pub(crate) fn flush(&self) {
        let mut rounds = lock(&self.rounds);
        rounds.asked += 1;
        let round = rounds.asked;
        self.changed.notify_all();
        drop(self.changed.wait_timeout_while(rounds, FLUSH_WAIT, |rounds| rounds.done < round));
    }

    /// Whether a request with this `pid` is one of the thread's.
    pub(crate) fn is_own(&self, pid: u32) -> bool {
        self.thread.load(Ordering::Relaxed) == pid
    }
}

/// The thread, before it has a server.
pub(crate) struct Flusher(mpsc::SyncSender<(Arc<Server>, PathBuf, Duration)>);

impl Flusher {
    /// Call it before `/dev/fuse` is opened.
    ///
    /// The thread gets a table of descriptors of its own. If the process is killed while the thread waits for a worker, only
    /// the closing of that device frees it. So it must not keep the device open itself.
    pub(crate) fn start() -> io::Result<Flusher> {
        let (begin, begun) = mpsc::sync_channel::<(Arc<Server>, PathBuf, Duration)>(1);
        let (report, reported) = mpsc::sync_channel(1);
        thread::Builder::new().name("pages".into()).spawn(move || {
            #[expect(unsafe_code, reason = "rustix cannot know which descriptors a thread uses")]
            // SAFETY: This thread uses and closes only descriptors that it has opened, and hands none to another one. Of
            // the server it reads only names and numbers, and it never drops the server.
            let _ = report.send(unsafe { unshare_unsafe(UnshareFlags::FILES) });
            if let Ok((server, root, every)) = begun.recv() {
                run(&server, &root, every);
            }
        })?;
        reported.recv().map_err(io::Error::other)??;
        Ok(Flusher(begin))
    }

    /// `root` leads to the mount.
    pub(crate) fn begin(self, server: Arc<Server>, root: PathBuf, every: Duration) {
        let _ = self.0.send((server, root, every));
    }
}

fn run(server: &Server, root: &Path, every: Duration) -> ! {
    let pages = &server.pages;
    pages.thread.store(gettid().as_raw_nonzero().get().unsigned_abs(), Ordering::Relaxed);
    let mut began = Instant::now();
    loop {
        let mut rounds = lock(&pages.rounds);
        rounds.armed = server.opened.any_mappable();
        if !rounds.armed {
            let idle = |rounds: &mut Rounds| !rounds.armed && rounds.asked == rounds.done;
            rounds = pages.changed.wait_while(rounds, idle).expect("a panic ends the process");
            began = Instant::now();
        }
        let sleep = every.saturating_sub(began.elapsed());
        let (rounds, _) = (pages.changed)
            .wait_timeout_while(rounds, sleep, |rounds| rounds.asked == rounds.done)
            .expect("a panic ends the process");
        let (asked, waits) = (rounds.asked, rounds.asked > rounds.done);
        drop(rounds);
        began = Instant::now();
        if server.opened.any_mappable() {
            // It fails when the connection has ended.
            let _ = write_pages(server, root, waits);
        }
        if waits {
            lock(&pages.rounds).done = asked;
            pages.changed.notify_all();
        }
    }
}

fn write_pages(server: &Server, root: &Path, waits: bool) -> io::Result<()> {
    let root = Folder::open(root)?;
    rustix::fs::syncfs(root.open_itself()?)?;
    if !waits {
        return Ok(());
    }
    for id in server.opened.mappable() {
        // The service may rename the file meanwhile.
        for _ in 0..TRIES_MAX {
            let Some(path) = server.with_tree(|tree| tree.known_path(id)) else { break };
            if open_and_close(&root, Path::new(OsStr::from_bytes(&path)), id).is_ok() {
                break;
            }
        }
    }
    Ok(())
}

fn open_and_close(root: &Folder, path: &Path, id: u64) -> io::Result<()> {
    let pinned = root.pin(path)?;
    if !pinned.status().is_file() || rustix::fs::fstat(&pinned)?.st_ino != id {
        return Err(io::ErrorKind::NotFound.into());
    }
    // `/proc/self` has the descriptors of the other threads.
    let itself = format!("/proc/thread-self/fd/{}", pinned.as_fd().as_raw_fd());
    rustix::fs::open(itself, OFlags::RDONLY | OFlags::NONBLOCK | OFlags::CLOEXEC, Mode::empty())?;
    Ok(())
}

const FLUSH_WAIT: Duration = Duration::from_secs(1);
const TRIES_MAX: u32 = 3;
