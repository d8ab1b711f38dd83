//! The agent's end of a shim's socket.
//!
//! A [`Connection`] never blocks by itself. [`send`](Connection::send) queues a request and writes as much as the
//! socket accepts; [`receive`](Connection::receive) reads what has arrived. The agent keeps the connection in a
//! `tokio::io::unix::AsyncFd` inside its one `select!`. On readable it calls `receive` until `None`, then
//! `clear_ready`. On writable, while [`wants_write`](Connection::wants_write), it calls `flush`. So no shim needs a
//! thread, and a shim that hangs does not block the agent. `Extend` is sent this way, without waiting for the answer.
//!
//! [`call`](Connection::call) and [`next_notice`](Connection::next_notice) block, with a timeout. They are for
//! commands, tests and blocking workers. They wait in `poll`, on the lease clock.

use std::collections::VecDeque;
use std::io::{self, Read, Write};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd, RawFd};
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use hedgerow_sys::clock;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::net::sockopt::socket_peercred;
use rustix::net::{AddressFamily, SocketAddrUnix, SocketFlags, SocketType, connect, socket_with};
use rustix::process::{PidfdFlags, Signal, pidfd_open, pidfd_send_signal};

use super::frames::{Frames, frame};
use super::instance::Files;
use super::wire::{
    Call, FRAME_BYTES_MAX, Message, Notice, Refusal, Reply, Request, UNANSWERED, VERSION,
};

/// A connection to one shim, after the handshake.
#[derive(Debug)]
pub struct Connection {
    channel: Arc<Channel>,
    socket: PathBuf,
    shim: OwnedFd,
    frames: Frames,
    version: u16,
    next_call: u64,
    notices: VecDeque<Notice>,
}

/// The socket, and the bytes that wait for it. The lock is held only for writes that do not block.
#[derive(Debug)]
struct Channel {
    stream: UnixStream,
    out: Mutex<Vec<u8>>,
}

impl Channel {
    fn out(&self) -> MutexGuard<'_, Vec<u8>> {
        self.out.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Writes as much of `out` as the socket accepts.
    fn write(&self, out: &mut Vec<u8>) -> io::Result<()> {
        while !out.is_empty() {
            match (&self.stream).write(out) {
                Ok(count) => drop(out.drain(..count)),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }
}

/// Extends the lease from another thread, so that the owner of the [`Connection`] need not wake up for each heartbeat.
#[derive(Debug)]
pub struct Extender(Weak<Channel>);

impl Extender {
    /// As [`Connection::extend`]. Never blocks. False: the owner of the connection must send the request.
    pub fn extend(&self, until: u64) -> bool {
        let Some(channel) = self.0.upgrade() else { return false };
        let mut out = channel.out();
        if !out.is_empty() {
            return false;
        }
        out.extend(frame(&Call { id: UNANSWERED, request: Request::Extend { until } }));
        channel.write(&mut out).is_ok() && out.is_empty()
    }
}

/// What can go wrong with a shim.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ClientError {
    /// No shim listens: it has ended (see `exit.json`), or was killed.
    #[error("no shim listens at {socket}: read exit.json, or assume that it has ended")]
    NobodyThere {
        /// The path of the socket.
        socket: PathBuf,
    },
    /// The connection has ended: the shim has exited, was killed, or dropped us because we did not read.
    #[error("the shim at {socket} closed the connection: connect again, else read exit.json")]
    HungUp {
        /// The path of the socket.
        socket: PathBuf,
    },
    /// No answer in time. The shim may still execute the request.
    #[error(
        "the shim at {socket} did not answer {request} within {waited:?}: is the board stalled?"
    )]
    TimedOut {
        /// The path of the socket.
        socket: PathBuf,
        /// The name of the request.
        request: &'static str,
        /// The timeout.
        waited: Duration,
    },
    /// The shim refused.
    #[error("refused: {0}")]
    Refused(#[from] Refusal),
    /// The shim does not read, and the queue to it is full.
    #[error("{OUT_BYTES_MAX} bytes wait for the shim at {socket}, which does not read: drop it")]
    Full {
        /// The path of the socket.
        socket: PathBuf,
    },
    /// A protocol error: the shim sent a malformed or unexpected message.
    #[error("the shim at {socket} is not understood ({what}): does another program listen there?")]
    Nonsense {
        /// The path of the socket.
        socket: PathBuf,
        /// What was received.
        what: String,
    },
    /// The system reported an error.
    #[error("{socket}: {source}")]
    Io {
        /// The path of the socket.
        socket: PathBuf,
        /// The error message.
        source: io::Error,
    },
}

impl Connection {
    /// Connects and sends `Hello`. Waits at most `wait` for the reply.
    ///
    /// # Errors
    /// [`ClientError::NobodyThere`] if there is no shim any more, and all others but `Full`.
    pub fn open(files: &Files, wait: Duration) -> Result<Self, ClientError> {
        let socket = files.socket();
        let io = |source| ClientError::Io { socket: socket.clone(), source };
        let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
        let fd = socket_with(AddressFamily::UNIX, SocketType::STREAM, flags, None)
            .map_err(|error| io(error.into()))?;
        let address = SocketAddrUnix::new(&socket).map_err(|error| io(error.into()))?;
        match connect(&fd, &address) {
            Ok(()) => {}
            Err(rustix::io::Errno::NOENT | rustix::io::Errno::CONNREFUSED) => {
                return Err(ClientError::NobodyThere { socket });
            }
            Err(error) => return Err(io(error.into())),
        }
        let pid = socket_peercred(&fd).map_err(|error| io(error.into()))?.pid;
        let shim = pidfd_open(pid, PidfdFlags::empty()).map_err(|error| io(error.into()))?;
        let mut connection = Self {
            channel: Arc::new(Channel { stream: UnixStream::from(fd), out: Mutex::default() }),
            socket,
            shim,
            frames: Frames::new(FRAME_BYTES_MAX),
            version: 0,
            next_call: 1,
            notices: VecDeque::new(),
        };
        // The reply also proves that the pidfd refers to the process that listens.
        match connection.call(Request::Hello { version: VERSION }, wait)? {
            Reply::Welcome { version } => connection.version = version,
            other => return Err(connection.protocol_error(&other)),
        }
        Ok(connection)
    }

    /// The negotiated protocol version.
    pub fn version(&self) -> u16 {
        self.version
    }

    /// Queues a request and writes as much as the socket accepts. Returns the id that the reply will have.
    ///
    /// # Errors
    /// [`ClientError::Full`] if the shim does not read, [`ClientError::HungUp`], [`ClientError::Io`].
    pub fn send(&mut self, request: Request) -> Result<u64, ClientError> {
        let id = self.next_call;
        self.queue(&Call { id, request })?;
        self.next_call += 1;
        Ok(id)
    }

    /// Sends `Extend`, and asks for no reply unless it is refused: each reply would wake the caller.
    ///
    /// # Errors
    /// As [`Connection::send`].
    pub fn extend(&mut self, until: u64) -> Result<(), ClientError> {
        self.queue(&Call { id: UNANSWERED, request: Request::Extend { until } })
    }

    fn queue(&mut self, call: &Call) -> Result<(), ClientError> {
        let bytes = frame(call);
        self.flush()?;
        let mut out = self.channel.out();
        if out.len() + bytes.len() > OUT_BYTES_MAX {
            return Err(ClientError::Full { socket: self.socket.clone() });
        }
        out.extend_from_slice(&bytes);
        self.channel.write(&mut out).map_err(|error| self.io_error(error))
    }

    /// A handle that works as long as this connection.
    pub fn extender(&self) -> Extender {
        Extender(Arc::downgrade(&self.channel))
    }

    /// Whether something waits to be written.
    pub fn wants_write(&self) -> bool {
        !self.channel.out().is_empty()
    }

    /// Writes as much as the socket accepts.
    ///
    /// # Errors
    /// [`ClientError::HungUp`], [`ClientError::Io`].
    pub fn flush(&mut self) -> Result<(), ClientError> {
        self.channel.write(&mut self.channel.out()).map_err(|error| self.io_error(error))
    }

    /// The next message, if one is there. Notices that `call` received come first.
    ///
    /// # Errors
    /// [`ClientError::HungUp`] once everything that was sent has been returned; `Nonsense`; `Io`.
    pub fn receive(&mut self) -> Result<Option<Message>, ClientError> {
        match self.notices.pop_front() {
            Some(notice) => Ok(Some(Message::Notice(notice))),
            None => self.receive_new(),
        }
    }

    /// Sends a request and waits at most `wait` for its reply. Notices that arrive meanwhile are kept
    /// for [`Connection::receive`]; of more than [`NOTICES_MAX`] the oldest are dropped.
    ///
    /// # Errors
    /// Any; a refusal is [`ClientError::Refused`].
    pub fn call(&mut self, request: Request, wait: Duration) -> Result<Reply, ClientError> {
        let name = name(&request);
        let call_id = self.send(request)?;
        let deadline = after(wait);
        loop {
            match self.receive_new()? {
                Some(Message::Reply { id, reply }) if id == call_id => {
                    return match reply {
                        Reply::Refused(refusal) => Err(refusal.into()),
                        reply => Ok(reply),
                    };
                }
                // The reply to an earlier call, for which no caller waits any more.
                Some(Message::Reply { .. }) => {}
                Some(Message::Notice(notice)) => {
                    if self.notices.len() == NOTICES_MAX {
                        self.notices.pop_front();
                    }
                    self.notices.push_back(notice);
                }
                None if !self.wait_until(deadline)? => {
                    let socket = self.socket.clone();
                    return Err(ClientError::TimedOut { socket, request: name, waited: wait });
                }
                None => {}
            }
        }
    }

    /// Waits at most `wait` for the next notice. Replies that arrive meanwhile are dropped.
    ///
    /// # Errors
    /// As [`Connection::receive`].
    pub fn next_notice(&mut self, wait: Duration) -> Result<Option<Notice>, ClientError> {
        let deadline = after(wait);
        loop {
            match self.receive()? {
                Some(Message::Notice(notice)) => return Ok(Some(notice)),
                Some(Message::Reply { .. }) => {}
                None if !self.wait_until(deadline)? => return Ok(None),
                None => {}
            }
        }
    }

    /// Sends `SIGKILL` to the shim itself, if it does not answer. Its contained processes die with it.
    ///
    /// # Errors
    /// If it is dead already.
    pub fn abort(&self) -> io::Result<()> {
        Ok(pidfd_send_signal(&self.shim, Signal::KILL)?)
    }

    /// Waits at most `wait` for the shim's process to end; true if it has.
    ///
    /// # Errors
    /// Only those of `poll`.
    pub fn wait_gone(&self, wait: Duration) -> io::Result<bool> {
        ready_before(&self.shim, PollFlags::IN, after(wait))
    }

    pub(crate) fn protocol_error(&self, what: &impl core::fmt::Debug) -> ClientError {
        ClientError::Nonsense { socket: self.socket.clone(), what: format!("{what:?}") }
    }

    fn receive_new(&mut self) -> Result<Option<Message>, ClientError> {
        loop {
            match self.frames.pop() {
                Ok(Some(body)) => {
                    let message = serde_json::from_slice(&body);
                    return message.map(Some).map_err(|error| self.protocol_error(&error));
                }
                Ok(None) => {}
                Err(oversized) => return Err(self.protocol_error(&oversized)),
            }
            let mut bytes = [0; 4096];
            match (&self.channel.stream).read(&mut bytes) {
                Ok(0) => return Err(ClientError::HungUp { socket: self.socket.clone() }),
                Ok(count) => self.frames.push(&bytes[..count]),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(None),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(self.io_error(error)),
            }
        }
    }

    fn wait_until(&mut self, deadline: u64) -> Result<bool, ClientError> {
        self.flush()?;
        let mut flags = PollFlags::IN;
        flags.set(PollFlags::OUT, self.wants_write());
        ready_before(&self.channel.stream, flags, deadline).map_err(|error| self.io_error(error))
    }

    fn io_error(&self, source: io::Error) -> ClientError {
        let socket = self.socket.clone();
        match source.kind() {
            io::ErrorKind::BrokenPipe | io::ErrorKind::ConnectionReset => {
                ClientError::HungUp { socket }
            }
            _ => ClientError::Io { socket, source },
        }
    }
}

impl AsFd for Connection {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.channel.stream.as_fd()
    }
}

impl AsRawFd for Connection {
    fn as_raw_fd(&self) -> RawFd {
        self.channel.stream.as_raw_fd()
    }
}

/// Whether `fd` became ready before the lease clock reached `deadline`.
pub(crate) fn ready_before(fd: &impl AsFd, flags: PollFlags, deadline: u64) -> io::Result<bool> {
    loop {
        let remaining = Duration::from_nanos(deadline.saturating_sub(clock::now_ns()));
        let timeout = Timespec::try_from(remaining).ok();
        match poll(&mut [PollFd::new(fd, flags)], timeout.as_ref()) {
            Ok(0) if remaining.is_zero() => return Ok(false),
            Ok(0) | Err(rustix::io::Errno::INTR) => {}
            Ok(_) => return Ok(true),
            Err(error) => return Err(error.into()),
        }
    }
}

/// The reading of the lease clock after `wait`.
pub fn after(wait: Duration) -> u64 {
    clock::now_ns().saturating_add(u64::try_from(wait.as_nanos()).unwrap_or(u64::MAX))
}

fn name(request: &Request) -> &'static str {
    match request {
        Request::Hello { .. } => "hello",
        Request::Start { .. } => "start",
        Request::Extend { .. } => "extend",
        Request::Freeze => "freeze",
        Request::Thaw => "thaw",
        Request::Stop { .. } => "stop",
        Request::KeepPaused => "keep paused",
        Request::Kill => "kill",
        Request::Status => "status",
        Request::Subscribe => "subscribe",
        Request::Committed { .. } => "committed",
        Request::AddressFault { .. } => "address fault",
    }
}

/// The maximum number of bytes that wait for a shim to read them: over a thousand `Extend`s.
pub const OUT_BYTES_MAX: usize = 64 * 1024;
/// The maximum number of notices that `call` keeps.
pub const NOTICES_MAX: usize = 256;
