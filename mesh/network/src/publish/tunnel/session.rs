//! The streams of all clients between two boards, inside one stream of their link.

use std::future::poll_fn;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use hedgerow_core::base::id::NodeId;
use hedgerow_sys::tasks::spawn;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use tokio::time::{Instant, interval};
use yamux::{Config, Connection, Mode};

use super::paced::Paced;
use crate::publish::shares::Permit;
use crate::swarm::{BulkStream, Carrier, Swarm};

/// The maximum number of clients at once, over TCP and UDP. Further ones wait.
const CLIENTS_MAX: usize = super::CONNECTIONS_MAX + super::DATAGRAM_CLIENTS_MAX;
/// The same limit for a peer of wire version 3.
const OLD_CLIENTS_MAX: usize = 256;
/// Yamux ends the session when this limit is exceeded, and the other end counts a closed stream a moment longer. So the
/// limit has a margin.
const STREAMS_MAX: usize = CLIENTS_MAX + 512;
/// Yamux opens no further stream while 256 have no answer. The application leaves half of them to other clients.
const UNANSWERED_MAX: usize = 128;
/// Each stream has a window of 256 KiB. Fast streams can grow their windows by this many bytes in total.
const EXTRA_WINDOW_BYTES: usize = 4 << 20;
/// A session without clients ends after this time.
const IDLE_MAX: Duration = Duration::from_secs(60);

/// The end that opens streams. Cheap to clone.
#[derive(Clone)]
pub(super) struct Session {
    requests: mpsc::Sender<oneshot::Sender<yamux::Stream>>,
    capacity: Arc<Semaphore>,
    /// Permits for the streams and calls of the application that have no first answer yet.
    pub(super) unanswered: Arc<Semaphore>,
    primary: Option<Carrier>, // The connection on which this session runs.
}

/// The stream of one client.
pub(in crate::publish) struct Stream {
    pub(in crate::publish) bytes: yamux::Stream,
    pub(super) permit: OwnedSemaphorePermit,
    /// The permit of a TCP connection, which limits the memory that tunnels use.
    pub(super) memory: Option<Permit>,
}

impl Session {
    pub(super) fn start(swarm: Swarm, node: NodeId, is_old: bool) -> Self {
        let clients = if is_old { OLD_CLIENTS_MAX } else { CLIENTS_MAX };
        let (requests, mut inbox) = mpsc::channel::<oneshot::Sender<_>>(clients);
        let (capacity, primary) = (Arc::new(Semaphore::new(clients)), swarm.primary(&node));
        let unanswered = Arc::new(Semaphore::new(UNANSWERED_MAX));
        let session = Self { requests, capacity: capacity.clone(), unanswered, primary };
        spawn(async move {
            let Ok(stream) = swarm.open_tunnel(node).await else { return };
            let mut muxer = Connection::new(Paced::new(stream), config(), Mode::Client);
            let (mut check, mut used) = (interval(Duration::from_secs(1)), Instant::now());
            loop {
                tokio::select! {
                    // This drives all streams. The other end opens none.
                    _ = poll_fn(|cx| muxer.poll_next_inbound(cx)) => return,
                    Some(request) = inbox.recv() => {
                        used = Instant::now();
                        let opened = poll_fn(|cx| muxer.poll_new_outbound(cx));
                        if let Some(Ok(stream)) = futures::FutureExt::now_or_never(opened) {
                            let _ignored = request.send(stream);
                        }
                    }
                    now = check.tick() => {
                        if capacity.available_permits() < clients {
                            used = now;
                        } else if now > used + IDLE_MAX || swarm.primary(&node) != primary {
                            let closed = poll_fn(|cx| muxer.poll_close(cx));
                            drop(inbox);
                            let _best_effort = tokio::time::timeout(IDLE_MAX, closed).await;
                            return;
                        }
                    }
                }
            }
        });
        session
    }

    /// False if new clients need a new session. Existing clients stay on their connection until they are done.
    pub(super) fn is_current(&self, swarm: &Swarm, node: &NodeId) -> bool {
        !self.requests.is_closed() && self.primary == swarm.primary(node)
    }

    pub(super) async fn open(&self) -> io::Result<Stream> {
        let permit = self.capacity.clone().acquire_owned().await.map_err(io::Error::other)?;
        let (request, answer) = oneshot::channel();
        self.requests.send(request).await.map_err(|_| io::ErrorKind::BrokenPipe)?;
        Ok(Stream { bytes: answer.await.map_err(io::Error::other)?, permit, memory: None })
    }
}

/// The accepting end: runs `client` for each stream. A client's task outlives the session until it has forwarded all
/// received bytes.
pub(super) async fn serve<F>(stream: BulkStream, client: impl Fn(yamux::Stream) -> F)
where
    F: Future<Output = io::Result<()>> + Send + 'static,
{
    let mut muxer = Connection::new(Paced::new(stream), config(), Mode::Server);
    while let Some(Ok(stream)) = poll_fn(|cx| muxer.poll_next_inbound(cx)).await {
        spawn(client(stream));
    }
}

fn config() -> Config {
    let mut config = Config::default();
    let windows = STREAMS_MAX * yamux::DEFAULT_CREDIT as usize + EXTRA_WINDOW_BYTES;
    config.set_max_num_streams(STREAMS_MAX).set_max_connection_receive_window(Some(windows));
    config
}
