//! The log, and the progress reports to the follower. The lock of the tree guards all of it.

use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use hedgerow_replication::CkptId;
use hedgerow_replication::log::{Change, Position, Writer};
use rustix::event::{EventfdFlags, PollFd, PollFlags, Timespec, eventfd, poll};
use rustix::io::Errno;
use rustix::net::{SendFlags, Shutdown};

use crate::server::Server;
use crate::wire::{self, Progress};

pub(crate) struct Journal {
    writer: Writer,
    tickets: Arc<Tickets>,
    changes: u64,
    follower: Option<Arc<OwnedFd>>,
    /// The last progress that was sent, or would have been with a follower.
    reported: Progress,
    /// The follower's socket was full.
    owed: bool,
    /// Whether a change came after the last flush.
    unflushed: bool,
    /// When the ticker flushes. An fsync leaves it as it is, or each commit would wake the ticker.
    due: Option<Instant>,
    delay: Duration,
    waker: Arc<Waker>,
}

/// The numbers of fsyncs. Answers use them without the lock of the tree.
#[derive(Default)]
pub(crate) struct Tickets {
    pub(crate) issued: AtomicU64,
    pub(crate) answered: AtomicU64,
}

impl Journal {
    /// The follower is notified of each change after `delay` at most.
    pub(crate) fn new(writer: Writer, delay: Duration) -> io::Result<Journal> {
        Ok(Journal {
            writer,
            tickets: Arc::default(),
            changes: 0,
            follower: None,
            reported: Progress::default(),
            owed: false,
            unflushed: false,
            due: None,
            delay,
            waker: Arc::new(Waker::new()?),
        })
    }

    pub(crate) fn tickets(&self) -> Arc<Tickets> {
        self.tickets.clone()
    }

    /// Counts a change that has no record.
    pub(crate) fn count(&mut self) {
        self.changes += 1;
        self.unflushed = true;
        if self.due.is_none() {
            self.due = Some(Instant::now() + self.delay);
            self.waker.wake();
        }
    }

    pub(crate) fn append(&mut self, change: &Change<'_>) {
        self.writer.append(change);
        self.count();
    }

    /// Marks the log as broken: a replay no longer reproduces the backing folder.
    pub(crate) fn abandon(&mut self) {
        self.writer.abandon();
        self.count();
    }

    pub(crate) fn is_broken(&self) -> bool {
        self.writer.flushed().is_none()
    }

    /// After the last record of a call: tells the follower if the writer has flushed by itself, or broke.
    pub(crate) fn settle(&mut self) {
        let end = self.writer.flushed();
        if end != self.reported.end {
            self.report(end);
        }
    }

    /// Flushes, and tells the follower what is new.
    pub(crate) fn publish(&mut self) -> Progress {
        let end = self.writer.flush();
        let is_new =
            Progress { answered: self.reported.answered, ..self.progress(end) } != self.reported;
        if is_new || self.owed || self.unflushed {
            self.report(end);
        }
        self.unflushed = false;
        self.progress(end)
    }

    /// Gives an fsync its number, and tells the follower.
    pub(crate) fn ticket(&mut self) -> u64 {
        self.tickets.issued.fetch_add(1, Ordering::SeqCst);
        self.publish().ticket
    }

    pub(crate) fn cut(&mut self, id: CkptId) {
        self.writer.cut(id);
        self.publish();
    }

    pub(crate) fn follow(&mut self, follower: Arc<OwnedFd>) {
        if let Some(old) = self.follower.replace(follower.clone())
            && !Arc::ptr_eq(&old, &follower)
        {
            let _ = rustix::net::shutdown(&old, Shutdown::Both);
        }
        self.owed = true;
        self.publish();
    }

    /// Call it when any connection has ended.
    pub(crate) fn on_disconnect(&mut self, connection: &Arc<OwnedFd>) {
        self.follower.take_if(|follower| Arc::ptr_eq(follower, connection));
    }

    fn progress(&self, end: Option<Position>) -> Progress {
        let ticket = self.tickets.issued.load(Ordering::SeqCst);
        let answered = self.tickets.answered.load(Ordering::SeqCst);
        Progress { end, ticket, answered, changes: self.changes }
    }

    fn report(&mut self, end: Option<Position>) {
        self.reported = self.progress(end);
        let Some(follower) = &self.follower else { return self.owed = false };
        let flags = SendFlags::DONTWAIT | SendFlags::NOSIGNAL;
        match rustix::net::send(follower, &wire::encode(&self.reported), flags) {
            Ok(_) => self.owed = false,
            Err(Errno::AGAIN) if self.owed => {}
            Err(Errno::AGAIN) => {
                self.owed = true;
                self.waker.wake();
            }
            // A follower that missed a packet must notice it, and connect again.
            Err(_) => {
                let _ = rustix::net::shutdown(follower, Shutdown::Both);
                self.follower = None;
            }
        }
    }

    /// Does what is due. Returns how long the ticker may sleep, and a socket that must become writable.
    fn tick(&mut self) -> (Option<Duration>, Option<Arc<OwnedFd>>) {
        let now = Instant::now();
        if self.due.take_if(|due| *due <= now).is_some() || self.owed {
            self.publish();
        }
        (self.due.map(|due| due - now), self.follower.clone().filter(|_| self.owed))
    }
}

/// The main function of the ticker's thread.
pub(crate) fn tick(server: &Server) {
    let waker = server.with_tree(|tree| tree.journal.waker.clone());
    loop {
        let (sleep, full) = server.with_tree(|tree| tree.journal.tick());
        let sleep = sleep.and_then(|sleep| Timespec::try_from(sleep).ok());
        let mut fds = vec![PollFd::new(&*waker, PollFlags::IN)];
        fds.extend(full.iter().map(|socket| PollFd::new(socket, PollFlags::OUT)));
        let _ = poll(&mut fds, sleep.as_ref());
        if !fds[0].revents().is_empty() {
            waker.clear();
        }
    }
}

/// Wakes a thread that polls it.
pub(crate) struct Waker(OwnedFd);

impl Waker {
    pub(crate) fn new() -> io::Result<Waker> {
        Ok(Waker(eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK)?))
    }

    pub(crate) fn wake(&self) {
        let _ = rustix::io::write(&self.0, &1_u64.to_ne_bytes());
    }

    fn clear(&self) {
        let _ = rustix::io::read(&self.0, &mut [0; 8]);
    }
}

impl AsFd for Waker {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}
