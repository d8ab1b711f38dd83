//! The main loop of the shim: one thread and one `poll`. The lease deadline has priority.
//!
//! Each iteration waits, then reads the agents' messages, which may move the deadline (one bounded read each). Then it
//! checks the clock, and pauses or kills the service if that is due. Commits and output come last. Nothing else in an iteration
//! blocks: sockets and pipes are non-blocking, and another process writes to the disk ([`super::disk`]).

pub(crate) mod launch;
mod pause;
mod requests;

use std::ffi::CStr;
use std::fs::{self, File};
use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::path::PathBuf;

use hedgerow_sys::clock::{self, Timer};
use rustix::event::{PollFd, PollFlags, poll};

use self::pause::Pause;
use self::requests::Freezing;
use super::commits::{ClientId, Commits};
use super::deadline::{Deadline, Expiry};
use super::disk::Disk;
use super::file_server::FileServer;
use super::init::Report;
use super::instance::{DataFolder, Files, Instance};
use super::lease::LeaseWriter;
use super::logs::{Stream, unix_ms};
use super::owner::Owner;
use super::peers::{PeerId, Peers};
use super::run::{Run, Source};
use super::wire::{Cause, Exit, Notice, Phase, Refusal, Reply, Termination};

/// The whole state of a shim.
#[derive(Debug)]
struct Shim {
    files: Files,
    instance: Instance,
    /// The folder of which the service sees only its own part.
    data: Option<DataFolder>,
    /// The user that the service runs as, if its file names one.
    owner: Option<Owner>,
    lock: File,
    nice: i32,
    boot_id: String,
    timer: Timer,
    deadline: Deadline,
    lease_file: LeaseWriter,
    peers: Peers,
    commits: Commits,
    disk: Disk,
    /// None without the write log, and when the server has ended.
    file_server: Option<FileServer>,
    sync_socket: Option<PathBuf>,
    run: Option<Run>,
    phase: Phase,
    start_caller: Option<(PeerId, u64)>,
    refusal: Option<Refusal>,
    freezing: Vec<Freezing>,
    /// Whether an agent wants the service frozen, for a capture.
    frozen: bool,
    /// Whether the agent allows a pause.
    pauses: bool,
    pause: Option<Pause>,
    stop_at: Option<u64>,
    killing: Option<Killing>,
    tick_at: u64,
    abandoned_at: u64,
    woken_late_max_ns: u64,
    /// The last reported fault of the floating IP addresses, see [`super::address`].
    address_fault: String,
    is_finished: bool,
}

#[derive(Clone, Copy, Debug)]
struct Killing {
    cause: Cause,
    began: u64,
    /// When all processes were found dead.
    gone: Option<u64>,
}

/// A source of events.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Token {
    Timer,
    AgentListener,
    Agent(PeerId),
    ServiceListener,
    Service(ClientId),
    Run(Source),
    Disk,
    FileServer,
}

impl Shim {
    fn serve(mut self) -> io::Result<()> {
        while !self.is_finished {
            let next = self.next_wake(clock::now_ns());
            self.timer.arm(next)?;
            let ready = self.wait()?;
            for (token, flags) in &ready {
                self.read_agents(*token, *flags);
            }
            // This is checked in every iteration, because a signal may have ended the wait instead of the timer.
            self.on_wake();
            self.on_time(clock::now_ns());
            for (token, flags) in &ready {
                self.read_others(*token, *flags);
            }
        }
        self.shut_down()
    }

    fn wait(&self) -> io::Result<Vec<(Token, PollFlags)>> {
        let mut sources: Vec<(Token, BorrowedFd<'_>, PollFlags)> = vec![
            (Token::Timer, self.timer.as_fd(), PollFlags::IN),
            (Token::AgentListener, self.peers.listener(), PollFlags::IN),
            (Token::ServiceListener, self.commits.listener(), PollFlags::IN),
        ];
        for (id, fd, writes) in self.peers.sources() {
            let flags = if writes { PollFlags::IN | PollFlags::OUT } else { PollFlags::IN };
            sources.push((Token::Agent(id), fd, flags));
        }
        for (id, fd, reads) in self.commits.sources() {
            let flags = if reads { PollFlags::IN } else { PollFlags::empty() };
            sources.push((Token::Service(id), fd, flags));
        }
        for (source, fd) in self.run.iter().flat_map(Run::sources) {
            let is_output = matches!(source, Source::Out | Source::Err);
            if !(is_output && self.disk.is_full()) {
                sources.push((Token::Run(source), fd, PollFlags::IN));
            }
        }
        if self.disk.is_full() {
            sources.push((Token::Disk, self.disk.source(), PollFlags::OUT));
        }
        if let Some(server) = &self.file_server {
            sources.push((Token::FileServer, server.source(), PollFlags::IN));
        }
        let mut fds: Vec<PollFd<'_>> =
            sources.iter().map(|(_, fd, flags)| PollFd::from_borrowed_fd(*fd, *flags)).collect();
        match poll(&mut fds, None) {
            Ok(_) => {}
            // A signal came, such as the one that continues a stopped process: check the clock.
            Err(rustix::io::Errno::INTR) => return Ok(Vec::new()),
            Err(error) => return Err(error.into()),
        }
        let all = sources.iter().zip(&fds).map(|((token, _, _), fd)| (*token, fd.revents()));
        Ok(all.filter(|(_, flags)| !flags.is_empty()).collect())
    }

    fn read_agents(&mut self, token: Token, flags: PollFlags) {
        match token {
            Token::AgentListener => self.peers.accept(),
            Token::Agent(id) => {
                if flags.contains(PollFlags::OUT) {
                    self.peers.flush(id);
                }
                for call in self.peers.read(id) {
                    self.answer(id, call);
                }
            }
            Token::Timer
            | Token::ServiceListener
            | Token::Service(_)
            | Token::Run(_)
            | Token::Disk
            | Token::FileServer => {}
        }
    }

    fn read_others(&mut self, token: Token, flags: PollFlags) {
        match token {
            Token::ServiceListener => self.commits.accept(),
            Token::Service(id) if flags.contains(PollFlags::IN) => {
                if let Some(commit) = self.commits.read(id) {
                    self.peers.notify(Notice::CommitRequested { id: commit });
                }
            }
            Token::Service(id) => self.commits.on_disconnect(id),
            Token::Run(Source::Gate) => self.read_init(),
            Token::Run(Source::Init) => self.on_init_end(),
            Token::Run(Source::Out) => self.take_output(Source::Out, Stream::Out),
            Token::Run(Source::Err) => self.take_output(Source::Err, Stream::Err),
            Token::Disk => self.disk.flush(),
            Token::FileServer => self.on_file_server_end(),
            Token::Timer | Token::AgentListener | Token::Agent(_) => {}
        }
    }

    /// Handles all deadlines and timeouts. No other function does.
    fn on_time(&mut self, now: u64) {
        if self.phase == Phase::Waiting {
            if self.peers.is_empty() && now >= self.abandoned_at {
                self.finish(now, Termination::NotStarted("no agent said Start".to_owned()));
            }
            return;
        }
        match self.deadline.expire(now) {
            Some(Expiry::Fence { .. }) => self.on_lease_end(now),
            Some(Expiry::Isolate { until }) => self.peers.notify(Notice::Isolated { until }),
            None => {}
        }
        if self.stop_at.is_some_and(|at| now >= at) {
            self.kill(now, Cause::Stopped);
        }
        self.poll_pause();
        self.poll_freeze(now);
        self.poll_kill(clock::now_ns());
    }

    /// Reports `Late` if this process could not run for a long time.
    fn on_wake(&mut self) {
        let Some(late) = self.timer.clear() else { return };
        let by_ns = u64::try_from(late.as_nanos()).unwrap_or(u64::MAX);
        self.woken_late_max_ns = self.woken_late_max_ns.max(by_ns);
        if self.run.is_some() && self.deadline.is_late_wake(by_ns) {
            self.peers.notify(Notice::Late { by_ns });
        }
        self.tick_at = clock::now_ns() + TICK_NS;
    }

    fn next_wake(&self, now: u64) -> u64 {
        // A process that waits for a disk cannot die. The longer that lasts, the less often the kill is retried.
        let kill = self.killing.map(|killing| {
            now + (now.saturating_sub(killing.began) / 8).clamp(KILL_RETRY_NS, TICK_NS)
        });
        let freeze = (!self.freezing.is_empty()).then_some(now + FREEZE_RETRY_NS);
        let deadline = match self.pause {
            Some(pause) => Some(pause.next_check(now)),
            None => self.run.as_ref().and(self.deadline.next()),
        };
        let idle = match self.phase {
            Phase::Waiting if self.peers.is_empty() => self.abandoned_at,
            _ => self.tick_at,
        };
        [kill, freeze, deadline, self.stop_at].into_iter().flatten().fold(idle, u64::min)
    }

    /// Begins to kill, once. The lease file is marked as expired first.
    fn kill(&mut self, now: u64, cause: Cause) {
        if self.killing.is_some() {
            return;
        }
        self.expire_lease();
        // Whatever ends a paused service, it has had no chance to save its data.
        let cause = self.pause.take().map_or(cause, |_| Cause::Fenced);
        self.killing = Some(Killing { cause, began: now, gone: None });
        self.phase = Phase::Killing;
        self.stop_at = None;
        if let Some(run) = &self.run {
            run.kill();
        }
        self.commits.fence();
    }

    fn poll_kill(&mut self, now: u64) {
        let (Some(killing), Some(run)) = (&mut self.killing, &mut self.run) else { return };
        if run.is_gone() {
            let gone = *killing.gone.get_or_insert(now);
            // Unmount first: the agent uses the underlying state folder as soon as it learns of the exit.
            if let Some(server) = self.file_server.as_ref().filter(|_| now < gone + UNMOUNT_NS) {
                return server.stop();
            }
            run.reports();
            let outcome = match (run.how(), &self.refusal) {
                (Some(outcome), _) => outcome.clone(),
                (None, Some(refusal)) => Termination::NotStarted(refusal.to_string()),
                (None, None) if !run.was_released() => {
                    Termination::NotStarted("it ended before it was released".to_owned())
                }
                // The init was killed before it could report, and the service died with it.
                (None, None) => Termination::Signal(SIGKILL),
            };
            if !matches!(killing.cause, Cause::Itself | Cause::CannotStart) {
                self.peers.notify(Notice::Killed { took_ns: gone.saturating_sub(killing.began) });
            }
            self.finish(gone, outcome);
            return;
        }
        run.kill();
        if let Some(server) = &self.file_server {
            // Memory-mapped pages are written back as the service dies. So the abort is delayed while the lease lasts.
            let lease = self.deadline.run_until().unwrap_or(0).min(killing.began + ABORT_NS);
            if now >= lease.max(killing.began) + self.instance.kill_bound_ns() / 4 {
                server.abort();
            }
        }
        if let Some(by_ns) = self.deadline.breaks_bound(now) {
            self.peers.notify(Notice::BoundBroken { by_ns });
        }
    }

    fn read_init(&mut self) {
        let Some(run) = &mut self.run else { return };
        for report in run.reports() {
            let now = clock::now_ns();
            match report {
                Report::Held { .. } => self.release(now),
                Report::Running => self.on_running(),
                Report::TooLate(by_ns) => self.fail_start(now, Refusal::DeadlinePassed { by_ns }),
                Report::Failed(what) => self.fail_start(now, Refusal::CannotStart { what }),
                Report::Code(_) | Report::Signal(_) => self.on_service_end(now),
            }
        }
    }

    fn on_init_end(&mut self) {
        self.read_init();
        if self.run.as_mut().is_some_and(Run::init_has_ended) {
            self.on_service_end(clock::now_ns());
        }
    }

    fn on_service_end(&mut self, now: u64) {
        match self.phase {
            Phase::Stopping => self.kill(now, Cause::Stopped),
            Phase::Waiting | Phase::Starting | Phase::Running | Phase::Killing => {
                self.kill(now, Cause::Itself);
            }
        }
    }

    /// Without the file server, every access of the service to its state folder fails.
    fn on_file_server_end(&mut self) {
        self.file_server = None;
        let now = clock::now_ns();
        if self.phase == Phase::Waiting {
            return self
                .finish(now, Termination::NotStarted("its file server has ended".to_owned()));
        }
        if self.killing.is_none() {
            let line =
                b"hedgerow: the file server of this service has ended, so the service is killed\n";
            self.disk.take(Stream::Err, line);
            self.on_service_end(now);
        }
        self.poll_kill(now);
    }

    fn take_output(&mut self, source: Source, stream: Stream) {
        let mut bytes = [0; OUTPUT_BYTES];
        if let Some(count) = self.run.as_mut().and_then(|run| run.read(source, &mut bytes)) {
            self.disk.take(stream, &bytes[..count]);
        }
    }

    /// Called when all processes are dead, or none was ever started. Records the exit status, notifies all agents, and
    /// ends the loop.
    fn finish(&mut self, now: u64, outcome: Termination) {
        for (source, stream) in [(Source::Out, Stream::Out), (Source::Err, Stream::Err)] {
            for _ in 0..OUTPUT_READS_AT_END_MAX {
                self.take_output(source, stream);
            }
        }
        self.expire_lease();
        let cause = self.killing.map_or(Cause::CannotStart, |killing| killing.cause);
        let exit = Exit {
            how: outcome,
            cause,
            at_ns: now,
            at_unix_ms: unix_ms(),
            boot_id: self.boot_id.clone(),
            epoch: self.instance.epoch,
            pid: self.run.as_ref().and_then(Run::pid),
            bound_broken_ns: self.deadline.overdue(now).filter(|_| cause != Cause::CannotStart),
        };
        self.disk.close(serde_json::json!(exit).to_string().as_bytes());
        if let Some(run) = &self.run {
            run.clean_up(&self.files);
        }
        if let Some((peer, call)) = self.start_caller.take() {
            let run_until = self.deadline.run_until().filter(|_| cause == Cause::Fenced);
            let late =
                run_until.map(|at| Refusal::DeadlinePassed { by_ns: now.saturating_sub(at) });
            let refusal = self.refusal.take().or(late).unwrap_or(Refusal::NotRunning);
            self.peers.reply(peer, call, Reply::Refused(refusal));
        }
        self.peers.notify(Notice::Exited(exit));
        self.is_finished = true;
    }

    /// Ends when all agents were notified, or after a second.
    fn shut_down(mut self) -> io::Result<()> {
        let _ = fs::remove_file(self.files.socket());
        let _ = fs::remove_file(self.files.control());
        self.file_server = None;
        let until = clock::now_ns() + LINGER_NS;
        while !self.peers.are_flushed() && clock::now_ns() < until {
            self.timer.arm(until)?;
            for (token, flags) in self.wait()? {
                if let Token::Agent(id) = token
                    && flags.contains(PollFlags::OUT)
                {
                    self.peers.flush(id);
                }
            }
            self.timer.clear();
        }
        // The next shim need not wait for the disk.
        let Self { disk, lock, .. } = self;
        drop(lock);
        disk.flush_remaining();
        Ok(())
    }

    fn expire_lease(&self) {
        if let Err(error) = self.lease_file.expire() {
            eprintln!("cannot expire {}: {error}", self.files.lease().display());
        }
    }
}

/// The name of a shim's process.
pub(crate) const NAME: &CStr = c"hedgerow-shim";
const SIGKILL: i32 = 9;
/// A running shim measures at least this often how late it is woken. This costs one wake-up.
const TICK_NS: u64 = 1_000_000_000;
/// A shim without a service and without an agent ends after this time.
const ABANDONED_NS: u64 = 30_000_000_000;
const KILL_RETRY_NS: u64 = 2_000_000;
/// A killed service may wait this long for its file server, unless its lease ends earlier.
const ABORT_NS: u64 = 1_000_000_000;
/// How long the report of an exit may wait for the file server to end.
const UNMOUNT_NS: u64 = 1_000_000_000;
const FREEZE_RETRY_NS: u64 = 1_000_000;
/// How long to wait at the end for agents that do not read.
const LINGER_NS: u64 = 1_000_000_000;
const OUTPUT_BYTES: usize = 16 * 1024;
/// More than a pipe can hold.
const OUTPUT_READS_AT_END_MAX: usize = 8;
