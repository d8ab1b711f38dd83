//! One outbound stream of frames on one connection. It opens its substream when there is something to write,
//! writes in order, and opens it again after a pause when it breaks.
//!
//! QUIC drops unacknowledged data when a connection is closed. So at the end, the sender closes its half and
//! waits until the reader has closed its own half: that means "read to the end". The caller limits that wait.

use std::future::Future;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures::{AsyncRead, AsyncWrite};
use hedgerow_sys::frame::append;
use libp2p::Stream;
use libp2p::swarm::ConnectionId;
use tokio::time::{Sleep, sleep};

use super::frame::poll_write_all;
use super::peers::{Lane, Peer, WRITE_BYTES};
use super::receipts::Window;

/// First pause before a broken substream is opened again; doubles each time.
const BACKOFF_MIN: Duration = Duration::from_millis(100);
/// Longest pause before a broken substream is opened again.
const BACKOFF_MAX: Duration = Duration::from_secs(5);
/// Writes per poll, so that a fast reader cannot keep the connection's other work waiting.
const WRITES_PER_POLL: usize = 16;
/// A write buffer that one large frame made larger than this is freed.
const BUFFER_KEEP_BYTES: usize = 32 * 1024;

/// What the handler has to do for a sender.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// Open a substream for this lane.
    Open,
    /// Everything is written and read. Only reported during a disconnect.
    Finished,
}

/// The writing half of the hello stream or the control stream (a lane) on one connection.
pub(super) struct Sender {
    lane: Lane,
    connection: ConnectionId,
    phase: Phase,
    backoff: Duration,
    /// Frames in wire form, of which the first `frames` are still in the peer's queue as well.
    bytes: Vec<u8>,
    offset: usize,
    frames: usize,
    topics: Window,
}

enum Phase {
    /// No substream, and nothing to write.
    Idle,
    /// [`Step::Open`] was reported.
    Opening,
    Open(Stream),
    /// Our half is being closed.
    Closing(Stream),
    /// Waiting for the reader to close its half.
    Confirming(Stream),
    /// The substream broke.
    Pausing(Pin<Box<Sleep>>),
    /// A disconnect is in progress, and nothing is left to do.
    Finished,
}

enum Written {
    /// One batch, or nothing; there may be more.
    Some,
    /// The queue is empty.
    All,
}

impl Sender {
    /// Opens nothing until there is something to write.
    pub(super) fn new(lane: Lane, connection: ConnectionId) -> Self {
        let (bytes, backoff) = (Vec::new(), BACKOFF_MIN);
        Self {
            lane,
            connection,
            phase: Phase::Idle,
            backoff,
            bytes,
            offset: 0,
            frames: 0,
            topics: Window::new(),
        }
    }

    /// Which of the two streams this is.
    pub(super) fn lane(&self) -> Lane {
        self.lane
    }

    /// Takes the substream that [`Step::Open`] asked for.
    pub(super) fn opened(&mut self, stream: Stream) {
        if matches!(self.phase, Phase::Opening) {
            self.phase = Phase::Open(stream);
        }
    }

    /// The substream that was asked for could not be opened.
    pub(super) fn failed(&mut self) {
        if matches!(self.phase, Phase::Opening) {
            self.pause();
        }
    }

    /// Makes as much progress as possible. `Pending` has registered every waker that it needs, except for new frames and for
    /// `leaving`: [`Peer::register_waker`] does that.
    pub(super) fn poll(&mut self, peer: &Peer, leaving: bool, cx: &mut Context<'_>) -> Poll<Step> {
        for _ in 0..WRITES_PER_POLL {
            match &mut self.phase {
                Phase::Idle if peer.has_frames(self.lane, self.connection) => {
                    self.phase = Phase::Opening;
                    return Poll::Ready(Step::Open);
                }
                Phase::Idle if leaving => self.phase = Phase::Finished,
                Phase::Pausing(_) if leaving => self.phase = Phase::Finished,
                Phase::Idle | Phase::Opening => return Poll::Pending,
                Phase::Pausing(sleep) => {
                    ready!(sleep.as_mut().poll(cx));
                    self.phase = Phase::Idle;
                }
                Phase::Open(_) => match ready!(self.poll_write(peer, leaving, cx)) {
                    Ok(Written::Some) => {}
                    Ok(Written::All) => self.close(),
                    Err(_broken) => self.pause(),
                },
                Phase::Closing(stream) => {
                    // An error is an end, too: the reader is gone.
                    let _closed_or_gone = ready!(Pin::new(stream).poll_close(cx));
                    self.confirm();
                }
                Phase::Confirming(stream) => {
                    if ready!(poll_end(stream, &mut self.topics, cx)) {
                        self.phase = Phase::Finished;
                    }
                }
                Phase::Finished => return Poll::Ready(Step::Finished),
            }
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    }

    /// Writes one batch. Returns `All` only during a disconnect.
    fn poll_write(
        &mut self,
        peer: &Peer,
        leaving: bool,
        cx: &mut Context<'_>,
    ) -> Poll<io::Result<Written>> {
        let Phase::Open(stream) = &mut self.phase else { return Poll::Ready(Ok(Written::Some)) };
        let read = poll_end(stream, &mut self.topics, cx);
        if read == Poll::Ready(true) {
            return Poll::Ready(Err(io::ErrorKind::BrokenPipe.into()));
        }
        if self.offset == self.bytes.len() {
            self.bytes.clear();
            self.bytes.shrink_to(BUFFER_KEEP_BYTES);
            self.offset = 0;
            self.frames = peer.peek(self.lane, self.connection, &mut self.bytes);
            while self.lane == Lane::Control
                && self.frames == 0
                && self.bytes.len() < WRITE_BYTES
                && (self.topics.has_capacity() || leaving || peer.is_old())
                && let Some(frame) = peer.next_topic(self.connection)
            {
                append(&mut self.bytes, &frame);
                if self.topics.has_capacity() {
                    self.topics.on_sent(&frame);
                }
            }
        }
        if self.bytes.is_empty() {
            ready!(Pin::new(&mut *stream).poll_flush(cx))?;
            if leaving {
                return Poll::Ready(Ok(Written::All));
            }
            return read.map(|_| Ok(Written::Some));
        }
        ready!(poll_write_all(stream, &self.bytes, &mut self.offset, cx))?;
        peer.written(self.lane, self.connection, self.frames);
        self.frames = 0;
        self.backoff = BACKOFF_MIN;
        Poll::Ready(Ok(Written::Some))
    }

    fn close(&mut self) {
        if let Phase::Open(stream) = std::mem::replace(&mut self.phase, Phase::Finished) {
            self.phase = Phase::Closing(stream);
        }
    }

    fn confirm(&mut self) {
        if let Phase::Closing(stream) = std::mem::replace(&mut self.phase, Phase::Finished) {
            self.phase = Phase::Confirming(stream);
        }
    }

    /// Backs off after a failure. The frames that were being written are still in the queue, and are written again.
    /// Topic messages are lost.
    fn pause(&mut self) {
        self.bytes.clear();
        (self.offset, self.frames, self.topics) = (0, 0, Window::new());
        self.phase = Phase::Pausing(Box::pin(sleep(self.backoff)));
        self.backoff = (self.backoff * 2).min(BACKOFF_MAX);
    }
}

/// True at the end of the peer's half, false if the peer has sent acknowledgements.
fn poll_end(stream: &mut Stream, topics: &mut Window, cx: &mut Context<'_>) -> Poll<bool> {
    let mut receipts = [0; 256];
    let count = ready!(Pin::new(stream).poll_read(cx, &mut receipts)).unwrap_or(0);
    topics.on_receipts(&receipts[..count]);
    Poll::Ready(count == 0)
}
