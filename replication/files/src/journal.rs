//! The write log, and the progress reports to the follower: the agent's connection that subscribes to them. The lock of
//! the tree guards the journal.

mod bulk;
mod pace;
mod shortcut;

use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use hedgerow_replication::CkptId;
use hedgerow_replication::log::{Change, Position, Writer};
use hedgerow_sys::clock::unix_now;
use rustix::event::{EventfdFlags, PollFd, PollFlags, Timespec, eventfd, poll};
use rustix::io::Errno;
use rustix::net::Shutdown;

use self::bulk::Appends;
use self::pace::{DELAYED_BYTES_MIN, Pace};
pub(crate) use self::shortcut::Awaited;
use self::shortcut::Shortcut;
use crate::direct::{Receipts, Requests};
use crate::lock;
use crate::server::Server;
use crate::wire::{self, NO_WAIT, Progress, Report, Suspect};

/// So the removal of about 50 MB leads to a state.
const REMOVED_BYTES_PER_CHANGE: u64 = 1 << 10;
/// The follower learns of an fsync on the direct link within this time. Only then can it free the memory of the log.
const QUIET_TIME_MAX: Duration = Duration::from_millis(250);

pub(crate) struct Journal {
    writer: Writer,
    is_in_place: bool,
    /// Whether the log has the time of the present request.
    has_time: bool,
    /// Whether the follower has asked for the log in memory.
    wants_memory: bool,
    appends: Appends,
    pace: Pace,
    tickets: Arc<Tickets>,
    changes: u64,
    follower: Option<Arc<OwnedFd>>,
    shortcut: Option<Shortcut>,
    /// The last fsync on the direct link, and the end of the log at that time. Only the ticker reports them.
    quiet_ticket: u64,
    quiet_end: Option<Position>,
    /// The last progress report. Also set if no follower was there to receive it.
    reported: Progress,
    /// A report must still be sent, for example because the follower's socket was full.
    report_pending: bool,
    /// Whether a change came after the last flush.
    unflushed: bool,
    /// When the ticker thread flushes. An fsync does not reset this time, or each commit would wake the ticker.
    due: Option<Instant>,
    delay: Duration,
    is_closed: bool,
    waker: Arc<Waker>,
}

/// The sequence numbers ("tickets") of fsyncs. They are atomic, so that an acknowledgement needs no lock of the tree.
#[derive(Default)]
pub(crate) struct Tickets {
    pub(crate) issued: AtomicU64,
    pub(crate) answered: AtomicU64,
    /// See [`wire::Request::Received`]. It comes before an acknowledgement.
    pub(crate) received: Mutex<Position>,
}

impl Journal {
    /// The follower is notified of each change after `delay` at most.
    pub(crate) fn new(writer: Writer, delay: Duration) -> io::Result<Journal> {
        Ok(Journal {
            writer,
            is_in_place: false,
            has_time: false,
            wants_memory: false,
            appends: Appends::default(),
            pace: Pace::new(Instant::now()),
            tickets: Arc::default(),
            changes: 0,
            follower: None,
            shortcut: None,
            quiet_ticket: 0,
            quiet_end: None,
            reported: Progress::default(),
            report_pending: false,
            unflushed: false,
            due: None,
            delay,
            is_closed: false,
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
            self.report_within(self.delay);
        }
    }

    fn report_within(&mut self, delay: Duration) {
        let due = Instant::now() + delay;
        if self.due.is_none_or(|known| due < known) {
            self.due = Some(due);
            self.waker.wake();
        }
    }

    /// Counts old bytes that the service has removed as many changes. Only a new state frees their space on both boards,
    /// and the agent asks for one after 50,000 changes.
    pub(crate) fn count_removed(&mut self, bytes: u64) {
        self.changes += bytes / REMOVED_BYTES_PER_CHANGE;
    }

    pub(crate) fn append(&mut self, change: &Change<'_>) {
        if !std::mem::replace(&mut self.has_time, true) {
            self.writer.set_time(unix_now());
        }
        self.writer.append(change);
        self.shortcut.iter_mut().for_each(|shortcut| shortcut.on_change(change));
        self.count();
    }

    /// Sets whether the states are in place. Only those are cheap enough to carry bulk data that bypasses the log. And
    /// only those can be exported from this board without the bytes of the log.
    pub(crate) fn set_in_place(&mut self, is_in_place: bool) {
        self.is_in_place = is_in_place;
        self.writer.use_memory(self.wants_memory && is_in_place);
    }

    /// See [`wire::Request::UseMemory`]. Another connection than the follower has no say.
    pub(crate) fn want_memory(&mut self, connection: &Arc<OwnedFd>, is_wanted: bool) {
        if self.is_follower(connection) {
            self.wants_memory = is_wanted;
            self.writer.use_memory(is_wanted && self.is_in_place);
        }
    }

    /// See [`wire::Request::Direct`]. Another connection than the follower has no say.
    pub(crate) fn expect_link(&mut self, connection: &Arc<OwnedFd>, id: u64, received: Position) {
        if self.is_follower(connection) {
            *lock(&self.tickets.received) = received;
            self.shortcut = Some(Shortcut::new(id));
        }
    }

    /// The handshake of a direct link has ended.
    pub(crate) fn on_link(&mut self, id: u64, link: (Requests, Receipts)) {
        if let Some(shortcut) = &mut self.shortcut {
            shortcut.on_connected(id, link);
        }
    }

    fn is_follower(&self, connection: &Arc<OwnedFd>) -> bool {
        self.follower.as_ref().is_some_and(|follower| Arc::ptr_eq(follower, connection))
    }

    /// Call this before the records of a write that extends its file to `size`. They hold `bytes` of content.
    pub(crate) fn before_append(&mut self, bytes: u64, size: u64) {
        let is_bulk = self.is_in_place && self.appends.add(bytes, size, Instant::now());
        if is_bulk && !self.is_bypassed() && !self.is_broken() {
            // The follower sends the log up to the last report without the mark.
            self.publish();
            self.writer.omit_bytes();
        }
    }

    pub(crate) fn is_bypassed(&self) -> bool {
        self.writer.omits_bytes()
    }

    /// Marks the log as broken: a replay no longer reproduces the backing folder.
    pub(crate) fn abandon(&mut self) {
        self.writer.abandon();
        self.count();
    }

    pub(crate) fn is_broken(&self) -> bool {
        self.writer.flushed().is_none()
    }

    /// Notifies the follower if the writer has flushed by itself or has failed. Call this after the last record of a
    /// request.
    pub(crate) fn report_if_flushed(&mut self) {
        self.has_time = false;
        let end = self.writer.flushed();
        let is_quiet = end.is_some() && end == self.quiet_end;
        if end != self.reported.end && !is_quiet {
            self.report(end);
        }
    }

    /// Flushes the log, and reports any progress to the follower.
    pub(crate) fn publish(&mut self) -> Progress {
        let end = self.writer.flush();

        // An acknowledgement alone needs no report, unless the direct link has given it.
        let mut now = self.progress(end);
        if !self.owes_direct_answer() {
            now.answered = self.reported.answered;
        }
        let is_new = now != self.reported;
        if is_new || self.report_pending || self.unflushed {
            self.report(end);
        }

        self.unflushed = false;
        self.progress(end)
    }

    /// Returns the next sequence number for an fsync, and reports it to the follower.
    pub(crate) fn ticket(&mut self) -> u64 {
        self.appends.on_fsync();
        self.issue_ticket()
    }

    /// As [`Journal::ticket`], for a caller that can wait for a receipt of the direct link. If it gets one to wait for, the
    /// follower learns of the fsync only from the next report.
    pub(crate) fn direct_ticket(&mut self) -> (u64, Option<Awaited>) {
        let (recent, received) = (self.writer.take_recent(), *lock(&self.tickets.received));
        let sent = recent.zip(self.shortcut.as_mut());
        let sent = sent.and_then(|((at, records), shortcut)| shortcut.send(at, &records, received));
        let Some(awaited) = sent else { return (self.ticket(), None) };

        self.appends.on_fsync();
        self.quiet_end = self.writer.flushed();
        self.quiet_ticket = self.tickets.issued.fetch_add(1, Ordering::SeqCst) + 1;
        self.report_within(self.delay.min(QUIET_TIME_MAX));
        (self.quiet_ticket, Some(awaited))
    }

    /// Call this after the records of a write. Returns the ticket that its reply waits for. 0: none.
    pub(crate) fn pace(&mut self, bytes: u64) -> u64 {
        let now = Instant::now();
        let ends_step = self.pace.add(bytes, now);
        if ends_step {
            let ticket = self.issue_ticket();
            self.pace.end_step(ticket, now);
        }

        if ends_step || bytes >= DELAYED_BYTES_MIN { self.pace.awaited() } else { 0 }
    }

    fn issue_ticket(&mut self) -> u64 {
        self.tickets.issued.fetch_add(1, Ordering::SeqCst);
        self.publish().ticket
    }

    /// Begins the segment of the state `id`.
    pub(crate) fn cut(&mut self, id: CkptId) {
        // The history then knows that nothing has changed until now.
        self.writer.set_time(unix_now());
        self.writer.cut(id);
        self.publish();
    }

    /// Makes this connection the follower, closes that of the previous one, and sends a first report.
    pub(crate) fn follow(&mut self, follower: Arc<OwnedFd>) {
        if let Some(old) = self.follower.replace(follower.clone())
            && !Arc::ptr_eq(&old, &follower)
        {
            let _ = rustix::net::shutdown(&old, Shutdown::Both);
        }

        // The new agent may need other boards.
        self.shortcut = None;
        // An agent of an older release reads only the disk.
        self.want_memory(&follower, false);

        self.report_pending = true;
        self.publish();
    }

    /// A report that gets lost is repeated by its caller.
    pub(crate) fn report_suspect(&mut self, suspect: Suspect) {
        // The last capture of a move must not leave a waiting page of a mapping behind.
        self.count();
        if let Some(follower) = &self.follower {
            let _ = rustix::net::send(follower, &wire::encode(&suspect), NO_WAIT);
        }
    }

    /// Call this when any connection closes.
    pub(crate) fn on_disconnect(&mut self, connection: &Arc<OwnedFd>) {
        if self.is_follower(connection) {
            (self.follower, self.shortcut) = (None, None);
        }
    }

    /// Flushes the log for the last time, and ends the ticker.
    pub(crate) fn close(&mut self) {
        self.publish();
        (self.is_closed, self.follower, self.shortcut) = (true, None, None);
        self.waker.wake();
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.is_closed
    }

    /// Whether the follower does not know yet that the last fsync on the direct link has returned.
    fn owes_direct_answer(&self) -> bool {
        self.reported.answered < self.quiet_ticket
    }

    fn progress(&self, end: Option<Position>) -> Progress {
        let ticket = self.tickets.issued.load(Ordering::SeqCst);
        let answered = self.tickets.answered.load(Ordering::SeqCst);
        Progress { end, ticket, answered, changes: self.changes }
    }

    /// Sends the progress to the follower. It never blocks, because the caller has the lock of the tree.
    fn report(&mut self, end: Option<Position>) {
        self.reported = self.progress(end);
        let Some(follower) = &self.follower else { return self.report_pending = false };

        let progress = if self.is_bypassed() { self.reported.with_bypass() } else { self.reported };
        let direct = self.shortcut.as_ref().and_then(Shortcut::receipt);
        match rustix::net::send(follower, &wire::encode(&Report { progress, direct }), NO_WAIT) {
            Ok(_) => self.report_pending = false,
            // The socket is full. The ticker waits until it has space, and then sends the newest report.
            Err(Errno::AGAIN) if self.report_pending => {}
            Err(Errno::AGAIN) => {
                self.report_pending = true;
                self.waker.wake();
            }
            // Close the socket, so that the follower notices the lost packet and reconnects.
            Err(_) => {
                let _ = rustix::net::shutdown(follower, Shutdown::Both);
                (self.follower, self.shortcut) = (None, None);
            }
        }
    }

    /// Flushes and reports if that is due. Returns how long the ticker may sleep, and the socket to poll for writing.
    fn tick(&mut self) -> (Option<Duration>, Option<Arc<OwnedFd>>) {
        let now = Instant::now();
        let is_due = self.due.take_if(|due| *due <= now).is_some();
        if is_due || self.report_pending {
            self.publish();
        }
        if self.owes_direct_answer() {
            self.due.get_or_insert(now + QUIET_TIME_MAX);
        }

        let full_socket = self.follower.clone().filter(|_| self.report_pending);
        (self.due.map(|due| due - now), full_socket)
    }
}

/// The main function of the ticker's thread.
pub(crate) fn tick(server: &Server) {
    let waker = server.with_tree(|tree| tree.journal.waker.clone());
    while !server.with_tree(|tree| tree.journal.is_closed) {
        let (sleep, full_socket) = server.with_tree(|tree| tree.journal.tick());

        let sleep = sleep.and_then(|sleep| Timespec::try_from(sleep).ok());
        let mut fds = vec![PollFd::new(&*waker, PollFlags::IN)];
        fds.extend(full_socket.iter().map(|socket| PollFd::new(socket, PollFlags::OUT)));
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
