//! The connection of one client: its requests one after the other, and then perhaps a plain stream.

use std::cell::{Cell, RefCell};
use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use futures::FutureExt as _;
use hyper::body::Bytes;
use hyper::header::HeaderValue;
use hyper::server::conn::http1::Builder;
use hyper::service::service_fn;
use hyper::upgrade::Upgraded;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, copy, copy_bidirectional, join, sink};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

use super::instance::Instance;
use super::port::Port;
use super::{BUFFER_BYTES_MAX, HEAD_BYTES_MAX, request};
use crate::publish::door::Client;
use crate::publish::tcp;

/// A client has this time for the whole head of its next request.
const IDLE_MAX: Duration = Duration::from_secs(60);
/// A request ends when nothing has passed in either direction for this time.
pub(super) const SILENT_MAX: Duration = Duration::from_secs(300);
/// The time between two looks at the silence. A timer for each request would cost more.
const LOOK: Duration = Duration::from_secs(5);
/// What a client still sends is read for this time. Closing at once would be a reset, which can destroy the last answer.
const LINGER: Duration = Duration::from_secs(2);

/// What the requests of one connection share.
pub(super) struct Caller {
    pub(super) port: Rc<Port>,
    pub(super) client: Client,
    /// Its IP address, as the value of a header.
    pub(super) address: HeaderValue,
    pub(super) silence: Silence,
    /// Whether the connection is in the counters. It counts for the instance of its first answer.
    pub(super) is_counted: Cell<bool>,
    /// The connection to an instance that has switched protocols.
    pub(super) upgraded: RefCell<Option<(Upgraded, Rc<Instance>)>>,
}

/// For how long nothing has happened on a connection.
#[derive(Default)]
pub(super) struct Silence {
    length: Cell<Duration>,
    is_busy: Cell<bool>,
}

impl Silence {
    pub(super) fn end(&self) {
        self.length.set(Duration::ZERO);
    }

    /// A request begins or ends.
    pub(super) fn set_busy(&self, is_busy: bool) {
        self.is_busy.set(is_busy);
        self.end();
    }

    /// Whether the request should get 504. The connection lasts one look longer.
    pub(super) fn is_overdue(&self) -> bool {
        self.length.get() > SILENT_MAX
    }

    /// Waits until the connection should be closed.
    pub(super) async fn too_long(&self, is_open: &Cell<bool>) {
        loop {
            sleep(LOOK).await;
            if !self.look(is_open.get()) {
                return;
            }
        }
    }

    /// Counts one look. Returns whether the connection may stay.
    fn look(&self, is_open: bool) -> bool {
        self.length.set(self.length.get() + LOOK);
        self.length.get()
            <= match (self.is_busy.get(), is_open) {
                (true, _) => SILENT_MAX + LOOK,
                (false, true) => IDLE_MAX,
                (false, false) => LOOK,
            }
    }
}

impl Caller {
    /// The address that the client has called.
    pub(super) fn host(&self) -> String {
        SocketAddr::new(self.client.at.ip().to_canonical(), self.client.at.port()).to_string()
    }
}

pub(super) async fn serve(stream: std::net::TcpStream, port: Rc<Port>) -> io::Result<()> {
    let mut stream = TcpStream::from_std(stream)?;
    tcp::tune(&stream);
    let client = Client { from: stream.peer_addr()?, at: stream.local_addr()? };
    let address = client.from.ip().to_canonical().to_string().into_bytes();
    let caller = Rc::new(Caller {
        port,
        client,
        address: HeaderValue::from_maybe_shared(Bytes::from(address)).map_err(io::Error::other)?,
        silence: Silence::default(),
        is_counted: Cell::new(false),
        upgraded: RefCell::default(),
    });
    let ended = requests(&mut stream, &caller).await;
    if !caller.is_counted.get() {
        caller.port.counters.borrow().connections.add(1);
    }
    let is_whole = match (ended, caller.upgraded.take()) {
        (Some(early), Some(upgraded)) => carry(&mut stream, &early, upgraded, &caller.port).await,
        (ended, _) => ended.is_some(),
    };
    if !is_whole {
        // The client must not take half an answer for a whole one.
        return stream.set_zero_linger();
    }
    stream.shutdown().await?;
    timeout(LINGER, copy(&mut stream, &mut sink())).await?.map(drop)
}

/// Answers requests. Returns what the client has sent after the last one. None: the connection has broken within a request.
async fn requests(stream: &mut TcpStream, caller: &Rc<Caller>) -> Option<Bytes> {
    let service = service_fn(|it| request::answer(caller.clone(), it).map(Ok::<_, Infallible>));
    let mut connection = Builder::new()
        .title_case_headers(true)
        .max_header_size(HEAD_BYTES_MAX)
        .max_buf_size(BUFFER_BYTES_MAX)
        .header_read_timeout(None)
        .serve_connection(TokioIo::new(stream), service);
    let is_whole = tokio::select! {
        biased;
        () = caller.silence.too_long(&caller.port.is_open) => !caller.silence.is_busy.get(),
        // hyper has answered a malformed request itself.
        ended = &mut connection => ended.err().is_none_or(|it| it.is_parse()),
    };
    is_whole.then(|| connection.into_parts().read_buf)
}

/// Passes bytes on until both sides have ended. False: one has broken, or the instance is lost.
async fn carry(
    client: &mut TcpStream,
    early: &[u8],
    (server, instance): (Upgraded, Rc<Instance>),
    port: &Port,
) -> bool {
    let (from_client, to_client) = client.split();
    let (mut client, mut server) =
        (join(early.chain(from_client), to_client), TokioIo::new(server));
    tokio::select! {
        copied = copy_bidirectional(&mut client, &mut server) => copied.is_ok(),
        () = instance.lost(&port.way) => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_silent_client_is_closed_and_a_silent_request_is_first_overdue() {
        let silence = Silence::default();
        let lasts = |is_open| LOOK * (0..1000).find(|_| !silence.look(is_open)).unwrap();
        assert_eq!(lasts(true), IDLE_MAX);
        silence.end();
        assert_eq!(lasts(false), LOOK);
        silence.set_busy(true);
        while !silence.is_overdue() {
            assert!(silence.look(false));
        }
        assert!(!silence.look(true));
    }
}
