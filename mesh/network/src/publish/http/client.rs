//! The connection of one client: its requests one after the other, and then perhaps a plain stream.

use std::cell::{Cell, RefCell};
use std::convert::Infallible;
use std::io::{self, IoSlice};
use std::net::SocketAddr;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::FutureExt as _;
use hyper::body::Bytes;
use hyper::header::HeaderValue;
use hyper::server::conn::http1::Builder;
use hyper::service::service_fn;
use hyper::upgrade::Upgraded;
use hyper_util::rt::TokioIo;
use tokio::io::{
    AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, ReadBuf, copy,
    copy_bidirectional, join, sink,
};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

use super::instance::Instance;
use super::port::Port;
use super::{BUFFER_BYTES_MAX, HEAD_BYTES_MAX, request};
use crate::publish::supervisor_socket::Client;
use crate::publish::tcp;

/// The timeout for the complete head of a client's next request, and for a pause in an upload.
const IDLE_MAX: Duration = Duration::from_secs(60);
/// A request ends when no data has moved in either direction for this time.
pub(super) const STALL_TIMEOUT: Duration = Duration::from_secs(300);
/// The interval between two checks for inactivity. A timer for each request would cost more.
const IDLE_CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// Before closing, further input is read and discarded for this time. Closing at once would cause a TCP reset, which
/// can destroy the last response.
const LINGER: Duration = Duration::from_secs(2);

/// What the requests of one connection share.
pub(super) struct Caller {
    pub(super) port: Rc<Port>,
    pub(super) client: Client,
    /// The client's IP address, as a header value.
    pub(super) address: HeaderValue,
    pub(super) idle_timer: IdleTimer,
    /// Whether the connection has been counted in the metrics. It counts for the instance that sent the first response.
    pub(super) is_counted: Cell<bool>,
    /// The connection to an instance that has switched protocols.
    pub(super) upgraded: RefCell<Option<(Upgraded, Rc<Instance>)>>,
}

/// For how long nothing has happened on a connection.
#[derive(Default)]
pub(super) struct IdleTimer {
    elapsed: Cell<Duration>,
    is_busy: Cell<bool>,
    /// Whether the instance could take more of the request's body, and the client has not sent it.
    pub(super) awaits_body: Cell<bool>,
    /// Whether bytes wait for the client to read. That can outlast the request, because hyper buffers the end of a response.
    is_blocked: Cell<bool>,
}

/// The stream of a client. Its writes tell the idle timer whether the client reads.
struct Watched<'a, T>(T, &'a IdleTimer);

impl IdleTimer {
    pub(super) fn reset(&self) {
        self.elapsed.set(Duration::ZERO);
    }

    /// A request begins or ends.
    pub(super) fn set_busy(&self, is_busy: bool) {
        self.is_busy.set(is_busy);
        self.awaits_body.set(false);
        self.reset();
    }

    /// Whether the request should get 408 or 504. The connection lasts one tick longer.
    pub(super) fn is_overdue(&self) -> bool {
        self.elapsed.get() > self.request_max()
    }

    fn request_max(&self) -> Duration {
        if self.awaits_body.get() { IDLE_MAX } else { STALL_TIMEOUT }
    }

    /// Whether all responses have been written completely.
    fn is_between_requests(&self) -> bool {
        !self.is_busy.get() && !self.is_blocked.get()
    }

    fn record_write<T>(&self, written: Poll<T>) -> Poll<T> {
        // The timeout for a slow reader starts with the first write that blocks.
        let was_blocked = self.is_blocked.replace(written.is_pending());
        if written.is_ready() || !was_blocked {
            self.reset();
        }
        written
    }

    /// Waits until the connection should be closed.
    pub(super) async fn expired(&self, is_open: &Cell<bool>) {
        loop {
            sleep(IDLE_CHECK_INTERVAL).await;
            if !self.tick(is_open.get()) {
                return;
            }
        }
    }

    /// Counts one tick. Returns whether the connection may stay.
    fn tick(&self, is_open: bool) -> bool {
        self.elapsed.set(self.elapsed.get() + IDLE_CHECK_INTERVAL);
        self.elapsed.get()
            <= match (self.is_busy.get(), is_open) {
                // A socket accepts more data only after a third of its buffer has drained, so a slow reader looks idle
                // for a long time.
                _ if self.is_blocked.get() => STALL_TIMEOUT,
                (true, _) => self.request_max() + IDLE_CHECK_INTERVAL,
                (false, true) => IDLE_MAX,
                (false, false) => IDLE_CHECK_INTERVAL,
            }
    }
}

impl<T: AsyncRead + Unpin> AsyncRead for Watched<'_, T> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(cx, bytes)
    }
}

impl<T: AsyncWrite + Unpin> AsyncWrite for Watched<'_, T> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.0).poll_write(cx, bytes);
        self.1.record_write(written)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.0).poll_write_vectored(cx, slices);
        self.1.record_write(written)
    }

    fn is_write_vectored(&self) -> bool {
        self.0.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(cx)
    }
}

impl Caller {
    /// The address to which the client has connected.
    pub(super) fn host(&self) -> String {
        SocketAddr::new(self.client.at.ip().to_canonical(), self.client.at.port()).to_string()
    }
}

pub(super) async fn serve(stream: std::net::TcpStream, port: Rc<Port>) -> io::Result<()> {
    let mut stream = TcpStream::from_std(stream)?;
    tcp::set_options(&stream);
    let client = Client { from: stream.peer_addr()?, at: stream.local_addr()? };
    let address = client.from.ip().to_canonical().to_string().into_bytes();
    let caller = Rc::new(Caller {
        port,
        client,
        address: HeaderValue::from_maybe_shared(Bytes::from(address)).map_err(io::Error::other)?,
        idle_timer: IdleTimer::default(),
        is_counted: Cell::new(false),
        upgraded: RefCell::default(),
    });
    let ended = serve_requests(&mut stream, &caller).await;
    if !caller.is_counted.get() {
        caller.port.counters.borrow().connections.add(1);
    }
    let is_complete = match (ended, caller.upgraded.take()) {
        (Some(buffered), Some(upgraded)) => {
            forward_upgraded(&mut stream, &buffered, upgraded, &caller.port).await
        }
        (ended, _) => ended.is_some(),
    };
    if !is_complete {
        // The client must not mistake a truncated response for a complete one.
        return stream.set_zero_linger();
    }
    stream.shutdown().await?;
    timeout(LINGER, copy(&mut stream, &mut sink())).await?.map(drop)
}

/// Answers requests. Returns what the client has sent after the last one. None: the connection has broken within a request.
async fn serve_requests(stream: &mut TcpStream, caller: &Rc<Caller>) -> Option<Bytes> {
    let service = service_fn(|it| request::answer(caller.clone(), it).map(Ok::<_, Infallible>));
    let mut connection = Builder::new()
        .title_case_headers(true)
        .max_header_size(HEAD_BYTES_MAX)
        .max_buf_size(BUFFER_BYTES_MAX)
        .header_read_timeout(None)
        .serve_connection(TokioIo::new(Watched(stream, &caller.idle_timer)), service);
    let is_complete = tokio::select! {
        biased;
        () = caller.idle_timer.expired(&caller.port.is_open) => caller.idle_timer.is_between_requests(),
        // hyper has answered a malformed request itself.
        ended = &mut connection => ended.err().is_none_or(|it| it.is_parse()),
    };
    is_complete.then(|| connection.into_parts().read_buf)
}

/// Copies bytes in both directions until both sides have closed. False: a connection has failed, or the instance is
/// lost.
async fn forward_upgraded(
    client: &mut TcpStream,
    buffered: &[u8],
    (server, instance): (Upgraded, Rc<Instance>),
    port: &Port,
) -> bool {
    let (from_client, to_client) = client.split();
    let (mut client, mut server) =
        (join(buffered.chain(from_client), to_client), TokioIo::new(server));
    tokio::select! {
        copied = copy_bidirectional(&mut client, &mut server) => copied.is_ok(),
        () = instance.lost(&port.upstream) => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_silent_client_is_closed_and_a_silent_request_is_first_overdue() {
        let idle_timer = IdleTimer::default();
        let time_to_close =
            |is_open| IDLE_CHECK_INTERVAL * (0..1000).find(|_| !idle_timer.tick(is_open)).unwrap();
        assert_eq!(time_to_close(true), IDLE_MAX);
        idle_timer.reset();
        assert_eq!(time_to_close(false), IDLE_CHECK_INTERVAL);
        idle_timer.set_busy(true);
        while !idle_timer.is_overdue() {
            assert!(idle_timer.tick(false));
        }
        assert!(!idle_timer.tick(true));
        idle_timer.set_busy(true);
        idle_timer.awaits_body.set(true);
        assert_eq!(time_to_close(true), IDLE_MAX + IDLE_CHECK_INTERVAL);
        assert!(idle_timer.is_overdue());
    }

    #[test]
    fn an_answer_is_not_whole_until_the_client_has_taken_its_end() {
        let (idle_timer, (near, mut far)) = (IdleTimer::default(), tokio::io::duplex(1));
        let time_to_close =
            |is_open| IDLE_CHECK_INTERVAL * (0..1000).find(|_| !idle_timer.tick(is_open)).unwrap();
        let mut stream = Watched(near, &idle_timer);
        for is_busy in [true, false] {
            idle_timer.set_busy(is_busy);
            assert!(stream.write_all(b"ab").now_or_never().is_none());
            assert_eq!(
                (time_to_close(false), idle_timer.is_between_requests()),
                (STALL_TIMEOUT, false)
            );
        }
        far.read_u8().now_or_never().unwrap().unwrap();
        stream.write_all(b"b").now_or_never().unwrap().unwrap();
        assert_eq!((time_to_close(true), idle_timer.is_between_requests()), (IDLE_MAX, true));
    }
}
