//! Streams and calls of applications. They use the tunnel to a board, and end at the listener with their name.
//!
//! After the first piece, a caller sends its request as pieces. The other board answers with a [`Status`], and then
//! with the pieces of the response or of the stream.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll};
use std::time::Duration;

use futures::{AsyncReadExt as _, AsyncWriteExt as _};
use hedgerow_core::base::bounded::Text;
use hedgerow_core::base::codec;
use hedgerow_core::base::id::NodeId;
use serde::{Deserialize, Serialize};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use tokio::time::timeout;

use super::pipe::Pipe;
use super::{Request, Tunnels, pieces, session};
use crate::swarm::Compat;

/// The longest request or response.
pub const CALL_BYTES_MAX: usize = 256 << 10;
/// The memory of all streams and calls from other boards. A stream counts as its window, so 512 fit.
const INBOUND_BYTES_MAX: usize = 128 << 20;
const CALL_OVERHEAD_BYTES: u32 = 16 << 10;
const BACKLOG: usize = 128;
/// A call that takes longer gets [`Status::Pending`].
const PENDING_AFTER: Duration = Duration::from_millis(100);
/// The time limit for the transfer of a request or a response.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(120);

/// What the first piece asks for.
#[derive(Serialize, Deserialize)]
pub(super) enum Named {
    Stream(Text<128>),
    /// With the length of the request.
    Call(Text<128>, u32),
}

/// The answer to a stream or a call. It is one byte.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Status {
    /// The listener has the stream, or has responded.
    Ok,
    /// Another status follows.
    Pending,
    /// No listener has seen it.
    NoListener,
    /// The same, because the board has too many.
    Busy,
    /// The response says why the listener cannot read the request.
    Unreadable,
    /// The listener has dropped the call.
    Dropped,
}

/// A call for a listener.
#[derive(Debug)]
#[non_exhaustive]
pub struct Call {
    /// The caller.
    pub from: NodeId,
    /// The request.
    pub body: Vec<u8>,
    /// Takes the response.
    pub reply: oneshot::Sender<(Status, Vec<u8>)>,
}

/// The calls for one name.
#[derive(Debug)]
pub struct Calls(mpsc::Receiver<Call>);

pub(super) struct Listeners {
    streams: Registry<(NodeId, Pipe)>,
    calls: Registry<Call>,
    memory: Arc<Semaphore>,
    /// For the calls of Hedgerow itself, whose names begin with a dot. Idle streams must not end a leadership.
    reserve: Arc<Semaphore>,
}

/// None after the board has stopped.
struct Registry<T>(Mutex<Option<Names<T>>>);
type Names<T> = BTreeMap<String, mpsc::Sender<T>>;

/// The way to a board for one stream or call. Nothing is sent yet.
pub struct Channel(Way);

enum Way {
    Local(Arc<Tunnels>),
    Remote(session::Stream, OwnedSemaphorePermit),
}

impl Tunnels {
    /// The streams for this name. None if it has a listener already.
    pub fn accept_streams(&self, name: &str) -> Option<mpsc::Receiver<(NodeId, Pipe)>> {
        self.listeners.streams.add(name)
    }

    /// The calls for this name. None if it has a listener already.
    pub fn accept_calls(&self, name: &str) -> Option<Calls> {
        self.listeners.calls.add(name).map(Calls)
    }

    /// Prepares a stream or a call to a board, which may be this one.
    ///
    /// # Errors
    /// There is no link to that board.
    pub async fn channel(self: &Arc<Self>, node: NodeId) -> io::Result<Channel> {
        if node == self.swarm().id() {
            return Ok(Channel(Way::Local(self.clone())));
        }
        let session = self.session(node, false).await?;
        let unanswered =
            session.unanswered.clone().acquire_owned().await.map_err(io::Error::other)?;
        Ok(Channel(Way::Remote(session.open().await?, unanswered)))
    }
}

impl Channel {
    /// Opens a stream.
    ///
    /// # Errors
    /// The link breaks. The inner error is the refusal of the board.
    pub async fn open(self, name: &str) -> io::Result<Result<Pipe, Status>> {
        match self.0 {
            Way::Local(tunnels) => {
                let slot = tunnels.listeners.place_in_backlog(name);
                let (near, far) = tokio::io::duplex(yamux::DEFAULT_CREDIT as usize);
                let far = (tunnels.swarm().id(), Pipe::new(Compat(far), None));
                Ok(slot.map(|it| it.send(far)).map(|_| Pipe::new(Compat(near), None)))
            }
            Way::Remote(mut stream, _unanswered) => {
                stream.bytes.write_all(&first_piece(Named::Stream(Text::capped(name)))?).await?;
                Ok(match read_status(&mut stream.bytes).await? {
                    Status::Ok => Ok(Pipe::new(stream.bytes, Some(stream.permit))),
                    refusal => Err(refusal),
                })
            }
        }
    }

    /// Sends a request of at most [`CALL_BYTES_MAX`], and waits for its response.
    ///
    /// # Errors
    /// The link breaks. The listener may have got the request.
    pub async fn call(self, name: &str, body: &[u8]) -> io::Result<(Status, Vec<u8>)> {
        let (mut stream, unanswered) = match self.0 {
            Way::Local(it) => {
                return Ok(it.listeners.call(it.swarm().id(), name, body.to_vec()).await);
            }
            Way::Remote(stream, unanswered) => (stream, unanswered),
        };
        let head = first_piece(Named::Call(Text::capped(name), body.len() as u32))?;
        // A refusal may end the stream before a long request has left.
        let _ = stream.bytes.write_all(&pieces::append_all(head, body)).await;
        let mut status = read_status(&mut stream.bytes).await?;
        drop(unanswered);
        if status == Status::Pending {
            status = read_status(&mut stream.bytes).await?;
        }
        Ok((status, pieces::read_all(&mut stream.bytes, CALL_BYTES_MAX).await?))
    }
}

impl Listeners {
    pub(super) fn new() -> Self {
        let [memory, reserve] = [(); 2].map(|()| Arc::new(Semaphore::new(INBOUND_BYTES_MAX)));
        Self { streams: Registry::new(), calls: Registry::new(), memory, reserve }
    }

    /// Ends all listeners.
    pub(super) fn close(&self) {
        (*self.streams.names(), *self.calls.names()) = (None, None);
    }

    pub(super) async fn serve(
        &self,
        peer: NodeId,
        named: Named,
        mut stream: yamux::Stream,
    ) -> io::Result<()> {
        let bytes = match named {
            Named::Stream(_) => yamux::DEFAULT_CREDIT,
            Named::Call(_, bytes) if bytes as usize <= CALL_BYTES_MAX => {
                bytes + CALL_OVERHEAD_BYTES
            }
            Named::Call(..) => return Err(io::ErrorKind::InvalidData.into()),
        };
        let is_internal = matches!(&named, Named::Call(name, _) if name.starts_with('.'));
        let pool = if is_internal { &self.reserve } else { &self.memory };
        let Ok(memory) = pool.clone().try_acquire_many_owned(bytes) else {
            return respond(stream, (Status::Busy, Vec::new())).await;
        };
        match named {
            Named::Stream(name) => match self.place_in_backlog(&name) {
                Ok(slot) => {
                    stream.write_all(&[Status::Ok as u8]).await?;
                    slot.send((peer, Pipe::new(stream, Some(memory))));
                    Ok(())
                }
                Err(refusal) => respond(stream, (refusal, Vec::new())).await,
            },
            Named::Call(name, bytes) => {
                let body = timeout(TRANSFER_TIMEOUT, pieces::read_all(&mut stream, bytes as usize))
                    .await??;
                let mut call = std::pin::pin!(self.call(peer, &name, body));
                if let Ok(response) = timeout(PENDING_AFTER, &mut call).await {
                    return respond(stream, response).await;
                }
                stream.write_all(&[Status::Pending as u8]).await?;
                tokio::select! {
                    response = call => respond(stream, response).await,
                    // The caller sends nothing more, so it has given up.
                    _ = read_status(&mut stream) => Ok(()),
                }
            }
        }
    }

    fn place_in_backlog(&self, name: &str) -> Result<mpsc::OwnedPermit<(NodeId, Pipe)>, Status> {
        self.streams
            .get(name)
            .ok_or(Status::NoListener)?
            .try_reserve_owned()
            .map_err(|_| Status::Busy)
    }

    async fn call(&self, from: NodeId, name: &str, body: Vec<u8>) -> (Status, Vec<u8>) {
        let (reply, response) = oneshot::channel();
        let queued = async { self.calls.get(name)?.send(Call { from, body, reply }).await.ok() };
        match queued.await {
            Some(()) => response.await.unwrap_or((Status::Dropped, Vec::new())),
            None => (Status::NoListener, Vec::new()),
        }
    }
}

impl<T> Registry<T> {
    fn new() -> Self {
        Self(Mutex::new(Some(BTreeMap::new())))
    }

    fn add(&self, name: &str) -> Option<mpsc::Receiver<T>> {
        let (sender, receiver) = mpsc::channel(BACKLOG);
        if let Some(names) = &mut *self.names() {
            names.retain(|_, it| !it.is_closed());
            if names.contains_key(name) {
                return None;
            }
            names.insert(name.to_owned(), sender);
        }
        Some(receiver)
    }

    fn get(&self, name: &str) -> Option<mpsc::Sender<T>> {
        self.names().as_ref()?.get(name).filter(|it| !it.is_closed()).cloned()
    }

    fn names(&self) -> MutexGuard<'_, Option<Names<T>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Calls {
    /// The next call whose caller still waits. None when the board has stopped.
    pub fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<Option<Call>> {
        loop {
            match self.0.poll_recv(cx) {
                Poll::Ready(Some(call)) if call.reply.is_closed() => {}
                other => return other,
            }
        }
    }
}

impl Drop for Calls {
    /// The callers of a service that moves can safely try its next board.
    fn drop(&mut self) {
        self.0.close();
        while let Ok(call) = self.0.try_recv() {
            let _ = call.reply.send((Status::NoListener, Vec::new()));
        }
    }
}

fn first_piece(named: Named) -> io::Result<Vec<u8>> {
    let request = codec::encode(&Request { named: Some(named), ..Request::default() });
    pieces::encode(&request.map_err(io::Error::other)?)
}

async fn read_status(stream: &mut yamux::Stream) -> io::Result<Status> {
    let mut status = [0];
    stream.read_exact(&mut status).await?;
    codec::decode(&status).map_err(io::Error::other)
}

async fn respond(mut stream: yamux::Stream, (status, body): (Status, Vec<u8>)) -> io::Result<()> {
    timeout(TRANSFER_TIMEOUT, stream.write_all(&pieces::append_all(vec![status as u8], &body)))
        .await?
}
