//! The connection between a client and a board. A client is not a member: it only dials, and it has a new key each time.
//!
//! The connection has one stream, the [`Line`]. Both sides first authenticate with a few messages on that stream. Only
//! then does the stream become a multiplexed [`Session`]. So an unauthenticated peer can use only one window of memory,
//! and closing the session ends everything that the client does.

mod dial;

use std::future::poll_fn;
use std::{fmt, io};

use futures::AsyncWriteExt as _;
use hedgerow_sys::frame;
use hedgerow_sys::tasks::SpawnTask as _;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::{Mutex, mpsc, oneshot};
use tokio::task::JoinSet;
use yamux::{Config, Connection, Mode};

pub use self::dial::{DialError, Dialled, dial, dial_over, discover};
use super::compat::Compat;
use super::frame::read_frame;

/// The streams of one session. Yamux ends the session at this limit.
const STREAMS_MAX: usize = 256;
/// Each stream has a window of 256 KiB. Fast streams can grow their windows by this many bytes in total.
const EXTRA_WINDOW_BYTES: usize = 4 << 20;

/// The stream of a client during authentication, before it becomes a session. Dropping it ends the stream.
pub struct Line {
    stream: libp2p::Stream,
    /// On the client: drives the connection.
    tasks: JoinSet<()>,
}

/// Streams in both directions. Dropping it ends them all.
pub struct Session {
    requests: mpsc::Sender<oneshot::Sender<yamux::Stream>>,
    arrived: Mutex<mpsc::Receiver<yamux::Stream>>,
    tasks: std::sync::Mutex<JoinSet<()>>,
}

impl Line {
    pub(super) fn new(stream: libp2p::Stream) -> Self {
        Self { stream, tasks: JoinSet::new() }
    }

    /// Sends one message.
    ///
    /// # Errors
    /// The stream has ended.
    pub async fn send(&mut self, message: &[u8]) -> io::Result<()> {
        self.stream.write_all(&frame::encode(message)).await?;
        self.stream.flush().await
    }

    /// The next message. The caller limits the time.
    ///
    /// # Errors
    /// The stream has ended, or the message is longer than `bytes_max`.
    pub async fn receive(&mut self, bytes_max: usize) -> io::Result<Vec<u8>> {
        read_frame(&mut self.stream, bytes_max).await
    }

    /// Begins the session, on the current tokio runtime.
    pub fn into_session(self) -> Session {
        let Self { stream, mut tasks } = self;
        let mode = if tasks.is_empty() { Mode::Server } else { Mode::Client };
        let (requests, open_requests) = mpsc::channel(STREAMS_MAX);
        let (arrivals, arrived) = mpsc::channel(STREAMS_MAX);
        let mut config = Config::default();
        let windows = STREAMS_MAX * yamux::DEFAULT_CREDIT as usize + EXTRA_WINDOW_BYTES;
        config.set_max_num_streams(STREAMS_MAX).set_max_connection_receive_window(Some(windows));
        tasks.spawn_boxed(multiplex(
            Connection::new(stream, config, mode),
            open_requests,
            arrivals,
        ));
        Session { requests, arrived: Mutex::new(arrived), tasks: tasks.into() }
    }
}

impl Session {
    /// A new stream. The other side learns of it with its first bytes. None: the session has ended.
    pub async fn open(&self) -> Option<impl AsyncRead + AsyncWrite + Send + Unpin + use<>> {
        let (request, answer) = oneshot::channel();
        self.requests.send(request).await.ok()?;
        answer.await.ok().map(Compat)
    }

    /// The next stream that the other side has opened. None: the session has ended.
    pub async fn accept(&self) -> Option<impl AsyncRead + AsyncWrite + Send + Unpin + use<>> {
        self.arrived.lock().await.recv().await.map(Compat)
    }

    /// Ends the session and all its streams.
    pub fn close(&self) {
        self.tasks.lock().unwrap_or_else(std::sync::PoisonError::into_inner).abort_all();
    }

    /// Whether the session has ended.
    pub fn is_closed(&self) -> bool {
        self.requests.is_closed()
    }
}

async fn multiplex(
    mut muxer: Connection<libp2p::Stream>,
    mut open_requests: mpsc::Receiver<oneshot::Sender<yamux::Stream>>,
    arrivals: mpsc::Sender<yamux::Stream>,
) {
    loop {
        tokio::select! {
            // This drives all streams.
            arrived = poll_fn(|cx| muxer.poll_next_inbound(cx)) => {
                let Some(Ok(stream)) = arrived else { return };
                let _queued_or_reset = arrivals.try_send(stream);
            }
            Some(request) = open_requests.recv() => {
                let opened = poll_fn(|cx| muxer.poll_new_outbound(cx));
                if let Some(Ok(stream)) = futures::FutureExt::now_or_never(opened) {
                    let _ignored = request.send(stream);
                }
            }
        }
    }
}

impl fmt::Debug for Line {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Line(..)")
    }
}
